//! Tests of rescues, and of directories that cannot be rescued.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::error::StartError;
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::entry::EntryKind;
use lovebird_core::format::identity::{ClusterId, Identity, Membership};
use lovebird_core::ports::log_store::Vote;
use lovebird_storage::rescue::{RescueError, RescueReport, rescue, survey};
use lovebird_storage::{DataDirectory, Disk, MemoryDisk, RealDisk};

use super::support::*;

fn disk() -> (MemoryDisk, Arc<dyn Disk>, PathBuf) {
    let memory = MemoryDisk::new();
    (memory.clone(), Arc::new(memory), PathBuf::from("/data"))
}

/// Checks that the directory of node 2 is the correct result of a rescue.
fn assert_rescued(disk: &Arc<dyn Disk>, path: &Path, rescued: &RescueReport) {
    let found = identity(disk, path, 2).unwrap();
    assert_eq!(found, rescued.identity);
    let initial_members = initial_members();
    assert_eq!(
        found,
        Identity {
            cluster: found.cluster,
            cluster_name: NAME.to_owned(),
            initial_members,
            id: raft_id(2),
            model: found.model,
            starts: found.starts,
        }
    );
    assert_ne!(found.starts, 1, "the next leadership must use a number that is new for the directory");
    let entry = last_entry(disk, path);
    assert_eq!((entry.id(), entry.header.kind), (rescued.entry, EntryKind::Membership));
    assert_eq!(Bincode::decode::<Membership>(&entry.body).unwrap(), single_member(2));
    assert_eq!(
        entry,
        membership(rescued.entry.term, rescued.entry.raft_index, &single_member(2)),
        "the entry must be like those of openraft"
    );
    let vote = Vote { term: rescued.entry.term, node: raft_id(2), committed: false };
    assert_eq!(log_state(disk, path).vote, Some(vote));
}

#[test]
fn survivor_continues_alone_as_a_new_cluster() {
    let temp = tempfile::tempdir().unwrap();
    let (disk, path): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), temp.path().join("data"));
    create_directory(&disk, &path, 2, history(60), Some(id(1, 55)));
    let rescued = rescue(disk.clone(), &path, NEW).unwrap();
    assert_eq!(rescued.identity.cluster, NEW);
    assert_eq!((rescued.old_cluster, rescued.entry, rescued.last_index), (old(), id(2, 61), 59));
    assert_eq!(rescued.membership, single_member(2));
    assert_rescued(&disk, &path, &rescued);
    let entries = log(&disk, &path).read(0..61, usize::MAX).unwrap();
    assert_eq!(entries.len(), 61);
    let found = survey(&*disk, &path).unwrap();
    assert!(found.is_usable(), "{:?}", found.problems);
    assert_eq!((found.membership, found.membership_at), (single_member(2), Some(id(2, 61))));
}

#[test]
fn new_term_is_higher_than_that_of_any_vote_and_any_entry() {
    let (_, disk, path) = disk();
    create_directory(&disk, &path, 2, [history(10), vec![barrier(7, 11)]].concat(), None);
    assert_eq!(rescue(disk.clone(), &path, NEW).unwrap().entry, id(8, 12));
    let path = PathBuf::from("/voted");
    create_directory(&disk, &path, 2, history(10), None);
    let vote = Vote { term: 9, node: raft_id(3), committed: false };
    log(&disk, &path).save_vote(vote, durable()).unwrap();
    let rescued = rescue(disk.clone(), &path, NEW).unwrap();
    assert_eq!(rescued.entry, id(10, 11));
    assert_rescued(&disk, &path, &rescued);
}

#[test]
fn learner_is_rescued_too() {
    let (_, disk, path) = disk();
    create_directory(
        &disk,
        &path,
        2,
        [history(10), vec![membership(1, 11, &members(&[1, 3], &[2]))]].concat(),
        None,
    );
    let rescued = rescue(disk.clone(), &path, NEW).unwrap();
    assert_rescued(&disk, &path, &rescued);
}

#[test]
fn removed_node_is_rescued_with_its_last_address() {
    let (_, disk, path) = disk();
    create_directory(
        &disk,
        &path,
        2,
        [history(10), vec![membership(1, 11, &members(&[1, 3], &[]))]].concat(),
        None,
    );
    let rescued = rescue(disk.clone(), &path, NEW).unwrap();
    assert_rescued(&disk, &path, &rescued);
}

#[test]
fn rescue_continues_from_a_snapshot_that_is_newer_than_the_log() {
    let (memory, disk, path) = disk();
    let whole = PathBuf::from("/whole");
    create_directory(&disk, &whole, 1, history(60), None);
    let meta = meta_at(&*log(&disk, &whole), 50, &members(&[1, 2, 3], &[]));
    create_directory(&disk, &path, 2, history(40), None);
    take_snapshot(&disk, &path, &meta);
    // The node has ended before the snapshot's name was durable.
    let snapshots = path.join("snapshots/group-0");
    let (named, partial) =
        (snapshots.join(&disk.list(&snapshots).unwrap()[0]), snapshots.join("new.partial"));
    disk.rename(&named, &partial).unwrap();
    disk.sync_dir(&snapshots).unwrap();
    disk.rename(&partial, &named).unwrap();
    let rescued = rescue(disk.clone(), &path, NEW).unwrap();
    assert_eq!((rescued.entry, rescued.last_index), (id(2, 51), 49));
    memory.crash();
    assert_rescued(&disk, &path, &rescued);
    let log = log(&disk, &path);
    assert_eq!((log.state().purged, log.numbering_at(51)), (Some(id(1, 50)), Some(meta.numbering)));
}

#[test]
fn log_that_contradicts_the_snapshot_is_truncated() {
    let (_, disk, path) = disk();
    create_with_conflicting_snapshot(&disk, &path);
    let rescued = rescue(disk.clone(), &path, NEW).unwrap();
    assert_eq!((rescued.entry, rescued.last_index), (id(3, 11), 8));
    assert_rescued(&disk, &path, &rescued);
}

#[test]
fn repeated_rescue_with_the_same_id_changes_nothing() {
    let (_, disk, path) = disk();
    create_directory(&disk, &path, 2, history(60), None);
    let first = rescue(disk.clone(), &path, NEW).unwrap();
    let again = rescue(disk.clone(), &path, NEW).unwrap();
    assert_eq!(again, RescueReport { old_cluster: NEW, ..first.clone() });
    assert_rescued(&disk, &path, &first);
}

#[test]
fn cluster_may_be_rescued_more_than_once() {
    let (_, disk, path) = disk();
    create_directory(&disk, &path, 2, history(60), None);
    rescue(disk.clone(), &path, NEW).unwrap();
    log(&disk, &path).append(vec![membership(3, 62, &members(&[2, 4], &[]))], durable()).unwrap();
    let error = rescue(disk.clone(), &path, NEW).unwrap_err().to_string();
    assert!(error.contains("choose a new one"), "{error}");
    let rescued = rescue(disk.clone(), &path, ClusterId(8)).unwrap();
    assert_eq!((rescued.old_cluster, rescued.entry), (NEW, id(4, 63)));
    assert_rescued(&disk, &path, &rescued);
}

#[test]
fn old_cluster_id_is_refused() {
    let (_, disk, path) = disk();
    create_directory(&disk, &path, 2, history(60), None);
    assert!(matches!(rescue(disk.clone(), &path, old()), Err(RescueError::Config(_))));
    rescue(disk.clone(), &path, NEW).unwrap();
    // The old id must be refused, because the other nodes of the old cluster still have it.
    assert!(matches!(rescue(disk.clone(), &path, old()), Err(RescueError::Config(_))));
}

#[test]
fn running_node_is_not_rescued() {
    let temp = tempfile::tempdir().unwrap();
    let (disk, path): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), temp.path().join("data"));
    create_directory(&disk, &path, 2, history(60), None);
    let running = DataDirectory::open(disk.clone(), &path, &expected(2), 1).unwrap();
    let refused = rescue(disk.clone(), &path, NEW).unwrap_err();
    assert!(matches!(&refused, RescueError::Directory(StartError::Locked { .. })), "{refused}");
    drop(running);
    assert_eq!(identity(&disk, &path, 2).unwrap().cluster, old());
    assert_eq!(log_state(&disk, &path).last, Some(id(1, 60)));
    rescue(disk, &path, NEW).unwrap();
}

/// Tries to rescue a broken directory. The rescue must fail and must not change the directory. Returns the error.
fn refused(disk: &Arc<dyn Disk>, path: &Path) -> String {
    let before = survey(&**disk, path).unwrap();
    let refused = rescue(disk.clone(), path, NEW).unwrap_err();
    assert!(matches!(refused, RescueError::Unusable { .. }), "{refused}");
    assert_eq!(survey(&**disk, path).unwrap(), before);
    refused.to_string()
}

#[test]
fn damaged_log_is_refused() {
    let (memory, disk, path) = disk();
    create_directory(&disk, &path, 2, history(60), None);
    memory.flip_bit(7, |path| path.ends_with("log/0000000000000001.segment")).unwrap();
    let error = refused(&disk, &path);
    assert!(error.contains("cannot be rescued") && error.contains("is damaged at byte"), "{error}");
}

#[test]
fn damaged_snapshot_is_refused() {
    let (memory, disk, path) = disk();
    create_directory(&disk, &path, 2, history(60), None);
    take_snapshot(&disk, &path, &meta_at(&*log(&disk, &path), 40, &members(&[1, 2, 3], &[])));
    memory.flip_bit(1000, |path| path.to_string_lossy().ends_with(".snapshot")).unwrap();
    let error = refused(&disk, &path);
    assert!(error.contains("snapshot"), "{error}");
}

#[test]
fn empty_log_and_unknown_node_are_refused() {
    let (_, disk, path) = disk();
    create_directory(&disk, &path, 2, Vec::new(), None);
    let error = refused(&disk, &path);
    assert!(error.contains("the log is empty"), "{error}");
    let path = PathBuf::from("/stranger");
    create_directory(&disk, &path, 9, history(10), None);
    let error = refused(&disk, &path);
    assert!(error.contains("belongs to 9#99, but no membership in its log has the address"), "{error}");
}

#[test]
fn directory_that_is_no_data_directory_is_not_locked() {
    let (_, disk, path) = disk();
    disk.create_dir(&path).unwrap();
    assert!(matches!(rescue(disk.clone(), &path, NEW), Err(RescueError::Unusable { .. })));
    assert_eq!(disk.list(&path).unwrap(), [""; 0]);
}

#[test]
fn rescue_reports_a_full_disk_and_can_be_finished_once_there_is_space() {
    let (memory, disk, path) = disk();
    create_directory(&disk, &path, 2, history(60), None);
    memory.set_space(lovebird_storage::disk::Space::Full);
    let error = rescue(disk.clone(), &path, NEW).unwrap_err();
    assert!(matches!(error, RescueError::Disk(_)), "{error}");
    assert!(error.to_string().contains("run the same again"), "{error}");
    memory.set_space(lovebird_storage::disk::Space::Free);
    let rescued = rescue(disk.clone(), &path, NEW).unwrap();
    assert_rescued(&disk, &path, &rescued);
}
