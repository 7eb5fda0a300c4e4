//! The zones of the nodes. Each node has its own from its settings, and asks for those of the others.
//!
//! Nothing stores them. A node whose zone is unknown counts as a zone of its own, so it never causes a move.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use super::Peers;
use crate::format::identity::{Membership, NodeId, RaftId};
use crate::ports::runtime::{join_all, lock};
use crate::ports::transport::calls;

/// Timeout for the answer of another member.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Default)]
pub(crate) struct Zones {
    own: Option<String>,
    /// The last answer of each member. An empty text stands for a member without a zone.
    known: Mutex<BTreeMap<NodeId, String>>,
}

impl Zones {
    pub(crate) fn new(own: Option<String>) -> Zones {
        Zones { own, known: Mutex::default() }
    }

    pub(crate) fn own(&self) -> Option<String> {
        self.own.clone()
    }

    pub(crate) fn known(&self) -> BTreeMap<NodeId, String> {
        lock(&self.known).clone()
    }

    /// Asks the members of the first group that `may_answer`. A silent one keeps its last answer.
    pub(crate) async fn refresh(
        &self,
        peers: &Peers,
        membership: &Membership,
        may_answer: impl Fn(RaftId) -> bool,
    ) {
        let ask = |id: RaftId| async move {
            if id == peers.local() {
                return Some((id.node, self.own()));
            }
            let node = peers.endpoint_of(id, membership);
            let zone =
                peers.in_time(id, REPLY_TIMEOUT, calls::zone(&*node, peers.route(id))).await.ok()?.ok()?;
            Some((id.node, zone))
        };
        let asked: Vec<RaftId> = membership.members.keys().copied().filter(|id| may_answer(*id)).collect();
        let answers = join_all(asked.into_iter().map(ask)).await;
        let mut known = lock(&self.known);
        known.retain(|node, _| membership.members.keys().any(|id| id.node == *node));
        known.extend(answers.into_iter().flatten().map(|(node, zone)| (node, zone.unwrap_or_default())));
    }
}
