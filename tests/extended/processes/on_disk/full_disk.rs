//! The stores get a small file system of their own. So the store meets the full disk, while the log has room.

use std::fs;
use std::process::Command;

use lovebird_tests::harness::{Cluster, until};
use lovebird_tests::own_process;

use super::ledger::{Account, store_folders};

const ENTRY_BYTES: u16 = 30_000;

fn stops_and_continues(store: &str) {
    // A lone node cannot hide a broken store by copying another.
    // In any other mode, it would skip the commands that do not fit.
    let flags = ["--store", store, "--snapshot-records=30", "--keep-records=5", "--failed-records=stop"];
    let mut cluster = Cluster::of("ledger", 1, &flags);
    let (node, account) = (cluster.node(1), Account::new("a"));
    let stores = node.data.join("stores");
    let run = |line: &[&str]| {
        assert!(Command::new(line[0]).args(&line[1..]).arg(&stores).status().unwrap().success())
    };
    node.start();
    account.add(&node.http, ENTRY_BYTES);
    assert!(node.terminate().success());
    let (folders, aside) = (store_folders(node), node.data.with_extension("aside"));
    fs::rename(&stores, &aside).unwrap();
    fs::create_dir(&stores).unwrap();
    run(&["mount", "-t", "tmpfs", "-o", "size=3m", "tmpfs"]);
    run(&["cp", "-rT", aside.to_str().unwrap()]);
    node.start();

    // The second start finds the disk still full.
    for is_last in [false, true] {
        until("the node stops", || {
            while account.try_add(&node.http, ENTRY_BYTES).is_some() {
                assert!(account.acknowledged() < 5000, "the node ignores its full disk");
            }
            node.process().ended()
        });
        assert_eq!(node.wait().code(), Some(1));
        let output = node.output();
        let last = output.lines().last().unwrap();
        assert!(last.contains("the store") && (last.contains("full") || last.contains("No space")), "{last}");
        assert!(!output.contains("panicked") && !output.contains("damaged"));
        if is_last {
            run(&["mount", "--options-mode", "ignore", "-o", "remount,size=256m"]);
        }
        node.start();
    }

    (0..40).for_each(|_| account.add(&node.http, ENTRY_BYTES));
    assert_eq!(
        until("the node answers", || account.count(&node.http, "linearizable")),
        account.acknowledged()
    );
    assert_eq!(store_folders(node), folders, "the node has replaced its store");
    assert!(node.terminate().success());
    run(&["umount"]);
}

#[test]
#[ignore = "slow"]
fn a_full_disk_stops_a_node_with_redb_until_there_is_room() {
    own_process::with_own_mounts(|| stops_and_continues("redb"));
}

#[test]
#[ignore = "slow"]
fn a_full_disk_stops_a_node_with_sqlite_until_there_is_room() {
    own_process::with_own_mounts(|| stops_and_continues("sqlite"));
}
