//! Tests of [`GroupFiles`]: opening, closing and erasing groups, and their costs when there are many.

use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

use lovebird_core::format::identity::{GroupId, RaftId};
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::log_store::{LogState, Vote};
use lovebird_storage::log::inspect::Change;
use lovebird_storage::log::{Log, NextStep, Options};
use lovebird_storage::{GroupFiles, MemoryDisk, SnapshotOptions};

use super::forward::{changes, keep_busy};
use crate::support::*;

const VOTE: Vote = Vote { term: 1, node: RaftId { node: 1, incarnation: 7 }, committed: true };

pub fn group_files(log: &Log, disk: &MemoryDisk) -> GroupFiles {
    GroupFiles::new(
        log.clone(),
        Arc::new(disk.mount()),
        Path::new("/data/snapshots"),
        SnapshotOptions::default(),
    )
}

fn take_snapshot(files: &GroupFiles, group: GroupId) {
    let mut writer = files.open(group).unwrap().1.create(&snapshot_meta(group, 5)).unwrap();
    writer.write_all(b"state").unwrap();
    writer.finish().unwrap();
}

#[test]
fn closing_a_handle_leaves_all_others_open() {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    let files = group_files(&log, &disk);
    let (closed, _) = files.open(2).unwrap();
    append_batches(&*closed, 2, 10);
    closed.close();
    let results = Completions::default();
    closed.save_vote(VOTE, results.of(1)).unwrap_err();
    assert_eq!(results.all(), [(1, Err("the log is closed for group 2".to_owned()))]);
    assert!(closed.read(0..9, 1).is_err() && closed.read_cached(0..9, 1).is_none());
    for other in [log.group(0), files.open(3).unwrap().0, files.open(2).unwrap().0] {
        other.save_vote(VOTE, ignore()).unwrap();
    }
    assert_eq!(files.open(2).unwrap().0.read(0..9, usize::MAX).unwrap().len(), 3);
}

#[test]
fn erased_group_stays_empty_and_leaves_the_stream() {
    let disk = MemoryDisk::new();
    let files = group_files(&open(&disk), &disk);
    append_batches(&*files.open(2).unwrap().0, 40, 1000);
    files.open(2).unwrap().0.save_vote(VOTE, ignore()).unwrap();
    files.open(3).unwrap().0.save_vote(VOTE, ignore()).unwrap();
    take_snapshot(&files, 2);
    take_snapshot(&files, 4);
    assert_eq!(files.stored().unwrap(), [2, 3, 4]);
    files.erase_log(2, ignore());
    files.erase_snapshots(2).unwrap();
    assert_eq!(segments(&disk).len(), 1);
    disk.crash();

    let log = open(&disk);
    let files = group_files(&log, &disk);
    let (erased, snapshots) = files.open(2).unwrap();
    assert_eq!(erased.state(), LogState { first_index: 1, ..LogState::default() });
    assert!(snapshots.latest().unwrap().is_none());
    assert_eq!(files.stored().unwrap(), [3, 4]);
    files.erase_log(3, ignore());
    keep_busy(&*log.group(0), 30, || ());
    assert!(changes(&disk).iter().all(|(group, _)| *group == 0));
}

#[test]
fn erase_writes_nothing_only_if_the_group_is_durably_empty() {
    let disk = MemoryDisk::new();
    let (log, writer) = Log::open_manual(Arc::new(disk.mount()), Path::new(DIR), &options(), || ()).unwrap();
    let (files, results) = (group_files(&log, &disk), Completions::default());
    files.erase_log(2, results.of(1));
    assert_eq!((results.all().len(), writer.write()), (1, NextStep::Idle));
    log.group(2).save_vote(VOTE, ignore()).unwrap();
    files.erase_log(2, results.of(2));
    assert_eq!(writer.write(), NextStep::Sync);
    files.erase_log(2, results.of(3));
    assert_eq!(results.all().len(), 1, "the group is empty, but not durably");
    writer.sync();
    writer.write();
    writer.sync();
    files.erase_log(2, results.of(4));
    assert_eq!(
        (results.all(), writer.write()),
        ((1..=4).map(|write| (write, Ok(()))).collect(), NextStep::Idle)
    );
    assert_eq!(changes(&disk).iter().filter(|(_, change)| matches!(change, Change::Erase)).count(), 2);
}

#[test]
fn opening_groups_without_snapshots_changes_nothing_on_disk() {
    let disk = MemoryDisk::new();
    let files = group_files(&open(&disk), &disk);
    disk.start_recording();
    for group in 1..=1000 {
        let (log, snapshots) = files.open(group).unwrap();
        assert!(snapshots.latest().unwrap().is_none());
        snapshots.close();
        log.close();
    }
    assert_eq!((files.stored().unwrap(), disk.take_calls()), (vec![], vec![]));
}

#[test]
fn snapshot_stays_readable_after_its_group_is_erased() {
    let disk = MemoryDisk::new();
    take_snapshot(&group_files(&open(&disk), &disk), 2);
    disk.crash();
    let files = group_files(&open(&disk), &disk);
    let (_, snapshots) = files.open(2).unwrap();
    let snapshot = snapshots.latest().unwrap().unwrap();
    snapshots.close();
    files.erase_snapshots(2).unwrap();
    let mut content = String::new();
    snapshot.open().unwrap().read_to_string(&mut content).unwrap();
    assert_eq!(content, "state");
}

#[test]
fn further_groups_share_one_cache_with_their_newest_entries() {
    let (disk, cache_bytes) = (MemoryDisk::new(), 128 << 10);
    let options = Options { cache_bytes, segment_bytes: 1 << 20, ..options() };
    let log = Log::open(Arc::new(disk.mount()), Path::new(DIR), &options).unwrap();
    append_batches(&*log.group(0), 20, 200);
    append_batches(&*log.group(99), 20, 200);
    (1..=64).for_each(|group| append_batches(&*log.group(group), 0, 0));
    for raft_index in 1..=20 {
        for group in 1..=64 {
            log.group(group).append(vec![commands(1, raft_index, raft_index, 1, 200)], ignore()).unwrap();
        }
    }
    let cached = |group| -> usize {
        let entries = (0..=20).filter_map(|at| log.group(group).read_cached(at..at + 1, 1)).flatten();
        entries.map(|entry| entry.encoded_bytes()).sum()
    };
    assert!((1..=64).all(|group| log.group(group).read_cached(19..21, usize::MAX).is_some()));
    assert!((1..=99).map(cached).sum::<usize>() <= cache_bytes);
    assert_eq!((cached(99), log.group(99).read(0..99, usize::MAX).unwrap().len()), (0, 21));
    assert_eq!(cached(0) as u64, log.group(0).bytes(), "group 0 has its own cache");
}
