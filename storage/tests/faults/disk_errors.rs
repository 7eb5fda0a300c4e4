//! Errors of the disk during writes. After such an error, the log accepts no more writes. After a restart, all acknowledged data is there.

use std::io::ErrorKind;
use std::path::Path;

use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::log_store::Vote;
use lovebird_storage::MemoryDisk;
use lovebird_storage::disk::{Call, Fault};

use super::verdict::{Row, Verdict, verdict};
use crate::support::*;

pub fn rows() -> Vec<Row> {
    let rows = [
        ("a write fails", stopped_by(Fault::Write, ErrorKind::Other, 10)),
        ("a write is cut short", stopped_by(Fault::ShortWrite, ErrorKind::Other, 10)),
        ("no space for a write", stopped_by(Fault::Write, ErrorKind::StorageFull, 10)),
        ("a sync fails, and its data is lost", stopped_by(Fault::Sync, ErrorKind::Other, 10)),
        ("a new segment cannot be created", stopped_by(Fault::Create, ErrorKind::Other, 20_000)),
        ("no space for a new segment", stopped_by(Fault::SetLen, ErrorKind::StorageFull, 20_000)),
        ("a new segment cannot be renamed", stopped_by(Fault::Rename, ErrorKind::Other, 20_000)),
        ("the directory cannot be synced", stopped_by(Fault::SyncDir, ErrorKind::Other, 20_000)),
    ];
    let mut rows: Vec<Row> = rows.into_iter().map(|(fault, verdict)| Row { fault, verdict }).collect();
    rows.push(Row { fault: "a purged segment cannot be removed", verdict: failed_removal() });
    rows.push(Row {
        fault: "a footer cannot be written, or there is no space for it",
        verdict: without_a_footer(),
    });
    rows
}

fn stopped(cause: &str) -> String {
    let cause = cause.replace(&format!("{DIR}/"), "");
    format!("**stops**: {cause}; a restart has everything that was acknowledged")
}

/// Appends an entry of `entry_bytes` bytes and causes `fault` during this write.
fn stopped_by(fault: Fault, error: ErrorKind, entry_bytes: usize) -> String {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    let group = log.group(0);
    append_batches(&*group, 3, 10);
    let acknowledged = group.read(0..99, usize::MAX).unwrap();

    disk.fail(fault, 1, error);
    let ends = Completions::default();
    // The append returns no error, because it only queues the entry. The later write to disk fails.
    group.append(vec![commands(1, 4, 4, 1, entry_bytes)], ends.of(4)).unwrap();
    assert!(matches!(&ends.all()[..], [(4, Err(_))]), "{:?}", ends.all());
    let cause = group.failure().unwrap();

    disk.start_recording();
    let vote = Vote { term: 9, node: RaftId::new(1, 1), committed: false };
    assert!(group.append(vec![blank(1, 5)], ends.of(5)).is_err());
    assert!(group.save_vote(vote, ends.of(6)).is_err());
    assert!(log.group(3).save_vote(vote, ends.of(7)).is_err(), "every group must be stopped");
    assert!(group.save_committed(None).is_err());
    assert!(group.truncate_after(None).is_err());
    assert!(group.purge(id(1, 2)).is_err());
    assert_eq!(ends.all().iter().map(|(write, _)| *write).collect::<Vec<_>>(), [4, 5, 6, 7]);
    assert!(ends.all().iter().all(|(_, end)| end.is_err()));
    assert_eq!(
        group.read(0..4, usize::MAX).unwrap(),
        acknowledged,
        "entries in memory must still be readable"
    );
    drop((group, log));
    assert_eq!(
        disk.take_calls(),
        Vec::<Call>::new(),
        "there must be no further calls to the disk, above all no sync"
    );

    disk.crash();
    assert_eq!(open(&disk).group(0).state().vote, None);
    assert_eq!(verdict(&disk, &acknowledged, &options()), Verdict::Kept);
    stopped(&cause)
}

fn failed_removal() -> String {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    let group = log.group(0);
    append_batches(&*group, 100, 500);
    let before = segments(&disk);
    disk.fail(Fault::Remove, 1, ErrorKind::Other);
    group.purge(id(1, 60)).unwrap();
    assert_eq!(
        (group.failure(), segments(&disk)),
        (None, before.clone()),
        "a later segment must not be removed before the first one"
    );
    group.append(vec![commands(1, 101, 101, 1, 10)], ignore()).unwrap();
    disk.crash();
    let log = open(&disk);
    let group = log.group(0);
    assert_eq!(ids(&group.read(0..999, usize::MAX).unwrap())[0], (1, 61));
    disk.fail(Fault::Remove, 1, ErrorKind::Other);
    group.purge(id(1, 70)).unwrap();
    assert_eq!(segments(&disk), before);
    group.purge(id(1, 99)).unwrap();
    assert!(segments(&disk).len() < 3, "{:?}", segments(&disk));
    "**goes on**: it is removed with the next one that is no longer needed, or after a restart".to_owned()
}

/// Fills the first segment until only two sectors are free. Then the disk fails, so the log cannot write the footer.
fn without_a_footer() -> String {
    for (fault, error) in [
        (Fault::Write, ErrorKind::StorageFull),
        (Fault::ShortWrite, ErrorKind::StorageFull),
        (Fault::SetLen, ErrorKind::Other),
        (Fault::Sync, ErrorKind::Other),
    ] {
        let disk = MemoryDisk::new();
        append_batches(&*open(&disk).group(0), 3, 500);
        let log = open(&disk);
        let group = log.group(0);
        group.append(vec![commands(1, 4, 4, 1, 11_000)], ignore()).unwrap();
        disk.fail_within(&Path::new(DIR).join(&segments(&disk)[0]), fault, 1, error);
        for raft_index in 5..8 {
            group.append(vec![commands(1, raft_index, raft_index, 1, 500)], ignore()).unwrap();
        }
        assert_eq!(
            (disk.pending_failures(), segments(&disk).len(), group.failure()),
            (0, 2, None),
            "{fault:?}"
        );
        let acknowledged = group.read(0..9, usize::MAX).unwrap();
        disk.crash();
        assert_eq!(verdict(&disk, &acknowledged, &options()), Verdict::Kept, "{fault:?}");
    }
    "**goes on**: the next opening reads all of that segment".to_owned()
}
