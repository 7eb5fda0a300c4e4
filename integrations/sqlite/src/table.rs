//! Keeps a `DiskTable` in SQLite.

use lovebird_core::service::on_disk::Result;
use lovebird_feeds::table::{TableStore, Visit};
use rusqlite::{OptionalExtension, Row};

use crate::{SqliteStore, Transaction, View};

impl TableStore for SqliteStore {
    type Writer = Transaction;
    type Reader = View;

    fn create(transaction: &mut Transaction) -> Result<()> {
        // With a rowid, a search does not read the values that it passes, which may be large.
        Ok(transaction
            .execute_batch("CREATE TABLE entries (key BLOB PRIMARY KEY NOT NULL, value BLOB NOT NULL)")?)
    }

    fn get(transaction: &Transaction, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(transaction
            .query_row("SELECT value FROM entries WHERE key = ?1", [key], |row| row.get(0))
            .optional()?)
    }

    fn set(transaction: &mut Transaction, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let put = "INSERT INTO entries VALUES (?1, ?2) ON CONFLICT (key) DO UPDATE SET value = ?2";
        match value {
            Some(value) => transaction.execute(put, [key, value])?,
            None => transaction.execute("DELETE FROM entries WHERE key = ?1", [key])?,
        };
        Ok(())
    }

    fn first_from(transaction: &Transaction, from: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        let first = "SELECT key, value FROM entries WHERE key >= ?1 ORDER BY key LIMIT 1";
        Ok(transaction.query_row(first, [from], |row| Ok((row.get(0)?, row.get(1)?))).optional()?)
    }

    fn scan(view: &View, from: &[u8], visit: Visit<'_>) -> Result<()> {
        let mut show = |row: &Row<'_>| visit(row.get_ref(0)?.as_blob()?, row.get_ref(1)?.as_blob()?);
        let mut wants_more = Ok(true);
        view.prepare("SELECT key, value FROM entries WHERE key >= ?1 ORDER BY key")?.run(
            [from],
            &mut |row| {
                wants_more = show(row);
                matches!(wants_more, Ok(true))
            },
        )?;
        wants_more.map(drop)
    }
}
