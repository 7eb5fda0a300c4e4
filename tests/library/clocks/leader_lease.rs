//! A voter that granted a lease to the leader must respect this lease even after a restart.

use std::time::Duration;

use lovebird::Options;
use lovebird_core::format::identity::{ClusterId, RaftId};
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::transport::{Route, VoteReply, VoteRequest};
use tokio::time::Instant;

use lovebird_tests::in_memory::{Cluster, LONG, Sum, quick};

const ELECTION: Duration = Duration::from_secs(1);

/// Asks node `to` whether it would vote for node `from` (pre-vote). The request claims an up-to-date log and a later term.
async fn would_vote(cluster: &Cluster<Sum>, from: u64, to: u64, leadership_transfer: bool) -> VoteReply {
    // In this cluster, the number of a node's first incarnation equals the node's id.
    let id = |node| RaftId::new(node, node);
    let route = Route {
        cluster_key: 0,
        cluster: ClusterId::of("in memory", &cluster.ids().into_iter().collect()),
        group: 0,
        from: id(from),
        to: id(to),
    };
    let vote = Vote { term: 100, node: id(from), committed: false };
    let request = VoteRequest { vote, last: cluster.last_entry(to), leadership_transfer, runs: Vec::new() };
    let endpoint = cluster.node(to).endpoint();
    match leadership_transfer {
        false => endpoint.pre_vote(route, request).await.unwrap(),
        true => endpoint.vote(route, request).await.unwrap(),
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_voter_refuses_other_candidates_until_its_lease_has_ended() {
    let options = Options { election: ELECTION, ..quick() };
    let mut cluster = Cluster::start_with(3, options, Sum::for_node).await;
    let leader = cluster.leader().await;
    cluster.client_at("client", &cluster.ids()).propose(1).await.unwrap();
    cluster.applied(1).await;
    let [restarts, other] = cluster.others(leader)[..] else { unreachable!() };
    cluster.kill(restarts).await;
    // Isolates both other nodes, so that nobody renews the lease.
    cluster.isolate(leader);
    cluster.isolate(other);
    let restarted = Instant::now();
    cluster.restart(restarts).await;
    let granted = would_vote(&cluster, other, restarts, false).await.granted;
    // On a busy machine the answer may come after the lease has ended. An answer after the end of the lease proves nothing.
    assert!(!granted || restarted.elapsed() > ELECTION, "the voter forgot its lease");
    // Now the former leader itself asks for a vote. This shows that it no longer leads, so the voter ignores the former leader's lease.
    assert!(would_vote(&cluster, leader, restarts, false).await.granted);
    let ended = async {
        while !would_vote(&cluster, other, restarts, false).await.granted {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LONG, ended).await.expect("the lease should end");
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn restarted_voter_votes_at_once_when_its_leader_hands_over() {
    let options = Options { election: ELECTION, ..quick() };
    let mut cluster = Cluster::start_with(3, options, Sum::for_node).await;
    let leader = cluster.leader().await;
    let [restarts, other] = cluster.others(leader)[..] else { unreachable!() };
    cluster.kill(restarts).await;
    cluster.isolate(leader);
    cluster.isolate(other);
    cluster.restart(restarts).await;
    assert!(would_vote(&cluster, other, restarts, true).await.granted);
    cluster.kill_all().await;
}
