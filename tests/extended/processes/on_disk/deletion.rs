//! A deleted name gives its disk space back.

use std::fs;

use lovebird_tests::harness::node::LONG;
use lovebird_tests::harness::{Cluster, Node, until};
use tokio::runtime::Runtime;

use super::ledger::{self, Account, list};
use crate::service::{Arithmetic, Command, Operator};

fn delete(node: &Node, name: &str) {
    Runtime::new()
        .unwrap()
        .block_on(async { lovebird::operate([&node.raft]).delete_groups(name).await })
        .unwrap();
}

/// A removed file takes space for as long as a process has it open.
fn holds_removed_files(node: &mut Node) -> bool {
    let open = list(format!("/proc/{}/fd", node.process().id()));
    open.iter().flat_map(fs::read_link).any(|file| file.starts_with(&node.data) && !file.exists())
}

#[test]
#[ignore = "slow"]
fn stores_and_snapshots_leave_all_disks_although_nodes_are_killed() {
    let mut cluster = ledger::cluster(3, "redb");
    cluster.nodes.iter_mut().for_each(|node| node.flags.extend(["--groups", "1"].map(str::to_owned)));
    cluster.start_all();
    let account = Account::new("a");
    (0..40).for_each(|_| account.add(cluster.http(1), 10_000));
    let folders = ["stores/group-2", "snapshots/group-2", "aside/files/1-stores-group-2-000001-0badf00d"];
    for node in &cluster.nodes {
        fs::create_dir_all(node.data.join(folders[2])).unwrap();
        until("the node has all folders", || {
            folders.iter().all(|one| node.data.join(one).exists()).then_some(())
        });
    }
    let gauge = r#"name="accounts""#;
    until("the group has metrics", || {
        cluster.nodes[0].metric("group_applied_index", gauge).filter(|index| *index > 0.0)
    });

    cluster.node(3).kill();
    delete(cluster.node(1), "accounts");
    cluster.node(2).kill();
    cluster.start_all();
    for node in &mut cluster.nodes {
        node.wait_for_readiness(200);
        until("the files are gone", || {
            (!folders.iter().any(|one| node.data.join(one).exists()) && !holds_removed_files(node))
                .then_some(())
        });
        let reply = node.http.post("/queries", r#""a""#).unwrap();
        assert!((400..500).contains(&reply.status) && reply.text("error").contains("deleted"), "{reply:?}");
    }
    cluster.node(1).wait_for_metric("group_applied_index", gauge, 0.0);
}

#[test]
#[ignore = "slow"]
fn the_log_of_a_quiet_node_shrinks_to_one_segment_and_its_spares() {
    let mut cluster = Cluster::start_shared(1, &["--groups", "8"]);
    let node = cluster.node(1);
    Runtime::new().unwrap().block_on(async {
        let groups =
            lovebird::shards::connect_groups::<Arithmetic>(&node.cluster, [&node.raft], "variables").await;
        let groups = groups.unwrap().with_timeout(LONG);
        for number in 0..600 {
            let command = Command { name: "x".repeat(512 << 10), operator: Operator::Add, operand: 1 };
            groups.group(number % 8).propose(command).await.unwrap().reply.unwrap();
        }
    });
    let log = node.data.join("log");
    let mebibytes = || list(&log).iter().flat_map(fs::metadata).map(|file| file.len()).sum::<u64>() >> 20;
    let before = mebibytes();
    assert!(before >= 300, "{before}");
    delete(node, "variables");
    until("the log has shrunk", || (mebibytes() <= 3 * 64 && !holds_removed_files(node)).then_some(()));
    println!("the log has shrunk from {before} MiB to {} MiB", mebibytes());
}
