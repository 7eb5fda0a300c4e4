//! An inspection must find the right snapshots, even while a node replaces them. For damaged snapshots, see the tests of the tool
//! (`tests/tool`).

use std::io::{ErrorKind, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};

use lovebird_core::ports::snapshot_store::{SnapshotMeta, SnapshotStore};
use lovebird_storage::snapshot::inspect::{Depth, State, inspect_directory, inspect_file};
use lovebird_storage::{Disk, MemoryDisk, SnapshotDirectory, SnapshotOptions};

use super::support::meta;
use crate::hooked_disk::{HookPoint, HookedDisk};

const DIR: &str = "/snapshots";

fn store(disk: &MemoryDisk, group: u32) -> Arc<dyn SnapshotStore> {
    SnapshotDirectory::open(Arc::new(disk.clone()), Path::new(DIR), group, SnapshotOptions::default())
        .unwrap()
}

fn take(store: &dyn SnapshotStore, group: u32, raft_index: u64) {
    let meta = SnapshotMeta { group, ..meta(raft_index) };
    let mut writer = store.create(&meta).unwrap();
    writer.write_all(&[7; 10_000]).unwrap();
    writer.finish().unwrap();
}

/// Returns the group and the last entry of each snapshot. Fails if a snapshot is not finished.
fn finished(disk: &dyn Disk) -> Vec<(u32, u64)> {
    let views = inspect_directory(disk, Path::new(DIR), Depth::Everything).unwrap();
    let ids = views.iter().map(|view| match &view.state {
        State::Finished { id, .. } => (view.group, id.last.raft_index),
        other => panic!("{}: {other:?}", view.path.display()),
    });
    ids.collect()
}

#[test]
fn groups_come_in_order_and_the_oldest_first() {
    let disk = MemoryDisk::new();
    for group in [10, 9, 0] {
        let store = store(&disk, group);
        take(&*store, group, 12);
        take(&*store, group, 4);
    }
    disk.create_dir(&Path::new(DIR).join("notes")).unwrap();
    assert_eq!(finished(&disk), [(0, 4), (0, 12), (9, 4), (9, 12), (10, 4), (10, 12)]);
}

#[test]
fn snapshots_replaced_during_an_inspection_are_not_reported_as_damage() {
    let inspect_during = |turn: usize| {
        let disk = MemoryDisk::new();
        let store = store(&disk, 0);
        (1..=2).for_each(|raft_index| take(&*store, 0, raft_index));
        let moments = Arc::new(Mutex::new(0));
        let counted = moments.clone();
        let hook = move |_: HookPoint| {
            *counted.lock().unwrap() += 1;
            if *counted.lock().unwrap() == turn {
                (3..=4).for_each(|raft_index| take(&*store, 0, raft_index));
            }
        };
        let found = finished(&HookedDisk { disk, hook: Arc::new(Mutex::new(hook)) });
        assert!(found == [(0, 1), (0, 2)] || found == [(0, 3), (0, 4)], "at moment {turn}: {found:?}");
        *moments.lock().unwrap()
    };
    let moments = inspect_during(0);
    assert!(moments > 6, "{moments} moments");
    (1..=moments).for_each(|turn| {
        inspect_during(turn);
    });
}

#[test]
fn exported_file_can_be_inspected() {
    let disk = MemoryDisk::new();
    let store = store(&disk, 4);
    take(&*store, 4, 12);
    let snapshot = store.latest().unwrap().unwrap();
    let mut bytes = snapshot.read_raw(0, usize::MAX).unwrap().to_vec();
    let path = Path::new("/exported");
    disk.create(path).unwrap().write_at(0, &bytes).unwrap();
    for depth in [Depth::Ends, Depth::Everything] {
        let view = inspect_file(&disk, path, depth).unwrap();
        assert_eq!((view.path.as_path(), view.bytes, view.content_bytes), (path, bytes.len() as u64, 10_000));
        assert_eq!((&view.meta, view.id), (snapshot.meta(), snapshot.id()));
    }

    // An inspection finds damage in a chunk only if it reads the whole file.
    let at = bytes.len() - 40;
    bytes[at] ^= 1;
    disk.open(path).unwrap().write_at(0, &bytes).unwrap();
    inspect_file(&disk, path, Depth::Ends).unwrap();
    let error = inspect_file(&disk, path, Depth::Everything).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidData);
    assert!(error.to_string().contains("the snapshot /exported: its chunk at byte"), "{error}");
    assert_eq!(inspect_file(&disk, Path::new("/none"), Depth::Ends).unwrap_err().kind(), ErrorKind::NotFound);
}
