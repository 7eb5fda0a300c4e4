//! The storage must work in a process that may open only few files.

use std::fs::File;
use std::process::Command;
use std::sync::Arc;

use lovebird_core::ports::group_stores::GroupStores;
use lovebird_storage::log::{Log, Options};
use lovebird_storage::{Disk, GroupFiles, RealDisk, SnapshotOptions};
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::support::*;

/// The limit holds for a whole process, so the calling test runs again in a process of its own. There, this function sets the limit and
/// returns `true`. In the first process, it returns `false` after the test has passed in the other one.
fn limit_files(files: u64) -> bool {
    const IS_ALONE: &str = "LOVEBIRD_TEST_IS_ALONE";
    if std::env::var_os(IS_ALONE).is_some() {
        setrlimit(Resource::Nofile, Rlimit { current: Some(files), maximum: Some(files) }).unwrap();
        return true;
    }
    // The test runner names each thread after its test.
    let thread = std::thread::current();
    let mut alone = Command::new(std::env::current_exe().unwrap());
    let output = alone.args(["--exact", thread.name().unwrap()]).env(IS_ALONE, "1").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
    false
}

#[test]
fn a_log_continues_if_the_process_may_open_no_more_files() {
    if !limit_files(256) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let log =
        Log::open(Arc::new(RealDisk), dir.path(), &Options { segment_bytes: 64 << 10, ..options() }).unwrap();
    let group = log.group(0);
    group.append(vec![barrier(1, 0)], ignore()).unwrap();
    let mut connections = Vec::new();
    while let Ok(file) = File::open("/dev/null") {
        connections.push(file);
    }
    assert!(connections.len() > 100);
    // Write enough entries to fill three segments.
    for raft_index in 1..=9 {
        group.append(vec![commands(1, raft_index, raft_index, 1, 20 << 10)], ignore()).unwrap();
    }
    RealDisk.create(&dir.path().join("snapshot")).unwrap();
}

#[test]
fn groups_with_snapshots_need_no_file_descriptors() {
    const GROUPS: u32 = 100;
    if !limit_files(64) {
        return;
    }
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
