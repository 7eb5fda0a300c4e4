//! Both stores pass the conformance suite, with power cuts that lose unsynced writes.

use std::io;
use std::path::Path;

use lovebird::store::Result;
use lovebird::store::conformance::{Subject, run, run_large};
use lovebird_redb::redb::TableDefinition;
use lovebird_sqlite::rusqlite::OptionalExtension;
use lovebird_tests::own_process;

use super::power;

const MAP: TableDefinition<u32, &[u8]> = TableDefinition::new("map");

pub struct Redb;

impl Subject for Redb {
    type Store = lovebird_redb::RedbStore;

    fn create(transaction: &mut lovebird_redb::Transaction) -> Result<()> {
        Ok(transaction.open_table(MAP).map(drop)?)
    }

    fn set(transaction: &mut lovebird_redb::Transaction, key: u32, value: Option<&[u8]>) -> Result<()> {
        let mut map = transaction.open_table(MAP)?;
        match value {
            Some(value) => map.insert(key, value)?,
            None => map.remove(key)?,
        };
        Ok(())
    }

    fn get(view: &lovebird_redb::View, key: u32) -> Result<Option<Vec<u8>>> {
        Ok(view.open_table(MAP)?.get_owned(key)?.map(|value| value.value().to_vec()))
    }

    fn power_cuts(&self, folder: &Path, visit: &mut dyn FnMut(&Path)) -> io::Result<()> {
        power::cuts(folder, visit)
    }
}

#[test]
#[ignore = "slow"]
fn redb_keeps_the_contract() {
    power::with_cuts(|scratch| run(Redb, scratch));
}

/// With debug assertions, redb reads all pages at its start.
#[cfg(not(debug_assertions))]
#[test]
#[ignore = "slow"]
fn a_large_redb_starts_without_a_scan_and_is_copied_in_little_memory() {
    own_process::alone(|| run_large::<Redb>(tempfile::tempdir().unwrap().path(), 1024));
}

struct Sqlite;

impl Subject for Sqlite {
    type Store = lovebird_sqlite::SqliteStore;

    fn create(transaction: &mut lovebird_sqlite::Transaction) -> Result<()> {
        transaction.execute("CREATE TABLE map (key INTEGER PRIMARY KEY, value BLOB)", ())?;
        Ok(())
    }

    fn set(transaction: &mut lovebird_sqlite::Transaction, key: u32, value: Option<&[u8]>) -> Result<()> {
        match value {
            Some(value) => {
                transaction.prepare_cached("REPLACE INTO map VALUES (?1, ?2)")?.execute((key, value))?
            }
            None => transaction.execute("DELETE FROM map WHERE key = ?1", [key])?,
        };
        Ok(())
    }

    fn get(view: &lovebird_sqlite::View, key: u32) -> Result<Option<Vec<u8>>> {
        Ok(view.query_row("SELECT value FROM map WHERE key = ?1", [key], |row| row.get(0)).optional()?)
    }

    fn power_cuts(&self, folder: &Path, visit: &mut dyn FnMut(&Path)) -> io::Result<()> {
        power::cuts(folder, visit)
    }
}

#[test]
#[ignore = "slow"]
fn sqlite_keeps_the_contract() {
    power::with_cuts(|scratch| run(Sqlite, scratch));
}

#[test]
#[ignore = "slow"]
fn a_large_sqlite_starts_without_a_scan_and_is_copied_in_little_memory() {
    own_process::alone(|| run_large::<Sqlite>(tempfile::tempdir().unwrap().path(), 64));
}
