//! Read rounds and commit indexes, in clusters whose timers never fire. So no lease ends, and no heartbeat brings any news.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use lovebird::{Node, Read};
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::transport::{
    Confirm, RoundReply, RoundRequest, Route, TransferRequest, VoteRequest,
};
use lovebird_storage::LogOptions;

use lovebird_tests::in_memory::{Cluster, LONG, Sum, increment, parts, until, without_timers};
use lovebird_tests::network::{Fault, Firewall};

/// Time to wait for an answer that must not come.
const SHORT: Duration = Duration::from_millis(400);

/// Starts a cluster whose sum is 1. Node 1 leads, and every node has answered a read.
async fn cluster(size: u64) -> Cluster<Sum> {
    let cluster = Cluster::start_with(size, without_timers(), Sum::for_node).await;
    increment(&cluster, &[1], 1).await;
    for node in cluster.ids() {
        assert_eq!(read(&cluster, node, LONG).await, Some(1));
    }
    cluster
}

/// Writes five commands, and lets both followers acknowledge each. A follower that lags would get the commit index with the entries.
async fn write_five_in_step(cluster: &Cluster<Sum>) {
    let client = cluster.node(1).client();
    for index in 1..=5 {
        client.propose(1).await.unwrap();
        until("both followers hold the command", || {
            let followers = cluster.node(1).status().members.into_iter().filter_map(|m| m.following);
            (followers.filter(|follower| follower.held >= index).count() == 2).then_some(())
        })
        .await;
    }
}

async fn read(cluster: &Cluster<Sum>, node: u64, timeout: Duration) -> Option<u64> {
    let client = cluster.node(node).client().with_timeout(timeout);
    client.query((), Read::Linearizable).await.ok().map(|read| read.answer)
}

async fn assert_no_reads(cluster: &Cluster<Sum>) {
    assert_eq!(tokio::join!(read(cluster, 1, SHORT), read(cluster, 2, SHORT)), (None, None));
}

fn route(cluster: &Cluster<Sum>, from: u64, to: u64) -> Route {
    let info = cluster.node(1).status().cluster;
    let (from, to) = (RaftId::new(from, from), RaftId::new(to, to));
    Route { cluster: info.id, cluster_key: info.key, group: 0, from, to }
}

async fn ask(node: &Node<Sum>, route: Route, request: RoundRequest) -> RoundReply {
    let mut replies = node.endpoint().read_rounds(route, stream::iter([request]).boxed()).await.unwrap();
    replies.next().await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_leader_and_one_follower_of_five_answer_no_read() {
    let cluster = cluster(5).await;
    cluster.partition(&[1, 2]);
    assert_no_reads(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_has_voted_for_a_successor_confirms_no_read() {
    let cluster = cluster(3).await;
    cluster.isolate(3);
    let route = route(&cluster, 3, 2);
    let vote = Vote { term: cluster.node(1).status().term + 1, node: route.from, committed: false };
    let request =
        VoteRequest { vote, last: cluster.last_entry(1), leadership_transfer: true, runs: Vec::new() };
    assert!(cluster.node(2).endpoint().vote(route, request).await.unwrap().granted);
    assert_no_reads(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_confirms_its_own_read_only_in_the_leaders_term() {
    let cluster = cluster(3).await;
    cluster.isolate(1);
    let (leader, route) = (cluster.node(1), route(&cluster, 2, 1));
    let ask_in = |term| ask(leader, route, RoundRequest::ReadIndex { confirm: Confirm::Quorum, term });
    let term = leader.status().term;
    assert!(matches!(ask_in(term).await, RoundReply::ReadIndex(_)));
    for other in [0, term + 1] {
        let reply = tokio::time::timeout(SHORT, ask_in(other)).await;
        assert!(!matches!(reply, Ok(RoundReply::ReadIndex(_))), "term {other} has confirmed the leader");
    }
}

/// The directory may be an older copy, which lacks a vote for a later leader.
#[tokio::test(start_paused = true)]
async fn a_starting_node_reports_no_term_before_it_has_asked_its_peers() {
    let mut cluster = cluster(3).await;
    cluster.kill(2).await;
    let route = route(&cluster, 1, 2);
    let members = cluster.ids().into_iter().map(|id| (id, cluster.address(id))).collect();
    let disk = Arc::new(cluster.disk(2).clone());
    let parts = parts(&cluster.network, disk, route.to, members, &LogOptions::default());
    let node = Node::open(Sum::default(), parts, without_timers()).await.unwrap();
    assert!(matches!(ask(&node, route, RoundRequest::Term).await, RoundReply::Refused(_)));
    node.join().await.unwrap();
    assert_eq!(ask(&node, route, RoundRequest::Term).await, RoundReply::Term(cluster.node(1).status().term));
}

/// Node 1 has acknowledged five writes, but holds the last commit index back. Node 2 is elected, and cannot commit anything.
#[tokio::test(start_paused = true)]
async fn a_new_leader_answers_no_read_from_the_commit_index_that_it_knew_as_a_follower() {
    let (firewall, network) =
        Firewall::closed(Fault::Reset, |message| message.kind == "append" && message.from == "node-2");
    let cluster = Cluster::start_on(network, 3, without_timers(), Sum::for_node).await;
    write_five_in_step(&cluster).await;
    let last = cluster.last_entry(1);
    until("node 2 holds the log", || (cluster.last_entry(2) == last).then_some(())).await;
    assert!(cluster.node(2).status().applied < 5, "the commit index was not held back");
    cluster.isolate(1);
    let route = route(&cluster, 1, 2);
    let from_leader = Vote { term: cluster.node(1).status().term, node: route.from, committed: true };
    let request = TransferRequest { from_leader, to: route.to, last };
    cluster.node(2).endpoint().transfer(route, request).await.unwrap();
    cluster.leader_among(&[2]).await;
    assert_eq!(read(&cluster, 2, SHORT).await, None);
    firewall.open();
    assert_eq!(read(&cluster, 2, LONG).await, Some(5));
}

#[tokio::test(start_paused = true)]
async fn reads_continue_when_either_follower_falls_silent() {
    for silent in [2, 3] {
        let cluster = cluster(3).await;
        cluster.isolate(silent);
        assert_eq!(read(&cluster, 1, LONG).await, Some(1));
    }
}

/// Nodes of release 0.1 have no stream for read rounds.
#[tokio::test(start_paused = true)]
async fn reads_work_without_the_stream_for_rounds() {
    let (_firewall, network) = Firewall::closed(Fault::Reset, |message| message.kind == "read round opening");
    let cluster = Cluster::start_on(network, 3, without_timers(), Sum::for_node).await;
    for node in cluster.ids() {
        increment(&cluster, &[1], 1).await;
        assert_eq!(read(&cluster, node, LONG).await, Some(node));
    }
}

#[tokio::test(start_paused = true)]
async fn reads_work_beside_a_follower_without_the_stream_and_a_silent_one() {
    let (_firewall, network) = Firewall::closed(Fault::Reset, |message| {
        message.kind == "read round opening" && message.to == "node-2"
    });
    let cluster = Cluster::start_on(network, 3, without_timers(), Sum::for_node).await;
    increment(&cluster, &[1], 1).await;
    cluster.isolate(3);
    assert_eq!(read(&cluster, 1, LONG).await, Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_held_commit_index_goes_at_once_to_a_follower_where_somebody_waits() {
    let cluster = Cluster::start_with(3, without_timers(), Sum::for_node).await;
    write_five_in_step(&cluster).await;
    assert_eq!(cluster.client_at("reader", &[2]).query((), Read::AtLeast(5)).await.unwrap().answer, 5);
    assert!(cluster.node(3).status().applied < 5, "the commit index was not held back");
    tokio::time::timeout(LONG, cluster.node(3).client().subscribe(5).next()).await.unwrap().unwrap();
}
