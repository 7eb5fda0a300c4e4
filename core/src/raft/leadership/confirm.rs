//! Checks that a leader still leads before it answers a read.

use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};

use crate::format::identity::RaftId;
use crate::planted::{self, Bug};
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::{Confirm, Role};
use crate::raft::consensus::{Consensus, STOPPED};
use crate::raft::types::from_log_id;

impl Consensus {
    /// Whether a majority has answered the leader `own` within this time. Only for monitoring: the answer is too weak for a read.
    pub(crate) fn has_majority(&self, own: RaftId, within: Duration) -> bool {
        let (membership, term, now) = (self.membership(), self.leadership().term, Instant::now());
        self.followers.confirm(&membership, own, term, |sent| sent.until(now) <= within)
    }

    /// Whether an append to this follower has failed, and the follower has not answered since.
    pub(crate) fn is_suspect(&self, follower: RaftId) -> bool {
        self.followers.get(follower).is_suspect()
    }

    /// Tells the leader that a query or a subscriber on a follower waits for new commands.
    pub(crate) fn expedite_commits(&self, follower: RaftId) {
        self.followers.expedite_commits(follower);
    }

    /// Returns this leader's term, and an unconfirmed read index. The caller must check that no later leader exists. `None` if this
    /// node does not lead, or has not heard from a majority lately.
    pub(crate) async fn unconfirmed_read_index(&self) -> Option<(u64, u64)> {
        if planted::is(Bug::UnconfirmedRead) {
            return None;
        }
        let read = self.raft().get_local_read_linearizer(ReadPolicy::LeaseRead).await.ok()?;
        // openraft never chooses an entry before the first one of this leader's term.
        let entry = from_log_id(*read.read_log_id().log_id());
        Some((entry.term, entry.raft_index))
    }

    /// Makes sure that this node still leads. Returns the raft index that a replica must have applied before it answers a
    /// linearizable read.
    pub(crate) async fn read_index(&self, confirm: Confirm) -> Result<u64, String> {
        let unconfirmed = match confirm {
            Confirm::Quorum => planted::is(Bug::UnconfirmedRead),
            Confirm::Lease => planted::is(Bug::EndlessLease),
        };
        if unconfirmed && self.leadership().role == Role::Leader {
            return self.committed().map(|id| id.raft_index).ok_or("nothing is committed yet".to_owned());
        }
        self.wake();
        let (begun, term) = (Instant::now(), self.leadership().term);
        let wants_lease = confirm == Confirm::Lease && self.leadership().role == Role::Leader;
        if wants_lease {
            self.followers.ask_for_lease(term);
        }
        // The first lease read of a term finds no lease, and a short one ends between two heartbeats. The margin lets the lease last
        // until the check below.
        let is_lapsing = wants_lease && !self.has_lease(term, self.read_lease * 9 / 10);
        crate::sometimes!(is_lapsing, "a leader without a lease asks a quorum for a lease read");
        // A leader that misses a suspend of its machine would wake up, and trust a lease that has long ended.
        let confirm = if is_lapsing || !runtime::SEES_SUSPENDS { Confirm::Quorum } else { confirm };
        let policy = match confirm {
            Confirm::Quorum if self.is_cut_off() || !self.may_probe() => {
                return Err("no majority answers this leader".to_owned());
            }
            Confirm::Quorum => ReadPolicy::ReadIndex,
            Confirm::Lease => {
                self.renew_lease().await;
                ReadPolicy::LeaseRead
            }
        };
        let _real_heartbeats = self.followers.vouching.forbid();
        match self.raft().get_read_log_id(policy).await {
            Ok(_) if !self.is_confirmed_by_quorum(confirm, begun, term).await => {
                Err("no majority has confirmed that this node still leads".to_owned())
            }
            Ok((read, _)) => {
                crate::sometimes!(confirm == Confirm::Lease, "a leader trusts its lease");
                Ok(read.index())
            }
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
                crate::sometimes!(confirm == Confirm::Lease, "a read by lease is refused");
                Err("this node is not the leader".to_owned())
            }
            Err(RaftError::Fatal(_)) => Err(STOPPED.to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Whether this leader of a further group gets neither pulses nor answers from a majority. A request must then cause no heartbeat:
    /// a follower that asks whether this node still leads would take that for a yes, although it could be elected itself.
    pub(in crate::raft) fn is_cut_off(&self) -> bool {
        self.leadership().role == Role::Leader
            && !self.membership().is_majority(|id| self.peers.seems_up(id))
            && !self.has_majority(*self.raft().node_id(), self.patience.stretch(self.lease))
    }

    /// Whether this node leads, but knows that no majority answers it.
    pub(crate) fn lacks_quorum(&self) -> bool {
        // A further group may sleep. Its followers then send only the pulses of their nodes.
        if self.on_demand().is_some() {
            return self.is_cut_off();
        }
        self.leadership().role == Role::Leader
            && !self.has_majority(*self.raft().node_id(), self.patience.stretch(self.lease * 2))
    }

    /// The lease on which this node relies as the leader of `term`. A leadership never outlasts a restart, so the answer
    /// holds for the whole term.
    pub(crate) fn read_lease_in(&self, term: u64) -> Option<Duration> {
        let now = self.leadership();
        (now.role == Role::Leader && now.term == term).then_some(self.read_lease)
    }

    fn has_lease(&self, term: u64, length: Duration) -> bool {
        let length = if planted::is(Bug::TrustWholeLease) { self.lease } else { length };
        let counts = self.followers.within_lease(length, runtime::time_suspended());
        self.followers.grant_lease(&self.membership(), *self.raft().node_id(), term, counts)
    }

    /// Whether a majority has confirmed that this node leads in `term`. This check uses the node's own clock
    /// ([`Followers`](super::followers::Followers)).
    ///
    /// - For a quorum read, this function waits until a majority has answered messages that this node sent after `begun`.
    /// - For a lease read, this function does not wait. A majority must already have answered messages that this node sent at most one
    ///   lease length ago.
    async fn is_confirmed_by_quorum(&self, confirm: Confirm, begun: Instant, term: u64) -> bool {
        if confirm == Confirm::Lease {
            return self.has_lease(term, self.read_lease);
        }
        let (own, membership) = (*self.raft().node_id(), self.membership());
        let confirmed = async {
            loop {
                let answered = self.followers.answered();
                if self.leadership().term != term {
                    return false;
                }
                if self.followers.confirm(&membership, own, term, |sent| sent >= begun) {
                    return true;
                }
                answered.await;
            }
        };
        self.patience.timeout(self.lease * 2, confirmed).await.unwrap_or(false)
    }
}
