//! A message of a former leader arrives after a newer leader has been elected. It must change nothing.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use lovebird::Read;
use lovebird::status::Role;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::transport::{AppendRequest, Route, TransferRequest, VoteRequest};

use lovebird_tests::fake_node::empty_append;
use lovebird_tests::in_memory::{Cluster, Sum, increment, steady, three_nodes, until};

/// In this cluster, the number of a node's first incarnation equals the node's id.
fn id(node: u64) -> RaftId {
    RaftId::new(node, node)
}

fn route(cluster: &Cluster<Sum>, from: u64, to: u64) -> Route {
    let own = cluster.node(to).status().cluster;
    Route { cluster: own.id, cluster_key: own.key, group: 0, from: id(from), to: id(to) }
}

/// Three nodes that have applied one command. Node 1 leads.
async fn led_by_node_1() -> (Cluster<Sum>, Vote) {
    let cluster = three_nodes::<Sum>(steady()).await;
    cluster.make_leader(1).await;
    increment(&cluster, &[1], 1).await;
    cluster.applied(1).await;
    let term = cluster.node(1).status().term;
    (cluster, Vote { term, node: id(1), committed: true })
}

/// openraft's issue 2245: a stream of appends can read the commit index after its node has won a later term, and send that index with the
/// earlier vote. The receiver may hold entries of the earlier term that the later leader has dropped.
#[tokio::test(start_paused = true)]
async fn follower_applies_nothing_by_a_commit_index_from_a_later_term_than_the_vote() {
    let (mut cluster, vote) = led_by_node_1().await;
    // The client opens its session first, so that its next entry holds a command.
    let client = cluster.client_at("writer", &[1]);
    client.propose(1).await.unwrap();
    cluster.applied(2).await;
    // Node 2 gets an entry that is not committed: node 3 and the leader's ears are cut off.
    cluster.isolate(3);
    cluster.cut(2, 1);
    let before = cluster.last_entry(2);
    let writing = tokio::spawn(async move { client.propose(10).await });
    let last =
        until("node 2 holds the entry", || cluster.last_entry(2).filter(|last| Some(*last) > before)).await;

    let node = cluster.node(2).endpoint();
    let send = async |committed| {
        let request =
            AppendRequest { previous: Some(last), committed: Some(committed), ..empty_append(vote) };
        let replies = node.append(route(&cluster, 1, 2), stream::iter([request]).boxed()).await.unwrap();
        replies.collect::<Vec<_>>().await
    };
    assert_eq!(
        send(EntryId::new(vote.term + 2, last.raft_index + 4)).await.len(),
        0,
        "the request was accepted"
    );
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(cluster.node(2).status().applied, 2);

    // The same request with a commit index of the vote's own term does commit the entry.
    assert_eq!(send(last).await.len(), 1);
    until("node 2 applies the entry", || (cluster.node(2).status().applied == 3).then_some(())).await;
    writing.abort();
    cluster.kill_all().await;
}

/// A hand-over lets the successor ignore the lease of the leader that hands over. If it could also ignore the lease of a newer leader, that
/// leader would answer lease reads without the successor's writes.
#[tokio::test(start_paused = true)]
async fn delayed_hand_over_does_not_end_the_lease_of_a_newer_leader() {
    let (mut cluster, former) = led_by_node_1().await;
    cluster.make_leader(2).await;
    increment(&cluster, &[2], 1).await;
    cluster.applied(2).await;
    let term = cluster.node(2).status().term;
    assert_eq!(term, former.term + 1);

    // Node 1 had chosen node 3 at first. That request arrives now.
    let request = TransferRequest { from_leader: former, to: id(3), last: cluster.last_entry(3) };
    let _ = cluster.node(3).endpoint().transfer(route(&cluster, 1, 3), request).await;
    // If it had arrived in time, node 3 would have asked for these votes. They are late, too. Node 3 has the higher id, so it would win
    // where a term may have two leaders.
    for voter in [1, 2] {
        let vote = Vote { term, node: id(3), committed: false };
        let request =
            VoteRequest { vote, last: cluster.last_entry(3), leadership_transfer: true, runs: Vec::new() };
        let reply = cluster.node(voter).endpoint().vote(route(&cluster, 3, voter), request).await.unwrap();
        assert!(!reply.granted, "node {voter} has ignored the lease of node 2");
    }

    increment(&cluster, &[3], 1).await;
    assert_eq!(cluster.client_at("reader", &[2]).query((), Read::Lease).await.unwrap().answer, 3);
    let leader = cluster.node(2).status();
    assert_eq!((leader.role, leader.term), (Role::Leader, term));
    cluster.kill_all().await;
}
