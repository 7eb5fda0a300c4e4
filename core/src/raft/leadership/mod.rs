//! The current leader, and a watch for changes.

pub(super) mod confirm;
pub(super) mod followers;
pub(super) mod former_lease;

use futures_util::FutureExt;
use openraft::ServerState;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;

use super::types::{Types, from_raft_vote};
use crate::format::identity::RaftId;
use crate::ports::transport::Role;

/// The current leader and this node's role, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) role: Role,
    pub(crate) term: u64,
    pub(crate) leader: Option<RaftId>,
}

/// Watches the leadership for changes.
pub(crate) struct LeadershipWatch {
    metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    ended: bool,
}

impl LeadershipWatch {
    pub(super) fn new(metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>) -> Self {
        LeadershipWatch { metrics, ended: false }
    }

    /// Returns the current leadership. The next call of [`LeadershipWatch::changed`] waits for a change after this moment.
    pub(crate) fn now(&mut self) -> Leadership {
        // First mark the current value as seen, then read it. In the reverse order, a change between the two steps could be missed.
        if let Some(Err(_)) = self.metrics.changed().now_or_never() {
            self.ended = true;
        }
        leadership_of(&self.metrics.borrow_watched())
    }

    /// Waits for a change. Returns `false` if consensus has stopped.
    pub(crate) async fn changed(&mut self) -> bool {
        self.ended = self.metrics.changed().await.is_err();
        !self.ended
    }

    /// Whether consensus has ended. Also returns `true` after a panic in openraft's core. [`Consensus::fatal`](super::Consensus::fatal)
    /// does not notice such a panic, because openraft does not publish it. After such a panic, [`LeadershipWatch::now`] still returns the
    /// last known leadership.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended
    }
}

pub(super) fn leadership_of(metrics: &RaftServerMetrics<Types>) -> Leadership {
    let vote = from_raft_vote(&metrics.vote);
    let role = match metrics.state {
        ServerState::Leader => Role::Leader,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Follower | ServerState::Shutdown => Role::Follower,
    };
    Leadership { role, term: vote.term, leader: metrics.current_leader }
}
