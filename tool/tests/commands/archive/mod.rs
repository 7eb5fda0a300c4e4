//! Archives: `export --follow`, `import --until` and `backups`.

mod following;
mod rehearsal;
mod restoring;
mod s3;
mod s3_proxy;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use lovebird_backup::rfc3339;
use lovebird_tests::harness::process::Process;
use lovebird_tests::harness::wait::within;
use lovebird_tests::harness::{Cluster, WAIT_TIMEOUT};
use serde_json::Value;

use crate::support::{at, json, spawn};

/// The start of a command line for a fast archive whose events a test can read.
pub(crate) const FOLLOW: &str = "export --follow --every 100ms --json";

fn place(cluster: &Cluster) -> String {
    cluster.directory().join("archive").display().to_string()
}

fn follow(cluster: &Cluster, flags: &str) -> Process {
    let tool = spawn(cluster, &format!("{FOLLOW} --out {} {} {flags}", place(cluster), at(cluster, &[1])));
    catch_up(&tool);
    tool
}

fn events(tool: &Process, kinds: &[&str]) -> Vec<Value> {
    let output = tool.output();
    let lines = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let events = lines.map(|mut line| line["progress"].take());
    events.filter(|event| kinds.iter().any(|kind| event["event"] == *kind)).collect()
}

#[track_caller]
fn await_events(tool: &Process, kinds: &[&str], more: usize) {
    let wanted = events(tool, kinds).len() + more;
    let arrived = within(WAIT_TIMEOUT, || (events(tool, kinds).len() >= wanted).then_some(()));
    assert!(arrived.is_some(), "too few of {kinds:?}: {}", tool.output());
}

/// Waits until the archive has all commands so far. Returns a time after that, and before the next command.
#[track_caller]
pub(crate) fn catch_up(tool: &Process) -> String {
    // The first of these cuts may have begun earlier.
    await_events(tool, &["point", "unchanged"], 2);
    let time = rfc3339(SystemTime::now());
    std::thread::sleep(Duration::from_millis(2));
    time
}

/// The command that imports `source` for node 1.
fn import(cluster: &Cluster, source: &str) -> String {
    let node = &cluster.nodes[0];
    format!("import {source} --data {} --cluster test --id 1 --address {}", node.data.display(), node.raft)
}

fn destroy(cluster: &mut Cluster) {
    cluster.kill_all();
    let _ = fs::remove_dir_all(&cluster.node(1).data);
}

fn start_alone(cluster: &mut Cluster) {
    let node = cluster.node(1);
    node.peers.truncate(1);
    node.start();
    node.wait_for_readiness(200);
}

/// Replaces the cluster by a node from its archive.
fn restore(cluster: &mut Cluster, flags: &str) -> Value {
    destroy(cluster);
    let answer = json(&format!("{} {flags}", import(cluster, &place(cluster))));
    start_alone(cluster);
    answer
}

/// All objects below `path`, sorted.
pub(crate) fn objects(path: impl AsRef<Path>) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(&path) else { return vec![path.as_ref().to_owned()] };
    let mut found: Vec<_> = entries.flat_map(|entry| objects(entry.unwrap().path())).collect();
    found.retain(|file| !file.ends_with(".lock"));
    found.sort();
    found
}

pub(crate) fn stop(mut tool: Process) {
    tool.terminate();
    assert!(tool.wait().success(), "{}", tool.output());
}
