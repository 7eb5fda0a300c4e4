//! A log must continue even if network connections use all file descriptors of the process.
#![allow(clippy::unwrap_used, missing_docs)]

#[allow(unreachable_pub)]
#[path = "support/log.rs"]
mod support;

use std::fs::File;
use std::sync::Arc;

use lovebird_storage::log::{Log, Options};
use lovebird_storage::{Disk, RealDisk};
use rustix::process::{Resource, Rlimit, setrlimit};
use support::*;

#[test]
fn a_log_continues_if_the_process_may_open_no_more_files() {
    let limit = Rlimit { current: Some(256), maximum: Some(256) };
    setrlimit(Resource::Nofile, limit).unwrap();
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
