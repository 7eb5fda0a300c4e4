//! A join of damaged directories keeps each entry that has a good copy, and never invents a log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::format::entry::Entry;
use lovebird_core::format::identity::ClusterId;
use lovebird_storage::rescue::Join;
use lovebird_storage::{Disk, MemoryDisk};
use proptest::prelude::*;

use super::crashes::keep;
use super::support::*;

fn paths() -> [PathBuf; 3] {
    [1, 2, 3].map(|node| format!("/{node}").into())
}

fn directories(logs: [Vec<Entry>; 3]) -> (MemoryDisk, Arc<dyn Disk>) {
    let memory = MemoryDisk::new();
    let disk: Arc<dyn Disk> = Arc::new(memory.clone());
    for ((node, path), entries) in (1..).zip(paths()).zip(logs) {
        create_directory(&disk, &path, node, entries, None);
    }
    (memory, disk)
}

/// Flips a bit of a command, or wipes its whole sector.
fn damage(disk: &Arc<dyn Disk>, node: usize, raft_index: u64, wipes: bool) {
    let (log, time) = (paths()[node - 1].join("log"), (TIME + raft_index).to_le_bytes());
    let mut names = disk.list(&log).unwrap();
    names.sort();
    for file in names.iter().map(|name| disk.open(&log.join(name)).unwrap()) {
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(0, &mut bytes).unwrap();
        if let Some(at) = bytes.windows(8).position(|found| found == time) {
            let (at, new) = if wipes { (at / 512 * 512, vec![0; 512]) } else { (at, vec![!time[0]]) };
            return file.write_at(at as u64, &new).and_then(|()| file.sync_data()).unwrap();
        }
    }
    panic!("node {node} has no entry {raft_index}");
}

#[track_caller]
fn assert_holds(disk: &Arc<dyn Disk>, path: &Path, expected: &[Entry]) {
    let found = log(disk, path).read(0..expected.len() as u64, usize::MAX).unwrap();
    let essence =
        |entries: &[Entry]| entries.iter().map(|entry| (entry.id(), entry.body.clone())).collect::<Vec<_>>();
    assert_eq!(essence(&found), essence(expected));
}

fn assert_joins_to(disk: &Arc<dyn Disk>, expected: &[Entry]) {
    let join = Join::lock(&**disk, &paths()).unwrap();
    assert!(!join.groups()[&0].has_hole, "{join:?}");
    let path = join.directory().to_owned();
    join.rescue(disk.clone(), NEW).unwrap();
    assert_holds(disk, &path, expected);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    /// Each bit of `nodes` damages one copy, and one bit is always clear.
    #[test]
    #[ignore = "slow"]
    fn one_good_copy_of_each_entry_is_enough(places in prop::collection::btree_map(2..=30_u64, (1..7_usize, any::<bool>()), 1..20)) {
        let (_, disk) = directories([(); 3].map(|()| history(30)));
        for (raft_index, (nodes, wipes)) in places {
            (1..=3).filter(|node| nodes >> (node - 1) & 1 == 1).for_each(|node| damage(&disk, node, raft_index, wipes));
        }
        assert_joins_to(&disk, &history(30));
    }
}

#[test]
fn the_entries_of_a_deposed_leader_neither_win_nor_fill_a_hole() {
    let newer =
        [history(9), vec![barrier(2, 10)], (11..=15).map(|at| command(2, at, at - 10)).collect()].concat();
    let damaged = |third| {
        let (_, disk) = directories([history(20), newer.clone(), newer.clone()]);
        [(2, 5), (3, 5), (2, 12), (3, third)]
            .into_iter()
            .for_each(|(node, at)| damage(&disk, node, at, true));
        disk
    };
    assert_joins_to(&damaged(13), &newer);
    let group = Join::look(&*damaged(12), &paths()).unwrap().groups()[&0];
    assert!(group.has_hole && group.lost_from.is_some() && group.last_index == Some(9), "{group:?}");
}

#[test]
fn a_join_survives_a_loss_of_power_at_any_call() {
    let (damaged, disk) = directories([(); 3].map(|()| history(8)));
    // Only the directory that gets the result has entry 5.
    [(1, 3), (2, 5), (3, 5)].into_iter().for_each(|(node, at)| damage(&disk, node, at, true));
    for nth in 1.. {
        let memory = damaged.copy();
        memory.crash_at(nth, keep(nth % 5), || ());
        let mounted: Arc<dyn Disk> = Arc::new(memory.mount());
        let result = Join::lock(&*mounted, &paths()).and_then(|join| join.rescue(mounted, NEW));
        memory.crash();
        let disk: Arc<dyn Disk> = Arc::new(memory);
        let repeated = Join::look(&*disk, &paths());
        match identity(&disk, &paths()[0], 1).unwrap().cluster {
            NEW => {
                let error = repeated.unwrap_err().to_string();
                assert!(error.contains("/1 has been rescued already"), "{error}");
                assert_holds(&disk, &paths()[0], &history(8));
            }
            _ if result.is_ok() => panic!("a finished join is not durable"),
            _ => assert_joins_to(&disk, &history(8)),
        }
        if result.is_ok() {
            return assert!(nth > 20);
        }
    }
}

#[test]
fn a_join_that_is_repeated_on_its_result_keeps_the_term() {
    let (_, disk) = directories([(); 3].map(|()| history(8)));
    for cluster in [NEW, ClusterId(NEW.0 + 1)] {
        Join::lock(&*disk, &paths()[..1]).unwrap().rescue(disk.clone(), cluster).unwrap();
        let state = log(&disk, &paths()[0]).state();
        assert_eq!(state.vote.map(|vote| vote.term), state.last.map(|last| last.term));
    }
}

#[test]
fn the_only_identity_file_may_have_a_flipped_bit() {
    let (memory, disk) = directories([(); 3].map(|()| history(8)));
    let before = identity(&disk, &paths()[0], 1).unwrap();
    disk.open(Path::new("/1/identity")).unwrap().write_at(0, &[b'l' ^ 0x80]).unwrap();
    assert_eq!(*Join::look(&memory, &paths()[..1]).unwrap().identity(), before);
}

#[test]
fn the_only_copy_has_a_hole_if_its_file_was_cut() {
    let (_, disk) = directories([(); 3].map(|()| history(9)));
    let has_hole = |paths: &[PathBuf]| Join::look(&*disk, paths).unwrap().groups()[&0].has_hole;
    assert!(!has_hole(&paths()[..1]));
    let report = lovebird_storage::log::inspect::verify(&*disk, Path::new("/1/log")).unwrap();
    let last = report.segments.last().unwrap();
    disk.open(&last.path).unwrap().set_len(last.bytes_used - 512).unwrap();
    assert!(has_hole(&paths()[..1]));
    assert!(!has_hole(&paths()));
}
