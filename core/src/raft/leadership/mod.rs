//! The current leader, and a watch for changes.

pub(super) mod confirm;
pub(super) mod elections;
pub(super) mod followers;
pub(super) mod promise;
pub(super) mod vouching;

use futures_util::FutureExt;
use openraft::ServerState;
use openraft::alias::{LogIdOf, VoteOf, WatchReceiverOf};
use openraft::async_runtime::{WatchReceiver, WatchSender};
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::TypeConfigExt;

use super::types::{Types, from_raft_vote};
use crate::format::identity::RaftId;
use crate::ports::runtime;
use crate::ports::transport::Role;

/// The current leader and this node's role, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) role: Role,
    pub(crate) term: u64,
    pub(crate) leader: Option<RaftId>,
}

/// Watches the leadership, the vote and the membership for changes.
#[derive(Clone)]
pub(crate) struct LeadershipWatch {
    metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    changes: WatchReceiverOf<Types, ()>,
    seen: Option<Watched>,
    ended: bool,
}

/// The ids are those of the last membership, and of the last committed one.
type Watched = (Leadership, VoteOf<Types>, [Option<LogIdOf<Types>>; 2]);

fn watched(metrics: &RaftServerMetrics<Types>) -> Watched {
    let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
    (leadership_of(metrics), metrics.vote, memberships.map(|membership| *membership.log_id()))
}

impl LeadershipWatch {
    /// A follower's metrics change with each message of its leader. So only one task waits for them, and wakes all clones if needed.
    pub(super) fn start(mut metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>) -> Self {
        let (wake, changes) = Types::watch_channel(());
        let watch = LeadershipWatch { metrics: metrics.clone(), changes, seen: None, ended: false };
        runtime::spawn(async move {
            let mut last = None;
            while metrics.changed().await.is_ok() {
                let now = watched(&metrics.borrow_and_update());
                wake.send_if_modified(|()| last.replace(now) != Some(now));
            }
        });
        watch
    }

    /// Returns the current leadership. The next call of [`LeadershipWatch::changed`] waits for a change after this moment.
    pub(crate) fn now(&mut self) -> Leadership {
        if let Some(Err(_)) = self.metrics.changed().now_or_never() {
            self.ended = true;
        }
        self.seen.insert(watched(&self.metrics.borrow_watched())).0
    }

    /// Waits for a change. Returns `false` if consensus has stopped.
    pub(crate) async fn changed(&mut self) -> bool {
        while self.changes.changed().await.is_ok() {
            let now = watched(&self.metrics.borrow_watched());
            if self.seen.replace(now) != Some(now) {
                return true;
            }
        }
        self.ended = true;
        false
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
