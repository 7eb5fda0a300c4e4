//! The plain check, with SQL that reads the clock, draws random numbers and fails halfway.

use lovebird::OnDisk;
use lovebird::check::{Rng, Workload};
use sql_service::{Command, Database, Outcome, Request, Statement, Value};

/// Each keeps the sum of all accounts at zero.
const STATEMENTS: [&str; 6] = [
    "CREATE TABLE accounts (id INTEGER PRIMARY KEY, cents CHECK (cents > -100), note)",
    "INSERT INTO accounts VALUES (1, 0, CURRENT_TIMESTAMP), (2, 0, random())",
    "UPDATE accounts SET note = unixepoch('subsec') WHERE random() > 0",
    "UPDATE accounts SET note = randomblob(4) RETURNING *",
    "CREATE INDEX by_note ON accounts (note)",
    "DROP INDEX by_note",
];

#[test]
#[ignore = "slow"]
fn replicas_agree_and_transfers_are_atomic() {
    Workload::of(|| OnDisk::new(Database))
        .commands(|rng| {
            Command::Run(if rng.coin_flip() { transfer(rng) } else { sql(rng.one_of::<&str>(&STATEMENTS)) })
        })
        .queries(|_| sql("SELECT * FROM accounts"))
        .invariant(|step| match &step.query(sql("SELECT total(cents) FROM accounts"))[..] {
            [Outcome::Rows(rows)] => {
                assert_eq!(rows.values, [[Value::Real(0.0)]], "half a transfer was applied")
            }
            [Outcome::Error(error)] => assert!(error.contains("no such table"), "{error}"),
            other => panic!("expected one result, not {other:?}"),
        })
        .command_count(2_000)
        .check();
}

fn sql(text: &str) -> Request {
    Statement::new(text, []).into()
}

fn transfer(rng: &mut Rng) -> Request {
    let cents = rng.below(200) as i64 - 100;
    let add = |id, cents| {
        Statement::new("UPDATE accounts SET cents = cents + ? WHERE id = ?", [cents, id].map(Value::Integer))
    };
    Request::new(vec![add(1, cents), add(2, -cents)], true)
}
