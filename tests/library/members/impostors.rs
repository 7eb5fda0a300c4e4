//! Processes that pretend to be a member: a stranger that sends false answers, or a node on a copy of a member's disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use lovebird::clients::ClientOptions;
use lovebird::{Node, Read, StartError};
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::{ClusterId, RaftId};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::transport::{
    Acknowledged, AppendReply, AppendRequest, Hello, HelloReply, Replies, TransportResult,
};
use lovebird_storage::LogOptions;
use lovebird_storage::log::IfMissing;

use lovebird_tests::fake_node::{FakeHandler, FakeNode};
use lovebird_tests::in_memory::{Cluster, Sum, parts, quick, until};

/// A false member that acknowledges 1,000 more entries than it received. It also claims that other nodes have acknowledged entries that
/// cannot exist.
struct Liar(ClusterId);

#[async_trait]
impl FakeHandler for Liar {
    async fn hello(&self, _: Hello) -> TransportResult<HelloReply> {
        let last = EntryId::new(u64::MAX, u64::MAX);
        Ok(HelloReply {
            cluster: self.0,
            cluster_name: "in memory".to_owned(),
            id: RaftId::new(3, 3),
            formed: true,
            acknowledged: Some(Acknowledged { term: u64::MAX, last }),
            ..HelloReply::default()
        })
    }

    async fn append(
        &self,
        requests: BoxStream<'static, AppendRequest>,
    ) -> TransportResult<Replies<AppendReply>> {
        let lie = |request: AppendRequest| {
            let last = request.entries.last().map(|entry| entry.id()).or(request.previous);
            let beyond = last.map_or(0, |last| last.raft_index) + 1000;
            Ok(AppendReply::Accepted(Some(EntryId::new(request.vote.term, beyond))))
        };
        Ok(requests.map(lie).boxed())
    }
}

/// Node 1 leads, and a liar answers at the address of node 3.
async fn with_a_liar() -> Cluster<Sum> {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    cluster.client_at("client", &[1, 2, 3]).propose(1).await.unwrap();
    cluster.applied(1).await;
    cluster.make_leader(1).await;
    let id = cluster.node(1).status().cluster.id;
    cluster.kill(3).await;
    cluster.network.register("node-3", Arc::new(FakeNode(Liar(id))));
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_false_acknowledgement_commits_nothing() {
    let mut cluster = with_a_liar().await;
    let options = ClientOptions::default().with_timeout(Duration::from_millis(1500));
    // Node 2 also stores this command, so it is committed.
    cluster.client_at("client", &[1]).propose(1).await.unwrap();
    cluster.network.unregister("node-3");
    cluster.isolate(2);
    let outcome = cluster.client_with("client", &[1], options).propose(100).await;
    assert!(outcome.is_err(), "only node 1 holds what was acknowledged: {outcome:?}");
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn nodes_with_intact_disks_start_despite_false_acknowledgements() {
    let mut cluster = with_a_liar().await;
    for node in [1, 2] {
        cluster.kill(node).await;
        cluster.start_again(node, IfEmpty::Form).await.unwrap();
    }
    cluster.client_at("client", &[1, 2]).propose(1).await.unwrap();
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_copy_does_not_start_beside_its_original() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    cluster.client_at("client", &[1, 2, 3]).propose(1).await.unwrap();
    cluster.applied(1).await;
    until("the others know this run of node 1", || cluster.remembers(2, 1).and(cluster.remembers(3, 1)))
        .await;
    let disk = Arc::new(cluster.disk(1).copy());
    let mut members: BTreeMap<_, _> = (1..=3).map(|id| (id, cluster.address(id))).collect();
    members.insert(1, "copy".to_owned());
    let log_options = LogOptions { missing: IfMissing::Refuse, ..LogOptions::default() };
    let mut parts = parts(&cluster.network, disk, RaftId::new(1, 1), members, &log_options);
    parts.identity.starts = 100;
    let copy = Node::open(Sum::default(), parts, quick()).await.unwrap();
    cluster.network.register("copy", copy.endpoint());
    let refused = copy.join().await.unwrap_err();
    assert!(matches!(refused, StartError::OldCopy { node: 1, .. }), "{refused}");
    copy.abort().await;
    cluster.network.unregister("copy");
    // The original node still runs, and it can restart.
    cluster.kill(1).await;
    cluster.restart(1).await;
    let sum = cluster.client_at("reader", &[1]).query((), Read::Linearizable).await.unwrap().answer;
    assert_eq!(sum, 1);
    cluster.kill_all().await;
}
