//! Slow disks, narrow links and few files, with the default timeouts. The tests print their figures.

use std::process::Command;
use std::time::Instant;

use lovebird_tests::harness::shim::Shim;
use lovebird_tests::harness::{Cluster, Layout, until};
use lovebird_tests::own_process::in_own_network;

#[test]
#[ignore = "slow"]
fn a_cluster_with_slow_syncs_forms_and_fails_over() {
    let mut cluster = Cluster::stopped_shared(3, &[]);
    Shim::load(&mut cluster).set("sync_ms", 400);
    cluster.start_all();
    cluster.propose_with_retries(1, "x*=0");
    let (leader, begun) = (cluster.leader(), Instant::now());
    cluster.node(leader).kill();
    let successor = cluster.leader();
    println!("a new leader after {:.1?}", begun.elapsed());
    assert_eq!(cluster.propose(successor, "x+=1").1, 1);
    cluster.node(successor).wait_for_line("the disk is slow");
}

fn shell(line: &str) {
    assert!(Command::new("sh").args(["-ec", line]).status().unwrap().success(), "{line}");
}

#[test]
#[ignore = "slow"]
fn a_follower_gets_the_log_over_a_narrow_link() {
    catch_up_over_a_narrow_link(&[]);
}

#[test]
#[ignore = "slow"]
fn a_follower_gets_a_snapshot_over_a_narrow_link_at_the_first_attempt() {
    catch_up_over_a_narrow_link(&["--snapshot-records", "150", "--keep-records", "0"]);
}

/// A command of 4,000 bytes that a snapshot cannot compress.
fn long_command(seed: u32) -> String {
    let letter =
        |at: u32| char::from(b'a' + lovebird::shards::group_of(&(seed << 16 | at).to_le_bytes(), 26) as u8);
    (0..4000).map(letter).collect::<String>() + "+=1"
}

fn catch_up_over_a_narrow_link(flags: &[&str]) {
    in_own_network(|| {
        shell("ip link set lo up mtu 1500 gso_max_size 1500");
        let mut cluster = Cluster::start_shared(3, flags);
        let leader = cluster.leader();
        let follower = cluster.others(leader)[0];
        cluster.node(follower).kill();
        let last = (0..160).map(|seed| cluster.propose(leader, &long_command(seed)).0).max().unwrap();
        let port = cluster.node(follower).raft.rsplit(':').next().unwrap().to_owned();
        shell(&format!(
            "tc qdisc add dev lo root handle 1: htb
             tc class add dev lo parent 1: classid 1:1 htb rate 256kbit
             tc qdisc add dev lo parent 1:1 bfifo limit 30000
             tc filter add dev lo parent 1: protocol ip u32 match ip dport {port} 0xffff flowid 1:1"
        ));
        let (node, begun) = (cluster.node(follower), Instant::now());
        node.start();
        until("the follower has caught up", || node.status().filter(|status| status.applied >= last));
        assert!(!node.output().contains("could not receive a snapshot"), "{}", node.output());
        println!("the bytes need 20 s, and the follower needed {:.1?}", begun.elapsed());
    });
}

#[test]
#[ignore = "slow"]
fn a_returning_node_gets_more_snapshots_than_the_nodes_may_open_files() {
    let layout = Layout::ManyGroups;
    let mut cluster = Cluster::stopped(3, &layout.flags(&["--snapshot-records", "2", "--keep-records", "0"]));
    cluster.nodes.iter_mut().for_each(|node| node.launcher = vec!["prlimit".into(), "--nofile=48".into()]);
    cluster.start_all();
    cluster.leader();
    cluster.node(3).kill();
    let variables: Vec<_> = (0..layout.groups()).map(|group| layout.variable_in(group, "x")).collect();
    for variable in variables.iter().cycle().take(4 * variables.len()) {
        cluster.propose_with_retries(1, &format!("{variable}+=1"));
    }
    cluster.node(3).start();
    assert!(cluster.agree(&variables).1.iter().all(|value| *value >= 4));
    for node in &cluster.nodes {
        assert!(!node.output().contains("is stopping"), "{}", node.output());
    }
}

#[test]
#[ignore = "slow"]
fn the_logs_of_all_groups_share_one_budget_and_the_largest_gives_way() {
    let layout = Layout::FewGroups;
    let mut cluster = Cluster::start_shared(1, &layout.flags(&["--log-budget", "100000"]));
    let (quiet, busy) = (layout.variable_in(0, "x"), layout.variable_in(1, &"y".repeat(3000)));
    for name in [&quiet, &busy] {
        cluster.propose_with_retries(1, &format!("{name}+=0"));
    }
    cluster.propose(1, &format!("{quiet}+=7"));
    // Near four times the budget between two checks, the quiet group would have to shrink, too.
    let last = (1..=60).map(|_| cluster.propose(1, &format!("{busy}+=1")).0).max().unwrap();
    let has = |group, index| {
        cluster.http(1).get(&format!("/log?group={group}&from={index}")).unwrap().status == 200
    };
    until("the busy group is within the budget", || (!has(1, last - 34)).then_some(()));
    assert!(has(0, 1) && has(1, last - 3));
    cluster.kill_all();
    cluster.start_all();
    assert_eq!([quiet, busy].map(|name| cluster.propose_with_retries(1, &format!("{name}+=0")).1), [7, 60]);
}
