//! Read rounds and commit indexes, in clusters whose timers never fire. So no lease ends, and no heartbeat brings any news.

use std::time::Duration;

use lovebird::Read;
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::transport::{Route, VoteRequest};

use lovebird_tests::in_memory::{Cluster, LONG, Sum, increment, without_timers};
use lovebird_tests::network::{Fault, Firewall};

/// Starts a cluster whose sum is 1. Node 1 leads, and every node has answered a read.
async fn cluster(size: u64) -> Cluster<Sum> {
    let cluster = Cluster::start_with(size, without_timers(), |_| Sum::default()).await;
    increment(&cluster, &[1], 1).await;
    for node in cluster.ids() {
        assert_eq!(read(&cluster, node, LONG).await, Some(1));
    }
    cluster
}

async fn read(cluster: &Cluster<Sum>, node: u64, timeout: Duration) -> Option<u64> {
    let client = cluster.node(node).client().with_timeout(timeout);
    client.query((), Read::Linearizable).await.ok().map(|read| read.answer)
}

async fn assert_no_reads(cluster: &Cluster<Sum>) {
    let short = Duration::from_millis(400);
    assert_eq!(tokio::join!(read(cluster, 1, short), read(cluster, 2, short)), (None, None));
}

#[tokio::test]
async fn a_leader_and_one_follower_of_five_answer_no_read() {
    let cluster = cluster(5).await;
    cluster.partition(&[1, 2]);
    assert_no_reads(&cluster).await;
}

#[tokio::test]
async fn a_voter_that_has_voted_for_a_successor_confirms_no_read() {
    let cluster = cluster(3).await;
    cluster.isolate(3);
    let status = cluster.node(1).status();
    let (from, to) = (RaftId::new(3, 3), RaftId::new(2, 2));
    let route = Route { cluster: status.cluster.id, cluster_key: status.cluster.key, group: 0, from, to };
    let vote = Vote { term: status.term + 1, node: from, committed: false };
    let request =
        VoteRequest { vote, last: cluster.last_entry(1), leadership_transfer: true, runs: Vec::new() };
    assert!(cluster.node(2).endpoint().vote(route, request).await.unwrap().granted);
    assert_no_reads(&cluster).await;
}

#[tokio::test]
async fn reads_continue_when_either_follower_falls_silent() {
    for silent in [2, 3] {
        let cluster = cluster(3).await;
        cluster.isolate(silent);
        assert_eq!(read(&cluster, 1, LONG).await, Some(1));
    }
}

/// Nodes of release 0.1 have no stream for read rounds.
#[tokio::test]
async fn reads_work_without_the_stream_for_rounds() {
    let (_firewall, network) = Firewall::closed(Fault::Reset, |message| message.kind == "read round opening");
    let cluster = Cluster::start_on(network, 3, without_timers(), |_| Sum::default()).await;
    for node in cluster.ids() {
        increment(&cluster, &[1], 1).await;
        assert_eq!(read(&cluster, node, LONG).await, Some(node));
    }
}

#[tokio::test]
async fn reads_work_beside_a_follower_without_the_stream_and_a_silent_one() {
    let (_firewall, network) = Firewall::closed(Fault::Reset, |message| {
        message.kind == "read round opening" && message.to == "node-2"
    });
    let cluster = Cluster::start_on(network, 3, without_timers(), |_| Sum::default()).await;
    increment(&cluster, &[1], 1).await;
    cluster.isolate(3);
    assert_eq!(read(&cluster, 1, LONG).await, Some(1));
}

#[tokio::test]
async fn a_held_commit_index_goes_at_once_to_a_follower_where_somebody_waits() {
    let cluster = Cluster::start_with(3, without_timers(), |_| Sum::default()).await;
    increment(&cluster, &[1], 5).await;
    assert_eq!(cluster.client_at("reader", &[2]).query((), Read::AtLeast(5)).await.unwrap().answer, 5);
    assert!(cluster.node(3).status().applied < 5, "the commit index was not held back");
    tokio::time::timeout(LONG, cluster.node(3).client().subscribe(5).next()).await.unwrap().unwrap();
}
