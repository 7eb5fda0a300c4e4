//! A follower has room for the compressed image of a store, but not for the store.

use std::fs;
use std::process::Command;

use lovebird_tests::harness::until;
use lovebird_tests::own_process;

use super::ledger::{self, Account};

const ENTRIES: u32 = 300;

fn waits_for_room(store: &str) {
    let mut cluster = ledger::cluster(3, store);
    let (data, account) = (cluster.node(3).data.clone(), Account::new("zeros"));
    let run = |line: &[&str]| {
        assert!(Command::new(line[0]).args(&line[1..]).arg(&data).status().unwrap().success());
    };
    fs::create_dir_all(&data).unwrap();
    run(&["mount", "-t", "tmpfs", "-o", "size=12m", "tmpfs"]);
    cluster.start_all();
    account.add(cluster.http(3), 8);
    assert!(cluster.node(3).terminate().success());
    (1..ENTRIES).for_each(|_| account.add(cluster.http(1), 60_000));

    let node = cluster.node(3);
    node.start();
    until("the follower refuses the image", || {
        assert!(node.process().ended().is_none(), "{}", node.output());
        node.output().contains("the disk has no room").then_some(())
    });
    run(&["mount", "--options-mode", "ignore", "-o", "remount,size=256m"]);
    until("the follower catches up", || account.count(&node.http, "stale").filter(|count| *count == ENTRIES));
    assert!(node.terminate().success());
    run(&["umount"]);
}

#[test]
#[ignore = "slow"]
fn a_follower_refuses_an_image_until_its_store_fits() {
    own_process::with_own_mounts(|| ["redb", "sqlite"].into_iter().for_each(waits_for_room));
}
