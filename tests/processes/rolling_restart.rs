//! Planned maintenance under load: the leader hands over its leadership before it stops. The nodes restart one after another, possibly with
//! another build.
//!
//! `LOVEBIRD_OLDER_PROGRAM` is the path of the arithmetic example of an older build. The rolling upgrade then begins with this older build.
//! If the variable is not set, all nodes run the same build before and after the restarts.

use std::path::PathBuf;

use lovebird_tests::harness::node::LONG;
use lovebird_tests::harness::{Cluster, Layout, Load, Role, program, until};

const CLIENTS: usize = 4;

/// A long election timeout, so that even on a busy machine a hand-over ends in time, and no election begins.
const ELECTION_MS: &str = "2000";

/// Each client always has a command in flight. No client may see a failure.
#[test]
#[ignore = "slow"]
fn leadership_is_handed_over_under_load_without_a_failure() {
    let cluster = Cluster::start(3, &["--election-ms", ELECTION_MS]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let rafts: Vec<String> = cluster.nodes.iter().map(|node| node.raft.clone()).collect();
    let load = Load::with_timeout(&cluster, CLIENTS, LONG);
    load.run(20);
    load.worst_gap();
    let mut gaps = Vec::new();
    for turn in 0..9 {
        let to = turn % 3 + 1;
        let handed = runtime.block_on(async { lovebird::operate(rafts.clone()).hand_over(Some(to)).await });
        assert_eq!(handed.unwrap(), to);
        until("the chosen node leads", || {
            (cluster.nodes[to as usize - 1].status()?.role == Role::Leader).then_some(())
        });
        load.run(20);
        gaps.push(load.worst_gap().as_millis());
    }
    println!("measured: worst gaps between writes {gaps:?} ms, by hand-overs");
    let histories = load.stop();
    histories.check(&cluster);
    assert_eq!(histories.unsuccessful(), 0, "a hand-over must not make requests fail");
}

#[test]
#[ignore = "slow"]
fn a_rolling_restart_under_load_loses_nothing() {
    restart_in_turn(Layout::OneGroup, std::env::var_os("LOVEBIRD_OLDER_PROGRAM").map(PathBuf::from));
}

#[test]
#[ignore = "slow"]
fn many_groups_lose_nothing_in_a_rolling_restart() {
    restart_in_turn(Layout::ManyGroups, None);
}

/// A connection may break before its node has accepted the request. Such a request has no effect.
#[test]
#[ignore = "slow"]
fn each_accepted_request_gets_its_outcome_through_twenty_restarts() {
    let mut cluster = Cluster::start(3, &["--election-ms", ELECTION_MS]);
    let load = Load::with_timeout(&cluster, 16, LONG);
    for id in cluster.ids().into_iter().cycle().take(20) {
        load.run(50);
        assert!(cluster.node(id).terminate().success());
        cluster.node(id).start();
        cluster.node(id).wait_for_readiness(200);
    }
    let histories = load.stop();
    histories.check(&cluster);
    assert_eq!(histories.failed(), 0, "no request may be answered with a failure");
    assert_eq!(histories.unacknowledged(&cluster), 0, "no command may take effect without its reply");
}

fn restart_in_turn(layout: Layout, older: Option<PathBuf>) {
    let (snapshot, keep) = (layout.share_of(150), layout.share_of(40));
    let flags = layout.flags(&[
        "--snapshot-records",
        &snapshot,
        "--keep-records",
        &keep,
        "--election-ms",
        ELECTION_MS,
    ]);
    let mut cluster = Cluster::stopped(3, &flags);
    for node in &mut cluster.nodes {
        node.program = older.clone().unwrap_or_else(program::arithmetic);
    }
    cluster.start_all();
    cluster.leader();
    let load = Load::with_timeout(&cluster, CLIENTS, LONG);
    load.run(180);
    // Restarts the followers first and the leader last, as an operator would. Then restarts all nodes again in the order of their ids.
    let leader = cluster.leader();
    let order: Vec<u64> = cluster.others(leader).into_iter().chain([leader]).chain(cluster.ids()).collect();
    load.worst_gap();
    for id in order {
        let (led, _) = cluster.leadership();
        let node = cluster.node(id);
        let earlier = node.output().len();
        assert!(node.terminate().success(), "node {id} failed; output: {}", node.output());
        // This line is about the first group. `a_node_hands_its_groups_over_before_it_shuts_down` checks the others.
        if led == id && older.is_none() {
            assert!(
                node.output()[earlier..].contains("handed leadership over"),
                "node {id} has not handed over"
            );
        }
        node.program = program::arithmetic();
        load.run(20);
        cluster.node(id).start();
        cluster.leadership();
        load.run(20);
        let gap = load.worst_gap();
        let role = if led == id { "leader" } else { "follower" };
        println!("measured: worst gap between writes {} ms, by the restart of a {role}", gap.as_millis());
    }
    let histories = load.stop();
    histories.check(&cluster);
    // A connection may break just when a client sends a request on it. In this case the request gets no answer. But no node may answer a
    // request with a failure. Older builds do not hand over leadership, so the test does not check them.
    if older.is_none() {
        assert_eq!(histories.failed(), 0, "no request may be answered with a failure");
    }
}
