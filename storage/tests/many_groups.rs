//! A node with many groups must not keep a file open for each group.
#![allow(clippy::unwrap_used, missing_docs)]

#[allow(unreachable_pub)]
#[path = "support/log.rs"]
mod support;

use std::sync::Arc;

use lovebird_core::ports::group_stores::GroupStores;
use lovebird_storage::log::{Log, Options};
use lovebird_storage::{GroupFiles, RealDisk, SnapshotOptions};
use rustix::process::{Resource, Rlimit, setrlimit};
use support::*;

const GROUPS: u32 = 100;

#[test]
fn groups_with_snapshots_need_no_file_descriptors() {
    setrlimit(Resource::Nofile, Rlimit { current: Some(64), maximum: Some(64) }).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        let log = Log::open(
            Arc::new(RealDisk),
            &dir.path().join("log"),
            &Options { segment_bytes: 1 << 20, ..options() },
        );
        let files = GroupFiles::new(
            log.unwrap(),
            Arc::new(RealDisk),
            &dir.path().join("snapshots"),
            SnapshotOptions::default(),
        );
        (1..=GROUPS).map(|group| files.open(group).unwrap()).collect::<Vec<_>>()
    };
    let stores = open();
    for ((log, snapshots), group) in stores.iter().zip(1..) {
        append_batches(&**log, 0, 0);
        for raft_index in 1..=3 {
            snapshots.create(&snapshot_meta(group, raft_index)).unwrap().finish().unwrap();
        }
    }
    drop(stores);
    let stores = open();
    assert!(stores.iter().all(|(_, snapshots)| snapshots.latest().unwrap().unwrap().meta().last == (1, 3)));
}
