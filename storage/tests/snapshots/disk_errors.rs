//! One call to the disk fails, and the process continues to run.

use std::io::{ErrorKind, Write};

use lovebird_core::ports::snapshot_store::SnapshotStore;
use lovebird_storage::disk::Fault;
use lovebird_storage::{Compression, Disk, MemoryDisk};

use super::support::{
    BOTH, Contents, MIB, content, files, latest, meta, noise, open, raw, read, receive, take,
};

/// Runs `work` many times in a store with snapshots 1 and 2. Each time, a different call to the disk fails. `work` adds snapshot 3. After
/// the failure, snapshot 3 must be complete or must not exist. This must also be true after a crash.
fn fail_at_every_call(
    compression: Compression,
    contents: &Contents,
    work: &dyn Fn(&dyn SnapshotStore) -> std::io::Result<()>,
) {
    for keep in [true, false] {
        for nth in 1.. {
            let disk = MemoryDisk::new();
            let store = open(&disk, compression);
            for raft_index in [1, 2] {
                take(&*store, raft_index, &contents.of(raft_index)).unwrap();
            }
            disk.fail(Fault::Any, nth, ErrorKind::StorageFull);
            let worked = work(&*store);
            let has_failed = disk.pending_failures() == 0;
            let found = latest(&*store).unwrap();
            assert!(found == 3 || (worked.is_err() && found == 2), "call {nth}: {found}");
            assert!(read(&*store.latest().unwrap().unwrap()).unwrap() == *contents.of(found));

            disk.crash_keeping(&mut || keep);
            let store = open(&disk, compression);
            let found = latest(&*store).unwrap();
            assert!(found == 3 || (worked.is_err() && found == 2), "call {nth}, after a crash: {found}");
            assert!(read(&*store.latest().unwrap().unwrap()).unwrap() == *contents.of(found));
            assert!(files(&disk).iter().all(|path| path.extension().unwrap() == "snapshot"));
            if !has_failed {
                worked.unwrap();
                assert!(nth > 12, "only {nth} calls failed");
                break;
            }
            assert!(nth < 100, "`work` needs too many calls");
        }
    }
}

#[test]
fn any_error_while_taking_a_snapshot_leaves_the_old_or_the_new_one() {
    for compression in BOTH {
        let contents = Contents::new(3);
        fail_at_every_call(compression, &contents, &|store| take(store, 3, &contents.of(3)).map(drop));
    }
}

#[test]
#[ignore = "slow"]
fn any_error_while_receiving_a_snapshot_leaves_the_old_or_the_new_one() {
    for compression in BOTH {
        let contents = Contents::new(3);
        let sent = take(&*open(&MemoryDisk::new(), compression), 3, &contents.of(3)).unwrap();
        let bytes = raw(&*sent);
        fail_at_every_call(compression, &contents, &|store| receive(store, sent.id(), &bytes).map(drop));
    }
}

/// After a failed write or sync, the file may have a gap. So the snapshot must not be finished, even if the state machine ignores the
/// error.
#[test]
fn write_error_that_the_state_machine_ignores_fails_the_snapshot() {
    let content = noise(1, 3 * MIB);
    for compression in BOTH {
        for nth in 1.. {
            let disk = MemoryDisk::new();
            let store = open(&disk, compression);
            let mut writer = store.create(&meta(1)).unwrap();
            disk.fail(Fault::Any, nth, ErrorKind::Other);
            let mut failed = false;
            for part in content.chunks(100_000) {
                failed |= writer.write_all(part).is_err();
            }
            if !failed {
                assert!(nth > 5, "only {nth} calls failed");
                break;
            }
            let error = writer.finish().err().expect("a snapshot was finished after an error");
            assert!(error.to_string().contains("begin it again"), "{error}");
            assert!(latest(&*store).is_none() && files(&disk).is_empty());
        }
    }
}

#[test]
fn failed_transfer_starts_again_from_the_beginning() {
    let sent = take(&*open(&MemoryDisk::new(), Compression::Lz4), 3, &content(3, 9000)).unwrap();
    let disk = MemoryDisk::new();
    let store = open(&disk, Compression::Lz4);
    let mut receiver = store.receive(sent.id()).unwrap();
    receiver.write(&raw(&*sent)[..100]).unwrap();
    disk.fail(Fault::Write, 1, ErrorKind::StorageFull);
    assert_eq!(receiver.write(&raw(&*sent)[100..200]).unwrap_err().kind(), ErrorKind::StorageFull);
    assert!(receiver.write(&raw(&*sent)[100..200]).is_err() && receiver.finish().is_err());
    assert_eq!(store.receive(sent.id()).unwrap().offset(), 0);
    receive(&*store, sent.id(), &raw(&*sent)).unwrap();
}

#[test]
fn snapshot_that_is_found_at_the_start_survives_a_power_failure() {
    let disk = MemoryDisk::new();
    take(&*open(&disk, Compression::Lz4), 3, &content(3, 9000)).unwrap();
    // Leaves the disk like a process that ended after the rename, and before the sync of the directory.
    let finished = files(&disk).remove(0);
    let partial = finished.with_extension("partial");
    disk.rename(&finished, &partial).unwrap();
    disk.sync_dir(finished.parent().unwrap()).unwrap();
    disk.rename(&partial, &finished).unwrap();
    assert_eq!(latest(&*open(&disk, Compression::Lz4)), Some(3));
    disk.crash();
    assert_eq!(latest(&*open(&disk, Compression::Lz4)), Some(3));
}
