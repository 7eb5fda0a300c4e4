//! Nodes refuse a term that no honest node can reach, and do not store it. With such a term on its disk, a node could never take part in an
//! election again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::{ClusterId, RaftId};
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::snapshot_store::SnapshotId;
use lovebird_core::ports::transport::*;

use lovebird_tests::fake_node::{FakeHandler, FakeNode, empty_append};
use lovebird_tests::in_memory::{Cluster, Sum, quick, until};

/// A vote of a node that is not a member.
fn absurd_vote() -> Vote {
    Vote { term: u64::MAX, node: RaftId::new(99, 1), committed: true }
}

/// Checks that a new command succeeds. Then checks the terms of all nodes.
async fn assert_serves(cluster: &Cluster<Sum>, ids: &[u64]) {
    cluster.client_at("client", ids).propose(1).await.unwrap();
    for id in ids {
        let term = cluster.node(*id).status().term;
        assert!(term < 1000, "node {id} is in term {term}");
    }
}

#[tokio::test(start_paused = true)]
async fn message_with_an_absurd_term_is_refused() {
    let cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let leader = cluster.leader().await;
    let status = cluster.node(leader).status();
    let vote = absurd_vote();
    let last = EntryId::new(u64::MAX, 1 << 60);
    for member in &status.members {
        let node = cluster.node(member.id).endpoint();
        let to = RaftId::new(member.id, member.incarnation);
        let route = Route { cluster: status.cluster.id, cluster_key: 0, group: 0, from: vote.node, to };
        let asked = VoteRequest { vote, last: Some(last), leadership_transfer: true, runs: Vec::new() };
        let offer = SnapshotOffer { vote, id: SnapshotId { last, length: 1, checksum: 0 } };
        let transfer = TransferRequest { from_leader: vote, to, last: None };
        for refused in [
            node.vote(route, asked.clone()).map(|reply| reply.map(drop)).await,
            node.pre_vote(route, asked).map(|reply| reply.map(drop)).await,
            node.transfer(route, transfer).await,
            node.snapshot(route, offer, stream::pending().boxed()).map(|reply| reply.map(drop)).await,
        ] {
            let error = refused.unwrap_err();
            assert!(error.to_string().contains("is impossible"), "{error}");
        }
        let append = empty_append(vote);
        let mut replies = node.append(route, stream::iter([append]).boxed()).await.unwrap();
        assert!(replies.next().await.is_none());
    }
    assert_serves(&cluster, &cluster.ids()).await;
}

/// A node whose replies to the leader contain an absurdly high term, as if the node had accepted this term.
struct HighTermNode {
    cluster: ClusterId,
    id: RaftId,
    answers: Arc<AtomicU64>,
}

#[async_trait]
impl FakeHandler for HighTermNode {
    async fn hello(&self, _: Hello) -> TransportResult<HelloReply> {
        Ok(HelloReply { cluster: self.cluster, id: self.id, formed: true, ..HelloReply::default() })
    }

    async fn append(
        &self,
        requests: BoxStream<'static, AppendRequest>,
    ) -> TransportResult<Replies<AppendReply>> {
        let answers = self.answers.clone();
        let answer = move |_| {
            answers.fetch_add(1, Ordering::Relaxed);
            Ok(AppendReply::HigherVote(absurd_vote()))
        };
        Ok(requests.map(answer).boxed())
    }
}

#[tokio::test(start_paused = true)]
async fn answer_with_an_absurd_term_is_refused() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let leader = cluster.leader().await;
    let poisoned = cluster.others(leader)[0];
    let status = cluster.node(leader).status();
    let member = status.members.iter().find(|member| member.id == poisoned).unwrap();
    cluster.kill(poisoned).await;
    let answers = Arc::new(AtomicU64::new(0));
    let (id, counter) = (RaftId::new(member.id, member.incarnation), answers.clone());
    let node = HighTermNode { cluster: status.cluster.id, id, answers: counter };
    cluster.network.register(&member.address, Arc::new(FakeNode(node)));
    until("the leader is answered", || (answers.load(Ordering::Relaxed) > 2).then_some(())).await;
    assert_serves(&cluster, &cluster.others(poisoned)).await;
}
