//! A bank in eight groups, with a reader of each kind that a cluster runs. `tests/python/kafka_clients` restores it.
//!
//! A transfer is a debit in one group, whose event a link turns into a credit in another group of the same name.
//! The debit draws its amount at random, so a replay with another seed would create money.

use std::process::ExitCode;

use lovebird::feeds::{InMemory, events};
use lovebird::jobs::{JobClient, JobVersion};
use lovebird::serve::axum::extract::State;
use lovebird::serve::axum::routing::get;
use lovebird::serve::axum::{Extension, Json, Router};
use lovebird::serve::{App, Failure, Server};
use lovebird::topics::{Retention, Topic};
use lovebird::{Context, Keyed, Read, StateMachine};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const NAME: &str = "bank";
const GROUPS: u32 = 8;
const MONEY: i64 = 50_000;
const AMOUNT_MAX: u64 = 100;

/// The state of one group.
#[derive(Clone, Serialize, Deserialize)]
struct Branch {
    balance: i64,
    debits: u64,
    debited: i64,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Debit { from: String, to: String },
    Credit(Transfer),
}

#[derive(Serialize, Deserialize)]
struct Transfer {
    to: String,
    amount: i64,
}

/// The job adds up the amounts, and writes a receipt for each.
#[derive(Default)]
struct Turnover(i64);

impl Keyed for Command {
    fn key(&self) -> &[u8] {
        match self {
            Command::Debit { from, .. } => from.as_bytes(),
            Command::Credit(transfer) => transfer.key(),
        }
    }
}

impl Keyed for Transfer {
    fn key(&self) -> &[u8] {
        self.to.as_bytes()
    }
}

impl StateMachine for Branch {
    type Command = Command;
    type Reply = ();
    type Query = String;
    type Answer = Branch;
    type Snapshot = Branch;

    fn apply(&mut self, context: &Context, command: Command) {
        match command {
            Command::Debit { to, .. } => {
                let amount = 1 + context.random().below(AMOUNT_MAX) as i64;
                self.balance -= amount;
                self.debits += 1;
                self.debited += amount;
                context.emit(&Transfer { to, amount });
            }
            Command::Credit(transfer) => self.balance += transfer.amount,
        }
    }

    fn query(&self, _: &Context, _: String) -> Branch {
        self.clone()
    }

    fn snapshot(&self, _: u32) -> Branch {
        self.clone()
    }

    fn restore(&mut self, _: u32, branch: Branch) {
        *self = branch;
    }
}

impl StateMachine for Turnover {
    type Command = Transfer;
    type Reply = ();
    type Query = ();
    type Answer = i64;
    type Snapshot = i64;

    fn apply(&mut self, context: &Context, transfer: Transfer) {
        self.0 += transfer.amount;
        context.emit(&transfer);
    }

    fn query(&self, _: &Context, (): ()) -> i64 {
        self.0
    }

    fn snapshot(&self, _: u32) -> i64 {
        self.0
    }

    fn restore(&mut self, _: u32, turnover: i64) {
        self.0 = turnover;
    }
}

type Amounts = InMemory<i64, Transfer>;

/// What the groups, the job, its output and the view say.
async fn totals(
    app: State<App<Branch>>,
    Extension(view): Extension<Amounts>,
) -> Result<Json<Value>, Failure> {
    let bank = app.node().lazy_groups::<Branch>(NAME).connected().await?;
    let mut branches = Vec::new();
    for number in 0..GROUPS {
        branches.push(bank.group(number).query(String::new(), Read::Linearizable).await?.answer);
    }
    let job = JobClient::<Turnover>::new(app.node().lazy_groups("turnover")).query_all(()).await?;
    let topic = app.node().lazy_groups::<Topic<Transfer>>("receipts").connected().await?;
    let receipts = topic.group(0).query((), Read::Linearizable).await?.answer;
    Ok(Json(json!({
        "money": branches.iter().map(|branch| branch.balance).sum::<i64>(),
        "debits": branches.iter().map(|branch| branch.debits).sum::<u64>(),
        "debited": branches.iter().map(|branch| branch.debited).sum::<i64>(),
        "job": job.iter().sum::<i64>(),
        "receipts": receipts,
        "view": view.read_all(|amounts| amounts.sum::<i64>()),
    })))
}

pub fn main() -> ExitCode {
    let transfers = || events::<Branch, Transfer>(NAME);
    let turnover = |version| {
        JobVersion::new("turnover", version, 2, Turnover::default)
            .stream_by_log_time(transfers(), |_, transfer| [transfer])
            .output_to::<Transfer>("receipts")
    };
    let amounts = Amounts::new(|sum, _, transfer| *sum += transfer.amount);
    let view = transfers()
        .starting_with_state(|branch| [Transfer { to: String::new(), amount: branch.debited }])
        .view("amounts", amounts.clone());
    Server::new(|| Branch { balance: MONEY / i64::from(GROUPS), debits: 0, debited: 0 })
        .name(NAME)
        .groups(NAME, GROUPS)
        .events::<Transfer>()
        .topic::<Transfer>("receipts", 1, Retention::forever())
        .feed(transfers().link::<Branch, _>("credits", NAME, |transfer| [Command::Credit(transfer)]))
        .feed(view.feed())
        .job(turnover(1))
        .job(turnover(2))
        .routes(Router::new().route("/totals", get(totals).layer(Extension(amounts))))
        .main()
}
