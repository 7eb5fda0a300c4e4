//! Keeps the entries of a service's timers in the table `lovebird_timers`.

use lovebird_core::service::on_disk::Result;
use lovebird_core::service::wakes::{ReadTimers, WriteTimers};
use rusqlite::OptionalExtension;

use super::{Transaction, View};
use crate::sql::Connection;

const CREATE: &str = "CREATE TABLE lovebird_timers (key BLOB PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID";

impl Connection {
    /// Asked only after a statement has failed, so that an ordinary call does not search the schema.
    fn lacks_timers(&self) -> rusqlite::Result<bool> {
        self.query_row("SELECT count(*) = 0 FROM sqlite_schema WHERE name = 'lovebird_timers'", [], |row| {
            row.get(0)
        })
    }

    fn first_timer_entry(&self, key: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        let sql = "SELECT key, value FROM lovebird_timers WHERE key >= ? ORDER BY key LIMIT 1";
        match self.query_row(sql, [key], |row| Ok((row.get(0)?, row.get(1)?))).optional() {
            Err(_) if self.lacks_timers()? => Ok(None),
            found => Ok(found?),
        }
    }
}

impl ReadTimers for View {
    fn timer_entry_from(&self, key: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        self.first_timer_entry(key)
    }
}

impl ReadTimers for Transaction {
    fn timer_entry_from(&self, key: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        self.first_timer_entry(key)
    }
}

impl WriteTimers for Transaction {
    fn put_timer_entry(&self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let put = || match value {
            Some(value) => self.execute("REPLACE INTO lovebird_timers VALUES (?, ?)", [key, value]),
            None => self.execute("DELETE FROM lovebird_timers WHERE key = ?", [key]),
        };
        match put() {
            Err(_) if self.lacks_timers()? => self.execute(CREATE, []).and_then(|_| put())?,
            done => done?,
        };
        Ok(())
    }
}
