//! Keeps a `DiskTable` in redb.

use lovebird_core::service::on_disk::Result;
use lovebird_feeds::table::{TableStore, Visit};
use redb::{ReadableTable, TableDefinition};

use crate::{RedbStore, Transaction, View};

const ENTRIES: TableDefinition<&[u8], &[u8]> = TableDefinition::new("entries");

impl TableStore for RedbStore {
    type Writer = Transaction;
    type Reader = View;

    fn create(transaction: &mut Transaction) -> Result<()> {
        transaction.open_table(ENTRIES)?;
        Ok(())
    }

    fn get(transaction: &Transaction, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(transaction.open_table(ENTRIES)?.get(key)?.map(|value| value.value().to_vec()))
    }

    fn set(transaction: &mut Transaction, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let mut entries = transaction.open_table(ENTRIES)?;
        match value {
            Some(value) => entries.insert(key, value)?,
            None => entries.remove(key)?,
        };
        Ok(())
    }

    fn first_from(transaction: &Transaction, from: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        let entries = transaction.open_table(ENTRIES)?;
        let first = ReadableTable::range(&entries, from..)?.next().transpose()?;
        Ok(first.map(|(key, value)| (key.value().to_vec(), value.value().to_vec())))
    }

    fn scan(view: &View, from: &[u8], visit: Visit<'_>) -> Result<()> {
        let entries = view.open_table(ENTRIES)?;
        for entry in ReadableTable::range(&entries, from..)? {
            view.check_limits()?;
            let (key, value) = entry?;
            if !visit(key.value(), value.value())? {
                break;
            }
        }
        Ok(())
    }
}
