//! Keeps the progress and the joins of a job in SQLite.

use lovebird_core::service::on_disk::Result;
use lovebird_feeds::jobs::{ReadJobEntries, WriteJobEntries};
use rusqlite::OptionalExtension;

use crate::{Connection, Transaction, View};

const CREATE: &str = "CREATE TABLE lovebird_job (key BLOB PRIMARY KEY NOT NULL, value BLOB NOT NULL)";
const GET: &str = "SELECT value FROM lovebird_job WHERE key = ?1";
const PUT: &str = "INSERT INTO lovebird_job VALUES (?1, ?2) ON CONFLICT (key) DO UPDATE SET value = ?2";
const DELETE: &str = "DELETE FROM lovebird_job WHERE key = ?1";

fn get(connection: &Connection, key: &[u8]) -> Result<Option<Vec<u8>>> {
    Ok(connection.query_row(GET, [key], |row| row.get(0)).optional()?)
}

impl ReadJobEntries for View {
    fn job_entry(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        get(self, key)
    }
}

impl ReadJobEntries for Transaction {
    fn job_entry(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        get(self, key)
    }
}

impl WriteJobEntries for Transaction {
    fn create_job_entries(&self) -> Result<()> {
        Ok(self.execute_batch(CREATE)?)
    }

    fn set_job_entry(&self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        match value {
            Some(value) => self.execute(PUT, [key, value])?,
            None => self.execute(DELETE, [key])?,
        };
        Ok(())
    }
}
