//! A till in SQLite. No command can be repeated without a trace.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lovebird::settings::Config;
use lovebird::store::Result;
use lovebird::{Client, Context, DiskStateMachine, Event, Events, OnDisk, Read};
use lovebird_core::service::OfBuild;
use lovebird_sqlite::rusqlite::{self, ffi};
use lovebird_sqlite::{SqliteStore, Transaction, View};
use lovebird_tests::in_memory::{Cluster, Gate, LONG, quick, until};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default)]
pub struct Till {
    /// Counts the calls of `apply`.
    pub calls: Arc<AtomicU64>,
    /// Is added to each stored amount.
    pub error: Arc<AtomicU64>,
    /// Is added to each sale, and so also shows in its event.
    pub surcharge: Arc<AtomicU64>,
    pub gate: Gate,
    /// Whether each migration stores a random number.
    pub draws_in_migrations: bool,
    /// Whether each sale fails as on a full disk.
    pub is_full: Arc<AtomicBool>,
}

#[derive(Serialize, Deserialize)]
pub enum Command {
    /// Replies with the number of sales, and emits the amount.
    Sell(u64),
    SellInAMinute(u64),
    /// Sells, and then rolls the whole transaction back.
    Ruin,
    Fail,
    WaitAtGate,
    CountMigrations,
}

#[derive(Serialize, Deserialize)]
pub enum Query {
    Sales,
    SalesAfterGate,
    Versions,
    Fail,
}

/// The event of a sale. Its key is its amount.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Sale(pub u64);

impl Event for Sale {
    fn keys(&self) -> Vec<String> {
        vec![self.0.to_string()]
    }
}

fn second(context: &Context) -> i64 {
    context.time().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64
}

impl Till {
    fn sell(&self, transaction: &Transaction, context: &Context, amount: u64) -> Result<u64> {
        if self.is_full.load(Ordering::SeqCst) {
            return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_FULL), None).into());
        }
        let amount = amount.checked_add(self.surcharge.load(Ordering::SeqCst)).ok_or("too dear")?;
        context.emit(&amount);
        let stored = (amount + self.error.load(Ordering::SeqCst)) as i64;
        transaction.execute("INSERT INTO sales (amount, receipt) VALUES (?, randomblob(1000))", [stored])?;
        Ok(transaction.query_row("SELECT max(id) FROM sales", [], |row| row.get::<_, u32>(0))?.into())
    }
}

impl DiskStateMachine for Till {
    type Store = SqliteStore;
    type Command = Command;
    type Reply = u64;
    type Query = Query;
    type Answer = Vec<u64>;

    const VERSION: u32 = 3;
    const EVENTS: Events = Events::of::<Sale>();

    fn migrate(&self, transaction: &mut Transaction, version: u32) -> Result<()> {
        if version == 1 {
            transaction.execute_batch(
                "CREATE TABLE sales (id INTEGER PRIMARY KEY, amount NOT NULL, receipt); CREATE TABLE timers (due, amount); CREATE TABLE versions (number)",
            )?;
        }
        transaction.execute("INSERT INTO versions VALUES (?)", [version])?;
        if self.draws_in_migrations {
            transaction.execute_batch(
                "CREATE TABLE IF NOT EXISTS lots (number); INSERT INTO lots VALUES (random())",
            )?;
        }
        let has_none = || {
            transaction.query_row("SELECT count(*) = 0 FROM timers WHERE amount = 0", [], |row| {
                row.get::<_, bool>(0)
            })
        };
        if version == 2 && !has_none()? {
            return Err("a timer has no amount".into());
        }
        Ok(())
    }

    fn apply(&self, transaction: &mut Transaction, context: &Context, command: Command) -> Result<u64> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        match command {
            Command::Sell(amount) => return self.sell(transaction, context, amount),
            Command::SellInAMinute(amount) => {
                _ = transaction
                    .execute("INSERT INTO timers VALUES (?, ?)", [second(context) + 60, amount as i64])?
            }
            Command::Ruin => {
                self.sell(transaction, context, 666)?;
                transaction.execute("INSERT OR ROLLBACK INTO sales (amount) VALUES (NULL)", []).unwrap_err();
            }
            Command::Fail => return Err("out of paper".into()),
            Command::WaitAtGate => self.gate.pass(),
            Command::CountMigrations => {
                let count: u32 =
                    transaction.query_row("SELECT count(*) FROM versions", [], |row| row.get(0))?;
                return Ok(count.into());
            }
        }
        Ok(0)
    }

    fn next_wake(&self, transaction: &Transaction) -> Result<Option<SystemTime>> {
        let due: Option<i64> = transaction.query_row("SELECT min(due) FROM timers", [], |row| row.get(0))?;
        Ok(due.map(|due| UNIX_EPOCH + Duration::from_secs(due as u64)))
    }

    fn wake(&self, transaction: &mut Transaction, context: &Context) -> Result<()> {
        let due: u32 = transaction.query_row(
            "SELECT sum(amount) FROM timers WHERE due <= ?",
            [second(context)],
            |row| row.get(0),
        )?;
        transaction.execute("DELETE FROM timers WHERE due <= ?", [second(context)])?;
        self.sell(transaction, context, due.into()).map(drop)
    }

    fn query(&self, view: &View, _: &Context, query: Query) -> Result<Vec<u64>> {
        if let Query::SalesAfterGate = query {
            self.gate.pass();
        }
        let mut statement = view.prepare(match query {
            Query::Sales | Query::SalesAfterGate => "SELECT amount FROM sales ORDER BY id",
            Query::Versions => "SELECT number FROM versions ORDER BY rowid",
            Query::Fail => "SELECT 1 FROM nowhere",
        })?;
        Ok(statement.query_map([], |row| row.get::<_, u32>(0).map(u64::from))?.collect::<Result<_, _>>()?)
    }
}

/// All tests use this one type, so that a node's generic code is compiled once.
pub type Service = OfBuild<OnDisk<Till>>;

pub fn service(till: &Till) -> Service {
    OfBuild { service: OnDisk::new(till.clone()), newest: 1 }
}

pub fn purging() -> Config {
    Config { snapshot_records: 20, keep_records: 2, ..quick() }
}

pub fn tills(size: u64, till: &Till) -> Cluster<Service> {
    let till = till.clone();
    Cluster::new(size, move |_| service(&till)).with_config(purging())
}

/// Sells these amounts, which continue the amounts from 0 on.
pub async fn sell(client: &Client<Service>, amounts: Range<u64>) {
    for amount in amounts {
        assert_eq!(
            client.clone().with_timeout(LONG).propose(Command::Sell(amount)).await.unwrap().reply,
            amount + 1
        );
    }
}

pub async fn sales(client: &Client<Service>) -> Vec<u64> {
    client.clone().with_timeout(LONG).query(Query::Sales, Read::Linearizable).await.unwrap().answer
}

pub async fn until_purged(cluster: &Cluster<Service>, index: u64) {
    until("all nodes have purged", || {
        cluster.nodes.values().all(|node| node.status().first > index).then_some(())
    })
    .await;
}
