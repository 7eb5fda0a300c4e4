//! The proposer task. Each group has one proposer, and only the proposer sends proposals to consensus.
//!
//! While another node leads, the proposer forwards proposals to that node. While there is no leader, proposals wait until their deadlines.
//! While this node leads, the proposer follows the rules of the fence ([`crate::format::fence`]):
//!
//! 1. The proposer creates a new token and proposes the barrier.
//! 2. The proposer waits until *this node* has applied the barrier. While applying the barrier, the replica copies the state for the
//!    leader. The proposer continues with this copy ([`LeaderState`]), and continues log time ([`crate::raft::log_time::rules`]).
//! 3. The proposer combines queued proposals that may enter the log into one entry, as far as it has time for them ([`shedding`]).
//!    The entry gets the token and the next position. The proposer does not wait for the result of an entry before it makes the next entry.
//! 4. The proposer drops the working state after a failure, a change of leadership, or a panic of a primary's service. Then the proposer
//!    starts again with a new token.
//!
//! The proposer also writes version entries, and the wakes for the service's timers ([`wakes`]).
//!
//! The proposer sends one entry after the other and never cancels a send. So the log has the entries in the order of their positions.
//!
//! If consensus refuses an entry before appending it, the entry has no effect. If an entry is committed but not valid, the entry also has
//! no effect. In both cases, the clients get the outcome "not committed", and send their commands again in order. If an entry was appended
//! and its result was lost, the outcome is "unknown". A duplicate gets the reply that the replica has stored. Before the proposer sends
//! this reply, it waits until all its earlier entries are applied.

mod begin_leadership;
mod leader;
mod outcomes;
mod room;
mod seen_time;
mod shedding;
mod wakes;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::format::fence::Token;
use crate::format::identity::{ClusterId, GroupId, RaftId};
use crate::history::backups::Backups;
use crate::members::hand_over::ProposalPause;
use crate::members::version_upgrade::VersionUpgrade;
use crate::peers::Peers;
use crate::ports::log_store::LogStore;
use crate::ports::queue::Queue;
use crate::ports::runtime;
use crate::ports::transport::{ProposeOpen, Role};
use crate::raft::{Consensus, Leadership, LeadershipWatch};
use crate::replica::Replica;
use crate::write::door::Door;
use crate::write::forwarder::{End, forward_queued};
use crate::write::planner::Planner;
use crate::write::proposal::Proposal;
pub(crate) use shedding::ENTRY_TIME;

/// Interval at which proposals are checked for timeouts.
const TICK: Duration = Duration::from_millis(20);

/// Pause before a barrier is proposed again, or before commands are forwarded again after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// If the `clone` of a primary's service has panicked, the primary tries again after this pause.
const CLONE_PAUSE: Duration = Duration::from_millis(200);

/// Timeout for opening a stream to the leader.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// Creates unique tokens. Their counter begins at a random number, because a repair or a restore can turn any stored count back.
pub(crate) struct Tokens {
    id: RaftId,
    next: AtomicU64,
}

impl Tokens {
    pub(crate) fn new(id: RaftId) -> Self {
        Tokens { id, next: AtomicU64::new(runtime::random_u64()) }
    }

    fn create(&self) -> Token {
        let counter = self.next.fetch_add(1, Ordering::Relaxed);
        Token { node: self.id.node, incarnation: self.id.incarnation, counter }
    }
}

pub(crate) struct Proposer {
    pub(crate) origin: ClusterId,
    pub(crate) group: GroupId,
    pub(crate) consensus: Consensus,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) planner: Arc<Planner>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) queue: Arc<Queue<Proposal>>,
    pub(crate) pause: Arc<ProposalPause>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) tokens: Tokens,
    pub(crate) upgrade: Arc<VersionUpgrade>,
    /// `None` in a group without a name.
    pub(crate) door: Option<Arc<Door>>,
}

impl Proposer {
    /// Proposes or forwards commands until consensus has stopped.
    pub(crate) async fn run(self) {
        let mut watch = self.consensus.watch();
        loop {
            let now = watch.now();
            match now {
                Leadership { role: Role::Leader, term, .. } => self.lead(term, &mut watch).await,
                Leadership { leader: Some(leader), .. } if leader != self.peers.local() => {
                    self.forward(leader, now, &mut watch).await;
                }
                _ => self.wait_for_leader(&mut watch).await,
            }
            self.queue.expire();
            if watch.has_ended() || self.consensus.fatal().is_some() {
                return;
            }
        }
    }

    /// Waits until the leadership changes, or until queued proposals may have expired.
    async fn wait_for_leader(&self, watch: &mut LeadershipWatch) {
        let may_expire = async {
            self.queue.wait().await;
            self.consensus.wake();
            runtime::sleep(TICK).await;
        };
        tokio::select! {
            biased;
            _ = watch.changed() => {}
            () = may_expire => {}
        }
    }

    /// Waits for `future`, but only as long as this node leads in `term`. Returns `None` if the leadership ends first.
    async fn while_leading<T>(
        &self,
        term: u64,
        watch: &mut LeadershipWatch,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let mut future = pin!(future);
        loop {
            tokio::select! {
                biased;
                output = &mut future => return Some(output),
                alive = watch.changed() => {
                    if !alive || !leads(watch.now(), term) {
                        return None;
                    }
                }
                () = runtime::sleep(TICK) => {
                    self.queue.expire();
                }
            }
        }
    }

    /// Forwards proposals to the leader, until the leadership changes.
    async fn forward(&self, leader: RaftId, now: Leadership, watch: &mut LeadershipWatch) {
        let membership = self.consensus.membership();
        if !membership.members.contains_key(&leader) {
            return self.wait_for_leader(watch).await;
        }
        let endpoint = self.peers.endpoint_of(leader, &membership);
        let incarnation = leader.incarnation;
        let open = ProposeOpen { group: self.group, forwarded: true, incarnation, ..ProposeOpen::default() };
        // Waits for a proposal before opening a stream to the leader.
        tokio::select! {
            biased;
            _ = watch.changed() => return,
            () = self.queue.wait() => {}
        }
        let changed = async {
            while watch.changed().await {
                if watch.now() != now {
                    return;
                }
            }
        };
        let link = self.peers.pace.link(leader.node);
        // Only a replica that is awake doubts its leader.
        let wake = || self.consensus.wake();
        let records_max = || self.replica.cost().commands_in(ENTRY_TIME);
        match forward_queued(
            &endpoint,
            open,
            &self.queue,
            link.patience.sleep(OPEN_TIMEOUT),
            changed,
            wake,
            records_max,
        )
        .await
        {
            End::Interrupted => {}
            End::Broken(error) => {
                tracing::debug!(leader = leader.node, %error, "cannot forward commands to the leader");
                self.peers.report_failure(leader);
                runtime::sleep(RETRY_INTERVAL).await;
            }
            End::Refused => runtime::sleep(RETRY_INTERVAL).await,
        }
    }
}

fn leads(now: Leadership, term: u64) -> bool {
    now.role == Role::Leader && now.term == term
}
