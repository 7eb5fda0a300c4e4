//! Keeps the entries of a service's timers in the table `lovebird.timers`.

use lovebird_core::service::on_disk::Result;
use lovebird_core::service::wakes::{ReadTimers, WriteTimers};
use redb::{ReadableTable, TableDefinition, TableError, TableHandle};

use crate::{Transaction, View};

const TIMERS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("lovebird.timers");

fn entry_from(
    table: &impl ReadableTable<&'static [u8], &'static [u8]>,
    key: &[u8],
) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
    let first = table.range(key..)?.next().transpose()?;
    Ok(first.map(|(key, value)| (key.value().to_vec(), value.value().to_vec())))
}

impl ReadTimers for View {
    fn timer_entry_from(&self, key: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        match self.open_table(TIMERS) {
            Err(TableError::TableDoesNotExist(_)) => Ok(None),
            table => entry_from(&table?, key),
        }
    }
}

impl ReadTimers for Transaction {
    fn timer_entry_from(&self, key: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        // A transaction creates each table that it opens, and replicas call `next_wake` at different records.
        let exists = self.list_tables()?.any(|table| table.name() == TIMERS.name());
        if exists { entry_from(&self.open_table(TIMERS)?, key) } else { Ok(None) }
    }
}

impl WriteTimers for Transaction {
    fn put_timer_entry(&self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let mut table = self.open_table(TIMERS)?;
        match value {
            Some(value) => table.insert(key, value)?,
            None => table.remove(key)?,
        };
        Ok(())
    }
}
