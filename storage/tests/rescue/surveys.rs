//! A survey reports the contents of a directory and does not change it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::format::identity::Membership;
use lovebird_core::ports::log_store::Vote;
use lovebird_storage::log::inspect::Verdict;
use lovebird_storage::rescue::{RescueError, SnapshotPoint, Survey, survey};
use lovebird_storage::{DataDirectory, Disk, MemoryDisk, ReadOnlyDisk, RealDisk};

use super::support::*;

fn disk() -> (MemoryDisk, Arc<dyn Disk>, PathBuf) {
    let memory = MemoryDisk::new();
    (memory.clone(), Arc::new(memory), PathBuf::from("/data"))
}

fn survey_of(disk: &Arc<dyn Disk>, path: &Path) -> Survey {
    survey(&**disk, path).unwrap()
}

#[test]
fn survey_reports_the_state_of_a_good_directory() {
    let (_, disk, path) = disk();
    create_directory(&disk, &path, 2, history(60), Some(id(1, 55)));
    let found = survey_of(&disk, &path);
    assert!(found.is_usable(), "{:?}", found.problems);
    assert_eq!((found.verdict.clone(), found.unfinished), (Verdict::Good, None));
    assert_eq!(found.identity, identity(&disk, &path, 2).unwrap());
    assert_eq!(found.vote, Some(Vote { term: 1, node: raft_id(1), committed: true }));
    assert_eq!((found.last, found.last_index), (Some(id(1, 60)), 59));
    assert_eq!((found.committed, found.committed_index), (Some(id(1, 55)), 54));
    assert_eq!(found.snapshot, None);
    assert_eq!((found.membership, found.membership_at), (members(&[1, 2, 3], &[]), Some(id(1, 0))));
    assert_eq!(found.address, Some(address(2)));
}

#[test]
fn newest_membership_counts_even_if_it_was_not_committed() {
    let (_, disk, path) = disk();
    let joint = Membership {
        voters: vec![[1, 2, 3].map(raft_id).into(), [2, 4, 5].map(raft_id).into()],
        ..members(&[1, 2, 3, 4, 5], &[])
    };
    let mut entries = history(10);
    entries.push(membership(1, 11, &joint));
    create_directory(&disk, &path, 2, entries, Some(id(1, 3)));
    let found = survey_of(&disk, &path);
    assert_eq!((found.membership, found.membership_at), (joint, Some(id(1, 11))));

    // The next leader does not have entry 11. So this node removes entry 11 from its log.
    let log = log(&disk, &path);
    log.truncate_after(Some(id(1, 10))).unwrap();
    log.append(vec![barrier(2, 11)], durable()).unwrap();
    drop(log);
    let found = survey_of(&disk, &path);
    assert_eq!((found.last, found.last_index), (Some(id(2, 11)), 9));
    assert_eq!((found.membership, found.membership_at), (members(&[1, 2, 3], &[]), Some(id(1, 0))));
}

#[test]
fn purged_membership_is_found_in_the_snapshot() {
    let (_, disk, path) = disk();
    create_directory(&disk, &path, 3, history(60), Some(id(1, 30)));
    let voters = members(&[1, 2, 3], &[4]);
    let log = log(&disk, &path);
    let meta = meta_at(&*log, 40, &voters);
    take_snapshot(&disk, &path, &meta);
    log.purge(id(1, 35)).unwrap();
    drop(log);
    let found = survey_of(&disk, &path);
    let snapshot = SnapshotPoint { last: id(1, 40), last_index: 39, time: TIME + 40 };
    assert_eq!(found.snapshot, Some(snapshot));
    assert_eq!((found.membership, found.membership_at), (voters, Some(id(1, 0))));
    assert_eq!((found.last, found.last_index), (Some(id(1, 60)), 59));
    // A snapshot contains only committed entries, even if the log's commit index is lower.
    assert_eq!((found.committed, found.committed_index), (Some(id(1, 40)), 39));
}

#[test]
fn survey_ends_at_the_snapshot_if_that_is_newer_than_the_log() {
    let (_, disk, path) = disk();
    let whole = PathBuf::from("/whole");
    let mut entries = history(40);
    entries.push(membership(1, 41, &members(&[3], &[])));
    create_directory(&disk, &whole, 1, history(60), None);
    let meta = meta_at(&*log(&disk, &whole), 50, &members(&[1, 2, 3], &[]));
    create_directory(&disk, &path, 2, entries, Some(id(1, 41)));
    take_snapshot(&disk, &path, &meta);
    let found = survey_of(&disk, &path);
    assert!(found.is_usable(), "{:?}", found.problems);
    assert_eq!((found.last, found.last_index), (Some(id(1, 50)), 49));
    assert_eq!((found.committed, found.committed_index), (Some(id(1, 50)), 49));
    assert_eq!(found.membership, members(&[1, 2, 3], &[]), "the membership in the log was never committed");
}

#[test]
fn log_that_contradicts_the_snapshot_is_ignored() {
    let (_, disk, path) = disk();
    create_with_conflicting_snapshot(&disk, &path);
    let found = survey_of(&disk, &path);
    assert_eq!((found.last, found.last_index), (Some(id(2, 10)), 8));
    assert_eq!((found.committed, found.committed_index), (Some(id(2, 10)), 8));
}

#[test]
fn commit_point_outside_of_the_log_is_ignored() {
    for committed in [id(1, 61), id(2, 30)] {
        let (_, disk, path) = disk();
        create_directory(&disk, &path, 2, history(60), Some(committed));
        let found = survey_of(&disk, &path);
        assert_eq!((found.committed, found.committed_index), (None, 0), "{committed}");
    }
}

#[test]
fn damaged_log_is_reported_as_a_problem() {
    let (memory, disk, path) = disk();
    create_directory(&disk, &path, 2, history(60), Some(id(1, 55)));
    memory.flip_bit(7, |path| path.ends_with("log/0000000000000001.segment")).unwrap();
    let found = survey_of(&disk, &path);
    assert!(matches!(found.verdict, Verdict::Refused(_)));
    assert_eq!(found.problems, [found.verdict.to_string()]);
    assert_eq!((found.last, found.vote), (None, None));
}

#[test]
fn missing_log_or_missing_snapshots_are_reported_as_a_problem() {
    let (_, disk, path) = disk();
    create_directory(&disk, &path, 2, history(60), Some(id(1, 55)));
    let opened = log(&disk, &path);
    take_snapshot(&disk, &path, &meta_at(&*opened, 40, &members(&[1, 2, 3], &[])));
    opened.purge(id(1, 40)).unwrap();
    drop(opened);
    assert!(survey_of(&disk, &path).is_usable());
    disk.remove_dir(&path.join("snapshots")).unwrap();
    let problems = survey_of(&disk, &path).problems;
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(problems[0].contains("purged up to entry 1:40 and there is no snapshot"), "{problems:?}");
    disk.remove_dir(&path.join("log")).unwrap();
    let problems = survey_of(&disk, &path).problems;
    assert!(problems[0].contains("there is no log in /data/log, though there was one"), "{problems:?}");
}

#[test]
fn damaged_snapshot_is_reported_as_a_problem() {
    let (memory, disk, path) = disk();
    create_directory(&disk, &path, 2, history(60), Some(id(1, 55)));
    take_snapshot(&disk, &path, &meta_at(&*log(&disk, &path), 40, &members(&[1, 2, 3], &[])));
    let snapshot = |path: &Path| path.extension().is_some_and(|extension| extension == "snapshot");
    memory.flip_bit(1000, snapshot).unwrap();
    let problems = survey_of(&disk, &path).problems;
    assert!(problems[0].contains("lovebird repair --data"), "{problems:?}");
}

#[test]
fn node_that_was_never_in_a_cluster_has_an_empty_log() {
    let (_, disk, path) = disk();
    create_directory(&disk, &path, 2, Vec::new(), None);
    let found = survey_of(&disk, &path);
    assert_eq!(found.problems, ["the log is empty: its node was never in a working cluster"]);
    assert_eq!((found.last, found.membership, found.address), (None, Membership::default(), None));
}

#[test]
fn stored_group_without_any_list_in_the_metadata_is_reported_as_a_problem() {
    let (_, disk, path) = disk();
    create_directory(&disk, &path, 2, history(60), None);
    let vote = Vote { term: 1, node: raft_id(1), committed: true };
    let log = lovebird_storage::Log::open(
        disk.clone(),
        &path.join("log"),
        &options(lovebird_storage::log::IfMissing::Refuse),
    );
    log.unwrap().group(4).save_vote(vote, durable()).unwrap();
    let found = survey_of(&disk, &path);
    assert!(found.problems[0].contains("the metadata file is damaged or lost"), "{found:?}");
}

#[test]
fn directory_that_is_no_data_directory_is_refused() {
    let (_, disk, path) = disk();
    let refused = survey(&*disk, &path).unwrap_err();
    assert!(matches!(refused, RescueError::Unusable { .. }), "{refused}");
    assert!(refused.to_string().contains("name the directory of a survivor"), "{refused}");
}

fn directory_contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(directory_contents(&path));
        } else {
            found.insert(path.clone(), std::fs::read(&path).unwrap());
        }
    }
    found
}

#[test]
fn survey_changes_nothing_and_needs_no_lock() {
    let temp = tempfile::tempdir().unwrap();
    let (path, real): (_, Arc<dyn Disk>) = (temp.path().join("data"), Arc::new(RealDisk));
    create_directory(&real, &path, 2, history(60), Some(id(1, 55)));
    take_snapshot(&real, &path, &meta_at(&*log(&real, &path), 40, &members(&[1, 2, 3], &[])));
    let running = DataDirectory::open(real, &path, &expected(2), 1).unwrap();
    let before = directory_contents(&path);
    let found = survey(&ReadOnlyDisk, &path).unwrap();
    assert!(found.is_usable(), "{:?}", found.problems);
    assert_eq!(directory_contents(&path), before);
    drop(running);
}

#[test]
fn damaged_older_snapshot_is_no_problem() {
    let (memory, disk, path) = disk();
    create_directory(&disk, &path, 2, history(60), Some(id(1, 55)));
    for at in [30, 40] {
        take_snapshot(&disk, &path, &meta_at(&*log(&disk, &path), at, &members(&[1, 2, 3], &[])));
    }
    memory.flip_bit(1000, |path| path.to_string_lossy().contains("00030-")).unwrap();
    assert_eq!(survey_of(&disk, &path).problems, Vec::<String>::new());
}
