//! The same ledger in three systems. A transfer debits one account, credits another, and adds a row, in one transaction.

mod commands;
mod sql;
mod postgres;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::system::Outcome;
pub(crate) use commands::{Accounts, CommandLedger};
pub(crate) use postgres::Postgres;
pub(crate) use sql::SqlLedger;

pub(crate) const OPENING_BALANCE: i64 = 1_000_000;

const DEBIT: &str = "UPDATE accounts SET balance = balance - 1 WHERE id = ?";
const CREDIT: &str = "UPDATE accounts SET balance = balance + 1 WHERE id = ?";
const RECORD: &str = "INSERT INTO transfers (a, b, amount) VALUES (?, ?, 1)";

/// Selects the fields of [`Sums`], in SQLite and in PostgreSQL.
const SUMS: &str = "SELECT CAST(sum(balance) AS bigint), CAST(sum(id * balance) AS bigint),
    (SELECT count(*) FROM transfers) FROM accounts";

/// Creates and fills the tables. `serial` is the type of a key that the database assigns.
fn schema(accounts: i32, serial: &str) -> [String; 3] {
    [
        "CREATE TABLE accounts (id integer PRIMARY KEY, balance bigint CHECK (balance >= 0))".to_owned(),
        format!("CREATE TABLE transfers (id {serial} PRIMARY KEY, a integer, b integer, amount integer)"),
        format!(
            "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < {accounts})
             INSERT INTO accounts SELECT n, {OPENING_BALANCE} FROM r"
        ),
    ]
}

/// What is checked after a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sums {
    pub(crate) balances: i64,
    /// Each balance times the id of its account. Unlike the plain sum, this shows whether the money has reached the right accounts.
    pub(crate) weighted: i64,
    pub(crate) transfers: i64,
}

/// Three nodes with accounts, whose ids begin at 1.
#[async_trait]
pub(crate) trait Ledger: Send + Sync {
    fn name(&self) -> String;

    /// The main processes of the leader and of one follower.
    async fn leader_and_follower(&self) -> Outcome<[u32; 2]>;

    /// Connects one caller to the leader.
    async fn connect(&self) -> Outcome<Box<dyn LedgerClient>>;

    async fn sums(&self) -> Outcome<Sums>;
}

#[async_trait]
pub(crate) trait LedgerClient: Send + Sync {
    /// Moves one unit in one round trip. Returns when two of the three nodes have synced that.
    async fn transfer(&self, from: i32, to: i32) -> Outcome<()>;
}
