//! Keeps the progress and the joins of a job in redb.

use lovebird_core::service::on_disk::Result;
use lovebird_feeds::jobs::{ReadJobEntries, WriteJobEntries};
use redb::{ReadableTable, TableDefinition};

use crate::{Transaction, View};

const ENTRIES: TableDefinition<&[u8], &[u8]> = TableDefinition::new("lovebird_job");

fn get(entries: &impl ReadableTable<&'static [u8], &'static [u8]>, key: &[u8]) -> Result<Option<Vec<u8>>> {
    Ok(entries.get(key)?.map(|value| value.value().to_vec()))
}

impl ReadJobEntries for View {
    fn job_entry(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        get(&self.open_table(ENTRIES)?, key)
    }
}

impl ReadJobEntries for Transaction {
    fn job_entry(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        get(&self.open_table(ENTRIES)?, key)
    }
}

impl WriteJobEntries for Transaction {
    fn create_job_entries(&self) -> Result<()> {
        self.open_table(ENTRIES)?;
        Ok(())
    }

    fn set_job_entry(&self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let mut entries = self.open_table(ENTRIES)?;
        match value {
            Some(value) => entries.insert(key, value)?,
            None => entries.remove(key)?,
        };
        Ok(())
    }
}
