//! Links that carry messages in one direction only. To survive such links, a cluster needs timeouts and pre-votes. The leader must also
//! step down when it loses its quorum.

use std::time::Duration;

use lovebird_tests::harness::links::Links;
use lovebird_tests::harness::{Cluster, Load, Role, until};

const ELECTION: Duration = Duration::from_millis(1000);

fn start() -> (Cluster, Links, Load) {
    let mut cluster = Cluster::stopped_shared(3, &["--election-ms", &ELECTION.as_millis().to_string()]);
    let links = Links::new(&mut cluster);
    cluster.start_all();
    cluster.leader();
    let load = Load::start(&cluster, 3);
    load.run(30);
    (cluster, links, load)
}

/// Waits until one of the `candidates` is the leader, and each candidate has acknowledged a command. Then checks that the node `deposed`
/// acknowledges no more commands.
fn assert_replaced(cluster: &Cluster, deposed: u64, candidates: &[u64]) {
    let next = until("another node leads", || {
        candidates.iter().copied().find(|id| {
            let status = cluster.nodes[*id as usize - 1].status();
            status.is_some_and(|status| status.role == Role::Leader)
        })
    });
    assert_ne!(next, deposed);
    for id in candidates {
        cluster.propose_with_retries(*id, "x+=0");
    }
    let reply = cluster.http(deposed).statement_within("x+=100", Duration::from_secs(1)).unwrap();
    assert!(matches!(reply.status, 503 | 504), "node {deposed} has no majority, but answered {reply:?}");
}

#[test]
#[ignore = "slow"]
fn a_leader_that_can_send_but_not_receive_steps_down() {
    let (cluster, links, load) = start();
    let leader = cluster.leader();
    let others = cluster.others(leader);
    for other in &others {
        links.cut(*other, leader);
    }
    assert_replaced(&cluster, leader, &others);
    load.run(30);
    links.heal_all();
    cluster.leader();
    load.run(30);
    load.check(&cluster);
}

#[test]
#[ignore = "slow"]
fn a_leader_that_can_receive_but_not_send_is_replaced() {
    let (cluster, links, load) = start();
    let leader = cluster.leader();
    let others = cluster.others(leader);
    for other in &others {
        links.cut(leader, *other);
    }
    assert_replaced(&cluster, leader, &others);
    load.run(30);
    links.heal_all();
    cluster.leader();
    load.run(30);
    load.check(&cluster);
}

#[test]
#[ignore = "slow"]
fn replication_resumes_after_a_followers_answers_were_lost() {
    let (cluster, links, load) = start();
    let (leader, term) = cluster.leadership();
    let follower = cluster.others(leader)[0];
    links.cut(follower, leader);
    load.run_for(4 * ELECTION);
    links.heal_all();
    // At the end, all nodes must have the same state. So replication to the follower must work again.
    load.run(30);
    load.check(&cluster);
    assert_eq!(
        cluster.leadership(),
        (leader, term),
        "the follower received heartbeats all the time, so no election was needed"
    );
}

#[test]
#[ignore = "slow"]
fn a_follower_that_receives_nothing_does_not_depose_the_leader() {
    let (cluster, links, load) = start();
    let (leader, term) = cluster.leadership();
    let follower = cluster.others(leader)[0];
    for other in cluster.others(follower) {
        links.cut(other, follower);
    }
    // The test waits for several election timeouts. In this time, the follower must not start an election.
    load.run_for(4 * ELECTION);
    links.heal_all();
    load.run(30);
    load.check(&cluster);
    assert_eq!(
        cluster.leadership(),
        (leader, term),
        "only the cut-off follower missed the leader, so no election was needed"
    );
}

#[test]
#[ignore = "slow"]
fn a_follower_that_was_cut_off_both_ways_catches_up() {
    let (cluster, links, load) = start();
    let (leader, term) = cluster.leadership();
    let follower = cluster.others(leader)[1];
    for other in cluster.others(follower) {
        links.cut(other, follower);
        links.cut(follower, other);
    }
    load.run_for(4 * ELECTION);
    links.heal_all();
    load.run(30);
    load.check(&cluster);
    assert_eq!(cluster.leadership(), (leader, term), "the other nodes had a leader all the time");
}
