//! The sink of `docs/guide/feeds.md`.

use super::ready_sinks::Sale;

use lovebird::feeds::{Batch, Cursor, Sink, SinkError, SourceId};
use lovebird_sqlite::rusqlite::{Connection, OptionalExtension, TransactionBehavior};

#[derive(Clone)]
struct Report(std::path::PathBuf);

impl Report {
    fn connect(&self) -> Result<Connection, SinkError> {
        let db = Connection::open(&self.0)?;
        db.execute_batch(
            "PRAGMA synchronous = EXTRA;
             CREATE TABLE IF NOT EXISTS cursors (source TEXT PRIMARY KEY, cursor TEXT);
             CREATE TABLE IF NOT EXISTS sales (source TEXT, customer TEXT, cents INTEGER);",
        )?;
        Ok(db)
    }
}

fn stored_cursor(db: &Connection, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
    let select = "SELECT cursor FROM cursors WHERE source = ?1";
    let text: Option<String> = db.query_row(select, [source.to_string()], |row| row.get(0)).optional()?;
    Ok(text.map(|text| text.parse()).transpose()?)
}

impl Sink<Sale> for Report {
    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        stored_cursor(&self.connect()?, source)
    }

    async fn deliver(&self, batch: Batch<Sale>) -> Result<(), SinkError> {
        let source = batch.source.to_string();
        let mut db = self.connect()?;

        // 1. Take the write lock, and check that nobody else has delivered this batch.
        let transaction = db.transaction_with_behavior(TransactionBehavior::Immediate)?;
        batch.follows(stored_cursor(&transaction, &batch.source)?)?;

        // 2. Write the items. If the feed starts over, they replace the old rows of this shard.
        if batch.is_beginning {
            transaction.execute("DELETE FROM sales WHERE source = ?1", [&source])?;
        }
        for (_id, Sale { customer, cents }) in batch.items {
            transaction.execute("INSERT INTO sales VALUES (?1, ?2, ?3)", (&source, customer, cents))?;
        }

        // 3. Commit the new cursor together with the items.
        transaction.execute("REPLACE INTO cursors VALUES (?1, ?2)", (&source, batch.cursor.to_string()))?;
        Ok(transaction.commit()?)
    }
}

#[cfg(test)]
impl lovebird::feeds::conformance::Subject for Report {
    type Item = Sale;
    type Sink = Report;

    /// Opens another sink on the same database, as a second process would.
    fn open(&self) -> Report {
        self.clone()
    }

    /// Makes an item from which `stored` can recover the number.
    fn item(&self, number: u64) -> Sale {
        Sale { customer: "ada".into(), cents: number as u32 }
    }

    /// Makes an item that the sink rejects. This sink accepts every item.
    fn bad_item(&self) -> Option<Sale> {
        None
    }

    /// Reads the numbers of all stored items, including any duplicates.
    async fn stored(&self) -> Vec<u64> {
        let db = self.connect().unwrap();
        let mut select = db.prepare("SELECT cents FROM sales").unwrap();
        let rows = select.query_map([], |row| row.get::<_, u32>(0)).unwrap();
        rows.map(|cents| cents.unwrap().into()).collect()
    }
}

#[tokio::test]
async fn the_report_stores_each_sale_once() {
    let folder = tempfile::tempdir().unwrap();
    lovebird::feeds::conformance::check(&Report(folder.path().join("report.db"))).await;
}
