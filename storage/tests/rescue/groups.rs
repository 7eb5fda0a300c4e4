//! Surveys, rescues and imports of nodes that hold many groups.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::format::era;
use lovebird_core::format::identity::{ClusterId, GroupId, Membership, RaftId};
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::metadata_store::{Metadata, MetadataStore};
use lovebird_core::ports::snapshot_store::SnapshotMeta;
use lovebird_storage::disk::Call;
use lovebird_storage::log::IfMissing;
use lovebird_storage::rescue::{Standing, Survey, compare, import, import_groups, rescue, survey};
use lovebird_storage::{Disk, Log, MemoryDisk, MetadataFile};

use super::crashes::keep;
use super::imports::{exported, import_options};
use super::support::*;

const PATH: &str = "/data";

fn new_disk() -> (MemoryDisk, Arc<dyn Disk>) {
    let memory = MemoryDisk::new();
    (memory.clone(), Arc::new(memory))
}

fn replica(node: u64, group: GroupId) -> RaftId {
    RaftId::new(node, raft_id(node).incarnation ^ (u64::from(group - 1) << 32))
}

fn group_of(replicas: impl Iterator<Item = RaftId>) -> Membership {
    let members: BTreeMap<_, _> = replicas.map(|id| (id, String::new())).collect();
    Membership { voters: vec![members.keys().copied().collect()], members, ..Membership::default() }
}

/// Creates the directory of a node. `stored` has the raft index of the last entry of each group. A group with 0 has only a vote. The
/// metadata lists the groups in `listed`.
fn create(disk: &Arc<dyn Disk>, path: &str, node: u64, stored: &[(GroupId, u64)], listed: &[GroupId]) {
    let path = Path::new(path);
    create_directory(disk, path, node, history(5), Some(id(1, 5)));
    let log = Log::open(disk.clone(), &path.join("log"), &options(IfMissing::Refuse)).unwrap();
    for &(group, last) in stored {
        let log = log.group(group);
        log.save_vote(Vote { term: 1, node: replica(1, group), committed: true }, durable()).unwrap();
        if last > 0 {
            let mut entries = history(last);
            entries[0] = membership(1, 0, &group_of((1..=3).map(|node| replica(node, group))));
            log.append(entries, durable()).unwrap();
        }
    }
    let replicas = listed.iter().map(|group| (*group, replica(node, *group).incarnation)).collect();
    let metadata = Metadata { replicas, directory_index: 3, cluster_key: 8, ..Metadata::default() };
    MetadataFile::new(disk.clone(), path).save(&metadata).unwrap();
}

/// Group 3 has a snapshot that is more recent than its log. Group 4 has only a vote, group 5 has nothing, and group 6 is a leftover.
fn create_mixed(disk: &Arc<dyn Disk>) {
    create(disk, PATH, 2, &[(1, 4), (2, 7), (3, 2), (4, 0), (6, 9)], &[2, 3, 4, 5]);
    create_directory(disk, Path::new("/whole"), 1, history(10), None);
    let meta = meta_at(&*log(disk, Path::new("/whole")), 10, &group_of((1..=3).map(|node| replica(node, 3))));
    take_snapshot(disk, Path::new(PATH), &SnapshotMeta { group: 3, ..meta });
}

fn surveyed(disk: &Arc<dyn Disk>, path: &str) -> Survey {
    survey(&**disk, Path::new(path)).unwrap()
}

fn assert_rescued(disk: &Arc<dyn Disk>) {
    let found = surveyed(disk, PATH);
    assert_eq!((found.problems, found.membership), (vec![], single_member(2)));
    let ends: Vec<_> = found.groups.iter().map(|(group, found)| (*group, found.last.unwrap())).collect();
    assert_eq!(
        ends.iter().map(|(group, last)| (*group, last.raft_index)).collect::<Vec<_>>(),
        [(1, 5), (2, 8), (3, 11)]
    );
    let log = Log::open(disk.clone(), Path::new("/data/log"), &options(IfMissing::Refuse)).unwrap();
    for (group, last) in ends {
        let (found, id) = (&found.groups[&group], replica(2, group));
        assert_eq!((&found.membership, found.membership_at), (&group_of([id].into_iter()), Some(last)));
        assert_eq!(found.vote, Some(Vote { term: last.term, node: id, committed: false }));
        assert_eq!(log.group(group).read(last.raft_index..u64::MAX, 1).unwrap()[0].header.group, group);
    }
    assert_eq!(log.group(6).state().last, Some(id(1, 9)), "a leftover is not touched");
    let replicas = [2, 3].map(|group| (group, replica(2, group).incarnation)).into();
    assert_eq!(found.metadata, Some(Metadata { replicas, directory_index: 3, ..Metadata::default() }));
}

#[test]
#[ignore = "slow"]
fn rescue_of_all_groups_survives_a_loss_of_power_at_any_call() {
    for seed in 0..6 {
        for nth in 1.. {
            let (memory, disk) = new_disk();
            create_mixed(&disk);
            memory.crash_at(nth, keep(seed), || ());
            let is_finished = rescue(Arc::new(memory.mount()), Path::new(PATH), NEW).is_ok();
            memory.crash();
            if identity(&disk, Path::new(PATH), 2).is_ok_and(|identity| identity.cluster == NEW) {
                assert_rescued(&disk);
            }
            let report = rescue(Arc::new(memory.mount()), Path::new(PATH), NEW).unwrap();
            assert_eq!(report.groups, BTreeMap::from([(1, 3), (2, 6), (3, 9)]));
            memory.crash();
            assert_rescued(&disk);
            if is_finished {
                break;
            }
        }
    }
}

#[test]
fn rescue_of_many_groups_needs_few_syncs() {
    let (memory, disk) = new_disk();
    let stored: Vec<_> = (1..200).map(|group| (group, 2)).collect();
    create(&disk, PATH, 2, &stored, &(2..200).collect::<Vec<_>>());
    memory.start_recording();
    assert_eq!(rescue(disk, Path::new(PATH), NEW).unwrap().groups.len(), 199);
    let syncs = memory.take_calls().iter().filter(|call| matches!(call, Call::Sync { .. })).count();
    assert!((1..12).contains(&syncs), "{syncs} syncs");
}

#[test]
fn groups_are_not_rescued_without_their_directory_or_their_list() {
    let (_, disk) = new_disk();
    create(&disk, PATH, 2, &[(1, 0), (2, 7)], &[2]);
    let error = rescue(disk.clone(), Path::new(PATH), NEW).unwrap_err().to_string();
    assert!(error.contains("has no copy of the directory of groups"), "{error}");

    create(&disk, "/other", 2, &[(1, 4), (2, 7)], &[2]);
    disk.open(Path::new("/other/metadata")).unwrap().write_at(3, b"?").unwrap();
    let error = rescue(disk, Path::new("/other"), NEW).unwrap_err().to_string();
    assert!(error.contains("unknown which of the stored groups"), "{error}");
}

#[test]
fn a_survivor_with_the_data_beats_an_empty_one_whose_first_log_is_newer() {
    let (_, disk) = new_disk();
    create(&disk, "/empty", 1, &[(1, 6)], &[]);
    create(&disk, "/full", 2, &[(1, 4), (2, 7)], &[2]);
    let mut empty = surveyed(&disk, "/empty");
    (empty.last, empty.membership) = (Some(id(2, 8)), group_of((1..=5).map(raft_id)));
    let comparison = compare(&[empty, surveyed(&disk, "/full")]).unwrap();
    assert_eq!((comparison.chosen, comparison.is_majority), (1, false));
}

#[test]
fn comparison_says_where_each_survivor_is_behind() {
    let (_, disk) = new_disk();
    create(&disk, "/a", 1, &[(1, 4), (2, 9), (3, 5)], &[2, 3]);
    create(&disk, "/b", 2, &[(1, 4), (2, 7), (4, 5), (5, 5)], &[2, 4, 5]);
    let comparison = compare(&[surveyed(&disk, "/a"), surveyed(&disk, "/b")]).unwrap();
    assert_eq!(comparison.chosen, 1, "this survivor holds more groups");
    let standings = |at| comparison.groups.values().map(|group| group.standing(at)).collect::<Vec<_>>();
    use Standing::{Behind, Missing, Newest};
    assert_eq!(standings(0), [Newest, Newest, Newest, Missing, Missing]);
    assert_eq!(standings(1), [Newest, Behind, Missing, Newest, Newest]);
    let text = comparison.to_string();
    for part in ["may be lost: 3, 4, 5.", "another survivor has: 2.", "loses them completely: 3"] {
        assert!(text.contains(part), "{text}");
    }
}

/// Exports snapshots of the groups 0, 1, 2 and 7. The last file is a snapshot of group 2 of another cluster.
fn backup(disk: &Arc<dyn Disk>) -> [PathBuf; 5] {
    let (_, meta) = exported(disk);
    [(0, old()), (1, old()), (2, old()), (7, old()), (2, ClusterId(5))].map(|(group, cluster)| {
        let root = PathBuf::from(format!("/backup-{cluster}"));
        take_snapshot(
            disk,
            &root,
            &SnapshotMeta { group, cluster, last: (1, 40 + u64::from(group)), ..meta.clone() },
        );
        let dir = root.join(format!("snapshots/group-{group}"));
        dir.join(&disk.list(&dir).unwrap()[0])
    })
}

#[test]
fn import_of_many_groups_survives_a_loss_of_power_at_any_call() {
    let node = RaftId::new(9, 0x99);
    for nth in 1.. {
        let (memory, disk) = new_disk();
        let [first, directory, two, seven, _] = &backup(&disk);
        let run = |files: &[&PathBuf]| {
            import_groups(&*disk, files, Arc::new(memory.mount()), Path::new(PATH), &import_options())
        };
        memory.crash_at(nth, keep(nth), || ());
        let is_finished = run(&[seven, first, two, directory]).is_ok();
        memory.crash();
        if survey(&*disk, Path::new(PATH)).is_err() {
            run(&[first]).unwrap();
            memory.crash();
            let found = surveyed(&disk, PATH);
            assert_eq!(
                (found.groups.len(), found.metadata),
                (0, Some(Metadata::default())),
                "nothing is left of the first attempt"
            );
            continue;
        }
        let found = surveyed(&disk, PATH);
        assert_eq!((found.problems, found.address), (vec![], Some(address(9))));
        assert_eq!(found.groups.keys().copied().collect::<BTreeSet<_>>(), [1, 2, 7].into());
        for (group, found) in found.groups {
            assert_eq!((found.replica, found.membership), (node, group_of([node].into_iter())));
            assert_eq!(found.last, Some(id(1, 40 + u64::from(group))));
            let term = found.vote.unwrap().term;
            assert!(era::of(term) > 0 && !era::began_at_cut(term), "{term}");
        }
        assert_eq!(
            found.metadata,
            Some(Metadata { replicas: [(2, 0x99), (7, 0x99)].into(), ..Metadata::default() })
        );
        if is_finished {
            break;
        }
    }
}

#[test]
fn files_that_do_not_fit_together_are_not_imported() {
    let (_, disk) = new_disk();
    let [first, directory, two, seven, foreign] = &backup(&disk);
    let cases: [(&[&PathBuf], &str); 5] = [
        (&[], "there is no snapshot"),
        (&[first, two], "needs a snapshot of group 1"),
        (&[directory, two], "needs a snapshot of group 0"),
        (&[first, directory, two, two], "both snapshots of group 2"),
        (&[first, directory, seven, foreign], "import the files of one backup"),
    ];
    for (files, expected) in cases {
        let error =
            import_groups(&*disk, files, disk.clone(), Path::new(PATH), &import_options()).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    let error = import(&*disk, directory, disk.clone(), Path::new(PATH), &import_options()).unwrap_err();
    assert!(error.to_string().contains("import all files of the backup together"), "{error}");
    assert!(!disk.exists(Path::new(PATH)).unwrap());
}
