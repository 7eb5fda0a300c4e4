//! Reads from the logs of other nodes. Each node purges its own log, so another node may still have a record that this node has purged.
//!
//! The first node that has the record serves it, so nobody waits for a far or dead member then.
//!
//! Silence is not an answer. A record counts as purged only if a majority of the voters has said so, and each other member has either said
//! so, too, or has been silent for [`PATIENCE`]. Without that limit, one dead node would keep a subscriber from its new start for good.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use crate::client::history::ask_node;
use crate::collections::SmallMap;
use crate::format::identity::{ClusterName, GroupId, Membership, NodeId, RaftId};
use crate::peers::Peers;
use crate::planted::{self, Bug};
use crate::ports::metadata_store::Need;
use crate::ports::runtime::{Instant, join_all, lock};
use crate::ports::transport::{
    Endpoint, HistoryReply, HistoryRequest, IfPurged, Question, Replies, Status, SubscribeReply,
    SubscribeRequest,
};
use crate::raft::Consensus;

/// Timeout for an answer from another node.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// A silent member of a minority counts as lost after it was asked for this long.
const PATIENCE: Duration = Duration::from_secs(10);

/// If a member was not asked for this long, its earlier silence no longer counts.
const MEMORY: Duration = Duration::from_secs(60);

/// Finds records in the logs of other nodes.
pub(crate) struct OtherLogs {
    group: GroupId,
    consensus: Consensus,
    peers: Arc<Peers>,
    /// For each silent member, the times of the first and of the last question without an answer.
    silent: Mutex<SmallMap<RaftId, (Instant, Instant)>>,
}

/// What a subscriber gets for each record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Entries,
    Outputs,
}

/// The result of a search for a record in the other logs.
pub(super) enum Search {
    Found(Holder),
    Missing {
        /// Some of the other nodes may have purged the record, too. This field is the lowest log index that any of these nodes still has.
        /// `None` if no other node has purged the record.
        first: Option<u64>,
        /// Whether enough members have answered to say that no other one has the record.
        is_complete: bool,
    },
}

/// A node that has the record.
pub(super) struct Holder {
    pub(super) id: RaftId,
    endpoint: Arc<dyn Endpoint>,
}

impl OtherLogs {
    pub(crate) fn new(group: GroupId, consensus: Consensus, peers: Arc<Peers>) -> Self {
        OtherLogs { group, consensus, peers, silent: Mutex::default() }
    }

    /// Notes which members are silent. Returns whether the answers are enough; see the module.
    fn are_enough(&self, membership: &Membership, answers: &[(RaftId, Status)]) -> bool {
        let has_answered =
            |id: RaftId| id == self.peers.local() || answers.iter().any(|(from, _)| *from == id);
        let (mut silent, now) = (lock(&self.silent), Instant::now());
        let earlier = std::mem::take(&mut *silent);
        for id in membership.members.keys().copied().filter(|id| !has_answered(*id)) {
            let since =
                earlier.get(&id).filter(|(_, last)| last.until(now) < MEMORY).map(|(since, _)| *since);
            silent.insert(id, (since.unwrap_or(now), now));
        }
        membership.is_majority(has_answered) && silent.values().all(|(since, _)| since.until(now) >= PATIENCE)
    }

    /// For each other member, a call that returns its status if it answers.
    fn statuses<'a>(&'a self, membership: &'a Membership) -> Vec<BoxFuture<'a, Option<(RaftId, Status)>>> {
        let mut calls: Vec<BoxFuture<'a, _>> = Vec::new();
        for &id in membership.members.keys() {
            if id != self.peers.local() && !planted::is(Bug::AskNoOtherLog) {
                calls.push(Box::pin(async move {
                    self.peers.status(id, membership, REPLY_TIMEOUT).await.map(|status| (id, status))
                }));
            }
        }
        calls
    }

    /// The other members whose history begins before `first`, each with its own beginning.
    pub(super) async fn with_history_before(&self, first: u64) -> Vec<(NodeId, u64)> {
        let membership = self.consensus.membership();
        let answers = join_all(self.statuses(&membership)).await;
        let beginnings =
            answers.into_iter().flatten().filter_map(|(_, status)| Some((status.id, status.history?.first)));
        beginnings.filter(|(_, other)| *other < first).collect()
    }

    /// Passes a registration on to all other members. Returns those that have not confirmed it.
    pub(super) async fn register(&self, name: &str, need: Option<Need>) -> Vec<NodeId> {
        let membership = &self.consensus.membership();
        let asked = membership.members.keys().filter(|id| **id != self.peers.local()).map(|id| async move {
            let question = Question::Register { name: name.to_owned(), need, incarnation: id.incarnation };
            let request = HistoryRequest { cluster: ClusterName::default(), group: self.group, question };
            let endpoint = self.peers.endpoint_of(*id, membership);
            let reply = self.peers.in_time(*id, REPLY_TIMEOUT, ask_node(&*endpoint, request, &|_| {})).await;
            (!matches!(reply, Ok(Ok(HistoryReply::Registered(_))))).then_some(id.node)
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Asks all other members whether they can send the record `index`. Returns as soon as one can that is not among `tried`.
    pub(super) async fn search(&self, index: u64, content: Content, tried: &[RaftId]) -> Search {
        let first_of = |status: &Status| match content {
            Content::Entries => Some(status.first),
            Content::Outputs => Some(status.history?.first + 1),
        };
        let membership = self.consensus.membership();
        let mut asked = FuturesUnordered::from_iter(self.statuses(&membership));
        let mut answers = Vec::new();
        while let Some(answer) = asked.next().await {
            let Some((id, status)) = answer else { continue };
            lock(&self.silent).remove(&id);
            let holds = first_of(&status).is_some_and(|first| (first..=status.applied).contains(&index));
            if holds && !tried.contains(&id) {
                return Search::Found(Holder { id, endpoint: self.peers.endpoint_of(id, &membership) });
            }
            answers.push((id, status));
        }
        let is_complete =
            self.are_enough(&self.consensus.membership(), &answers) || planted::is(Bug::AskNoOtherLog);
        // Only a log that begins after `index` has purged the record. A log that begins earlier either has the record, or has not received
        // it yet.
        let first =
            answers.iter().filter_map(|(_, status)| first_of(status)).filter(|first| *first > index).min();
        Search::Missing { first, is_complete }
    }

    /// Subscribes to the log of another node, from the record `from` on.
    ///
    /// By now, that node may have purged the record, too. In this case, it subscribes to the log of a third node. Such a chain of nodes
    /// never forms a circle, because a log never gets a purged record back.
    pub(super) async fn follow(
        &self,
        node: &Holder,
        from: u64,
        content: Content,
    ) -> Option<Replies<SubscribeReply>> {
        let request = SubscribeRequest {
            cluster: ClusterName::default(),
            group: self.group,
            from,
            if_purged: IfPurged::Tell,
            with_outputs: content == Content::Outputs,
            events: None,
            incarnation: node.id.incarnation,
        };
        self.peers.in_time(node.id, REPLY_TIMEOUT, node.endpoint.subscribe(request)).await.ok()?.ok()
    }
}
