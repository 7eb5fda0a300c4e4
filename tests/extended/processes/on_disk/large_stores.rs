//! Each node's store fills most of a file system of its own, and one node is away for a moment.

use std::fs;
use std::path::Path;
use std::process::Command;

use lovebird_storage::{Disk, RealDisk};
use lovebird_tests::harness::until;
use lovebird_tests::own_process;

use super::ledger::{self, Account, store_folders};

const DISK_BYTES: u64 = 128 << 20;
const FREE_BYTES: u64 = 12 << 20;

fn run(line: &[&str], folder: &Path) {
    assert!(Command::new(line[0]).args(&line[1..]).arg(folder).status().unwrap().success());
}

fn catches_up(store: &str) {
    let mut cluster = ledger::cluster(3, store);
    let disks = [1, 2, 3].map(|id| cluster.node(id).data.clone());
    for disk in &disks {
        fs::create_dir_all(disk).unwrap();
        run(&["mount", "-t", "tmpfs", "-o", &format!("size={DISK_BYTES}"), "tmpfs"], disk);
    }
    cluster.start_all();
    let account = Account::new("large");
    (0..600).for_each(|_| account.add(cluster.http(3), 60_000));
    until("node 3 has all entries", || account.count(cluster.http(3), "linearizable"));
    assert!(cluster.node(3).terminate().success());
    (0..100).for_each(|_| account.add(cluster.http(1), 8));
    for disk in &disks {
        let size = DISK_BYTES - RealDisk.free_bytes(disk).unwrap() + FREE_BYTES;
        run(&["mount", "--options-mode", "ignore", "-o", &format!("remount,size={size}")], disk);
    }
    cluster.node(1).wait_for_metric("trouble", "no_room_for_copies", 1.0);
    cluster.node(1).wait_for_readiness(200);

    let node = cluster.node(3);
    node.start();
    node.wait_for_line("deleted this replica's outdated or damaged store");
    until("node 3 catches up", || account.count(&node.http, "stale").filter(|count| *count == 700));
    assert_eq!(store_folders(node).len(), 1);
    cluster.kill_all();
    disks.iter().for_each(|disk| run(&["umount", "--lazy"], disk));
}

#[test]
#[ignore = "slow"]
fn a_node_catches_up_although_sqlite_fills_most_of_each_disk() {
    own_process::with_own_mounts(|| catches_up("sqlite"));
}

#[test]
#[ignore = "slow"]
fn a_node_catches_up_although_redb_fills_most_of_each_disk() {
    own_process::with_own_mounts(|| catches_up("redb"));
}
