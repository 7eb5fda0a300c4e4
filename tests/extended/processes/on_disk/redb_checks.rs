//! The redb store keeps to the node's limits, and damage in it is found without a query.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use lovebird::Context;
use lovebird::store::conformance::Subject;
use lovebird::store::{Allowance, Result, Store};
use lovebird_redb::RedbStore;
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::snapshot::inspect::verify_stores_without_snapshot;

use super::conformance::Redb;

fn write(store: &RedbStore, key: u32, value: Option<&[u8]>) -> Result<()> {
    let mut transaction = store.begin()?;
    Redb::set(&mut transaction, key, value)?;
    store.commit(transaction)?;
    Ok(store.sync()?)
}

/// Changes the last byte of the last `marker` in the file.
fn flip(folder: &Path, marker: &[u8]) -> Result<()> {
    let file = folder.join("state.redb");
    let offset = fs::read(&file)?.windows(marker.len()).rposition(|bytes| bytes == marker).unwrap();
    Ok(File::options().write(true).open(file)?.write_all_at(b"!", (offset + marker.len() - 1) as u64)?)
}

fn scrub(store: &RedbStore) -> io::Result<()> {
    let mut position = 0;
    while let Some(next) = store.scrub(position)? {
        position = next;
    }
    Ok(())
}

#[test]
fn the_scrub_and_verify_find_damage_but_excuse_a_free_page() -> Result<()> {
    let data = tempfile::tempdir()?;
    let folder = data.path().join("stores/group-0/000001-00000000");
    fs::create_dir_all(&folder)?;
    let findings = || verify_stores_without_snapshot(&ReadOnlyDisk, data.path(), &[]).unwrap().len();
    let store = RedbStore::open(&folder)?;
    fs::write(folder.join("format-redb"), [])?;
    write(&store, 1, Some(&b"deleted ".repeat(10_000)))?;
    write(&store, 2, Some(&b"pay 1000".repeat(40_000)))?;
    write(&store, 1, None)?;
    drop(store);
    flip(&folder, b"deleted ")?;
    assert_eq!(findings(), 0);
    let store = RedbStore::open(&folder)?;
    scrub(&store)?;

    flip(&folder, b"pay 1000")?;
    assert_eq!(scrub(&store).unwrap_err().kind(), ErrorKind::InvalidData);
    assert_eq!(findings(), 1);
    Ok(())
}

#[test]
fn a_call_beyond_its_limits_has_no_reply_and_the_store_goes_on() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let store = RedbStore::open(folder.path())?;
    for is_interrupted in [true, false] {
        let allowance = Arc::new(Allowance::default());
        allowance.set_interrupted(is_interrupted);
        allowance.set_disk_bytes(1 << 20);
        let mut transaction = store.begin()?;
        RedbStore::begin_call(&mut transaction, &Context::for_test(1, UNIX_EPOCH).with_allowance(allowance))?;
        (0..100).try_for_each(|key| Redb::set(&mut transaction, key, Some(&vec![1; 1_000_000]))).unwrap_err();
        assert!(Allowance::is_exceeded(&RedbStore::end_call(&mut transaction).unwrap_err()));
        drop(transaction);
        write(&store, 1, Some(b"small"))?;
        assert_eq!(Redb::get(&store.view()?, 0)?, None);
    }
    Ok(scrub(&store)?)
}
