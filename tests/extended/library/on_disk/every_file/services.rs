//! A list of rows in memory, in SQLite and in redb.

use std::sync::atomic::{AtomicBool, Ordering};

use lovebird::store::Result;
use lovebird::{Context, DiskStateMachine, StateMachine};
use lovebird_redb::redb::{ReadableTable, TableDefinition};
use lovebird_redb::{self as redb, RedbStore};
use lovebird_sqlite::{self as sqlite, SqliteStore};

/// The command that the cluster skips. It works once a test has used its directories, so a node that runs it is wrong.
pub const SKIPPED: u64 = 0;

const ROWS: TableDefinition<u64, &[u8]> = TableDefinition::new("rows");

#[derive(Clone)]
pub struct Gate(pub &'static AtomicBool);

impl Gate {
    /// The content of a row, which does not compress.
    fn admit(&self, context: &Context, number: u64) -> Vec<u8> {
        assert!(number != SKIPPED || self.0.load(Ordering::SeqCst), "this command fails");
        let mut random = context.random();
        (0..100).flat_map(|_| random.next_u64().to_le_bytes()).collect()
    }
}

/// What a query shows of a row.
fn summary(number: u64, content: &[u8]) -> (u64, u64) {
    (number, content.iter().fold(0, |sum: u64, byte| sum.wrapping_mul(31).wrapping_add((*byte).into())))
}

#[derive(Clone)]
pub struct InMemory(pub Gate, pub Vec<(u64, Vec<u8>)>);

impl StateMachine for InMemory {
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = Vec<(u64, u64)>;
    type Snapshot = Vec<(u64, Vec<u8>)>;

    fn apply(&mut self, context: &Context, number: u64) {
        let content = self.0.admit(context, number);
        self.1.push((number, content));
    }

    fn query(&self, _: &Context, (): ()) -> Self::Answer {
        self.1.iter().map(|(number, content)| summary(*number, content)).collect()
    }

    fn snapshot(&self, _: u32) -> Self::Snapshot {
        self.1.clone()
    }

    fn restore(&mut self, _: u32, rows: Self::Snapshot) {
        self.1 = rows;
    }
}

pub struct InSqlite(pub Gate);

impl DiskStateMachine for InSqlite {
    type Store = SqliteStore;
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = Vec<(u64, u64)>;

    fn migrate(&self, db: &mut sqlite::Transaction, _: u32) -> Result<()> {
        Ok(db.execute_batch("CREATE TABLE rows (number, content)")?)
    }

    fn apply(&self, db: &mut sqlite::Transaction, context: &Context, number: u64) -> Result<()> {
        db.execute("INSERT INTO rows VALUES (?, ?)", (number as u32, self.0.admit(context, number)))?;
        Ok(())
    }

    fn query(&self, db: &sqlite::View, _: &Context, (): ()) -> Result<Self::Answer> {
        let mut rows = Vec::new();
        db.prepare("SELECT * FROM rows ORDER BY rowid")?.for_each([], |row| -> Result<()> {
            rows.push(summary(row.get::<_, u32>(0)?.into(), &row.get::<_, Vec<u8>>(1)?));
            Ok(())
        })?;
        Ok(rows)
    }
}

pub struct InRedb(pub Gate);

impl DiskStateMachine for InRedb {
    type Store = RedbStore;
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = Vec<(u64, u64)>;

    fn migrate(&self, db: &mut redb::Transaction, _: u32) -> Result<()> {
        Ok(db.open_table(ROWS).map(drop)?)
    }

    fn apply(&self, db: &mut redb::Transaction, context: &Context, number: u64) -> Result<()> {
        let mut rows = db.open_table(ROWS)?;
        rows.insert(number, &self.0.admit(context, number)[..])?;
        Ok(())
    }

    fn query(&self, db: &redb::View, _: &Context, (): ()) -> Result<Self::Answer> {
        let rows = db.open_table(ROWS)?;
        let summaries = ReadableTable::iter(&rows)?
            .map(|row| row.map(|(key, value)| summary(key.value(), value.value())));
        Ok(summaries.collect::<Result<_, _>>()?)
    }
}
