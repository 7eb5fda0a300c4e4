//! Nodes stop and start again, and the cluster continues with the data on their disks.

use std::time::{Duration, Instant};

use lovebird_tests::harness::soak::setting;
use lovebird_tests::harness::{Cluster, Load, Role, until};

/// A leader sends entries to its followers before these entries are durable on its own disk. If the leader continued in its old term after
/// a restart, it could write two different entries with the same raft index. Then acknowledged commands would be lost.
///
/// `LOVEBIRD_RESTART_ROUNDS` sets the number of kills (5 by default).
#[test]
#[ignore = "slow"]
fn a_leader_killed_and_started_again_within_the_election_timeout_loses_nothing() {
    let election = Duration::from_millis(1000);
    let mut cluster = Cluster::start_shared(3, &["--election-ms", &election.as_millis().to_string()]);
    let load = Load::start(&cluster, 6);
    for round in 1..=setting("LOVEBIRD_RESTART_ROUNDS").unwrap_or(5) {
        load.run(30);
        let leader = cluster.leader();
        let killed = Instant::now();
        cluster.node(leader).kill();
        cluster.node(leader).start();
        let back = until("the killed leader answers again", || {
            cluster.http(leader).get("/status").ok().map(|_| killed.elapsed())
        });
        println!(
            "measured: round {round}: node {leader} answered again {} ms after its kill",
            back.as_millis()
        );
        load.resumed_after(killed);
    }
    load.check(&cluster);
}

/// If openraft cannot open a stream to a peer, it tries again without a pause. Lovebird must prevent this busy loop while a peer is down.
/// Heartbeats use a separate connection. When the peer is back, the leader must send heartbeats again.
#[test]
#[ignore = "slow"]
fn a_leader_stays_idle_while_a_follower_is_down_and_keeps_leading_when_it_returns() {
    let election = Duration::from_millis(1000);
    let mut cluster = Cluster::start(3, &["--election-ms", &election.as_millis().to_string()]);
    let (leader, term) = cluster.leadership();
    let follower = cluster.others(leader)[0];
    cluster.node(follower).kill();
    cluster.propose(leader, "x+=5");
    let before = cluster.node(leader).process().cpu();
    // This test is about time: while nothing happens, the leader must use little processor time.
    std::thread::sleep(2 * election);
    let spent = cluster.node(leader).process().cpu() - before;
    println!(
        "measured: a leader spent {} ms of processor time in {} ms",
        spent.as_millis(),
        2 * election.as_millis()
    );
    // An idle debug build needs about a tenth of the time. A busy loop needs all of it.
    assert!(spent < election, "an idle leader spent {spent:?} of processor time in {:?}", 2 * election);
    cluster.node(follower).start();
    assert_eq!(cluster.leadership(), (leader, term));
    std::thread::sleep(4 * election);
    assert_eq!(cluster.leadership(), (leader, term), "the follower must receive the leader's heartbeats");
}

#[test]
#[ignore = "slow"]
fn cleanly_stopped_nodes_can_start_in_another_order() {
    let mut cluster = Cluster::start_shared(3, &[]);
    cluster.propose(1, "x+=5");
    for id in [2, 3, 1] {
        let status = cluster.node(id).terminate();
        assert!(status.success(), "node {id} ended with {status} after SIGTERM");
    }
    for id in [3, 1, 2] {
        cluster.node(id).start();
        // Waits until this node answers before the next node starts.
        until("the node answers", || cluster.http(id).get("/status").ok());
    }
    cluster.propose_with_retries(2, "y+=0");
    assert_eq!(cluster.read(1, "x").1, 5);
    assert_eq!(cluster.agree(&["x".to_owned()]).1, [5]);
}

#[test]
#[ignore = "slow"]
fn a_cluster_forms_when_its_last_member_appears_and_not_before() {
    let mut cluster = Cluster::stopped_shared(3, &[]);
    for id in [3, 1] {
        cluster.node(id).start();
        until("the node answers", || cluster.http(id).get("/status").ok());
    }
    // Two of three nodes are running, which is a majority. But the nodes must first make sure that no disk was lost, and this check needs
    // all three nodes.
    let reply = cluster.http(1).statement_within("x+=1", Duration::from_secs(3)).unwrap();
    assert_eq!((reply.status, reply.text("outcome")), (503, "not-committed"), "{reply:?}");
    for id in [3, 1] {
        let status = until("the node answers", || cluster.nodes[id as usize - 1].status());
        assert_eq!((status.leader, status.committed, status.last), (None, 0, 0), "{status:?}");
        assert_ne!(status.role, Role::Leader, "{status:?}");
    }
    cluster.node(2).start();
    cluster.leader();
    assert_eq!(cluster.propose(2, "x+=1"), (1, 1));
}

#[test]
fn two_of_three_nodes_continue_from_their_disks() {
    let mut cluster = Cluster::start_shared(3, &[]);
    let (index, _) = cluster.propose(3, "x+=5");
    cluster.kill_all();
    for id in [1, 2] {
        cluster.node(id).start();
    }
    cluster.leader();
    assert_eq!(cluster.read(2, "x").1, 5);
    let (next, value) = cluster.propose_with_retries(1, "x+=0");
    assert!(value == 5 && next > index, "x is {value} at log index {next}, but was 5 at {index}");
    cluster.node(3).start();
    cluster.leader();
    assert_eq!(cluster.agree(&["x".to_owned()]).1, [5]);
}

#[test]
fn a_cluster_of_one_node_keeps_acknowledged_commands_over_a_restart() {
    let mut cluster = Cluster::start_shared(1, &[]);
    for round in 1..=5 {
        for value in 1..=20 {
            assert_eq!(cluster.propose(1, &format!("r{round}+=1")).1, value);
        }
        cluster.node(1).kill();
        cluster.node(1).start();
        cluster.leader();
    }
    for round in 1..=5 {
        assert_eq!(cluster.read(1, &format!("r{round}")).1, 20);
    }
}
