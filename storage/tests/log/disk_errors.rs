//! If a write fails, all waiting callers get the error. `tests/faults` tests the effect of each kind of error.

use std::io::ErrorKind;

use lovebird_storage::MemoryDisk;
use lovebird_storage::disk::Fault;

use crate::support::*;

#[test]
fn all_queued_writes_fail_in_order_if_one_write_fails() {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    let group = log.group(0);
    let ends = Completions::default();
    let (again, others, failing) = (group.clone(), ends.clone(), disk.clone());
    let done = Box::new(move |result: std::io::Result<()>| {
        result.unwrap();
        for raft_index in 1..=10 {
            again.append(vec![blank(1, raft_index)], others.of(raft_index)).unwrap();
        }
        failing.fail(Fault::Sync, 1, ErrorKind::Other);
    });
    group.append(vec![blank(1, 0)], done).unwrap();
    let ends = ends.all();
    assert_eq!(ends.iter().map(|(write, _)| *write).collect::<Vec<_>>(), (1..=10).collect::<Vec<_>>());
    assert!(ends.iter().all(|(_, end)| end.is_err()), "{ends:?}");
}

#[test]
fn a_restart_syncs_frames_that_an_earlier_sync_failed_to_write() {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    let group = log.group(0);
    append_batches(&*group, 3, 10);
    disk.fail(Fault::Sync, 1, ErrorKind::Other);
    group.append(vec![commands(1, 4, 4, 1, 10)], Box::new(|end| assert!(end.is_err()))).unwrap();
    drop((group, log));
    // Restart only the process, not the machine. The operating system still has the frame in its cache. But after the failed sync, it will
    // not write the frame to the disk any more.
    let group = open(&disk).group(0);
    assert_eq!(group.state().last, Some(id(1, 4)));
    disk.crash();
    assert_eq!(
        open(&disk).group(0).state().last,
        Some(id(1, 4)),
        "the entry was found before and must not be lost"
    );
}
