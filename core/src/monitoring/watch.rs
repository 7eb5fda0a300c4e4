//! Notifies a program when a node's role, leader, members or health change.

use std::collections::BTreeSet;

use crate::format::identity::NodeId;
use crate::ports::runtime::watch::{self, WatchReceiver};
use crate::ports::transport::{Health, Role};

/// The facts about a node that change rarely.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeState {
    /// The node's role. A node that has stopped is a follower.
    pub role: Role,
    /// The current term. If this node has lost and regained leadership, the term has grown.
    pub term: u64,
    /// The leader. `None` while the health is [`Health::NoLeader`] or [`Health::Stopped`].
    pub leader: Option<NodeId>,
    /// The members that vote.
    pub voters: BTreeSet<NodeId>,
    /// The members that do not vote.
    pub learners: BTreeSet<NodeId>,
    /// Whether the node can serve its clients.
    pub health: Health,
}

impl NodeState {
    pub(crate) fn at_start() -> Self {
        let (voters, learners) = Default::default();
        NodeState { role: Role::Follower, term: 0, leader: None, voters, learners, health: Health::NoLeader }
    }

    /// Whether this node is the leader, and a majority answers it.
    ///
    /// Do not use this as a lock. A leader notices only after two election timeouts that it is cut off. Another node may lead by then.
    pub fn leads(&self) -> bool {
        self.role == Role::Leader && self.leader.is_some()
    }
}

/// Watches a node for changes. Created by [`Node::watch`](crate::node::Node::watch).
///
/// ```no_run
/// # use lovebird_core::{node::Node, service::Service};
/// # async fn example<S: Service>(node: Node<S>) {
/// let mut watch = node.watch();
/// while let Some(state) = watch.next().await {
///     println!("leads: {}, health: {}, voters: {:?}", state.leads(), state.health, state.voters);
/// }
/// # }
/// ```
///
/// The node never waits for a watch. A slow reader skips states, but always gets the latest one.
#[derive(Clone, Debug)]
pub struct NodeWatch(watch::Receiver<NodeState>);

impl NodeWatch {
    pub(crate) fn new(mut states: watch::Receiver<NodeState>) -> Self {
        states.mark_changed();
        NodeWatch(states)
    }

    /// The first call returns the current state. Each later call waits for a change. The last state has [`Health::Stopped`]. After that,
    /// the result is `None`.
    ///
    /// You can drop the future and call this again without losing a change.
    pub async fn next(&mut self) -> Option<NodeState> {
        self.0.changed().await.ok()?;
        Some(self.0.borrow_and_update().clone())
    }
}
