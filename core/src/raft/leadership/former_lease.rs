//! The lease that this node gave to a leader before the node restarted.
//!
//! While a leader has a lease, it answers lease reads without asking other nodes. Such reads are safe, because a majority of the voters has
//! made a promise: these voters elect no other leader for one election timeout. openraft stores this promise only in memory. After a
//! restart, a voter would forget its promise and could vote for another leader at once. Then the old leader could answer reads with stale
//! data.
//!
//! So a restarted node neither votes nor stands for election for one election timeout. In two cases, the node need not wait, because it
//! cannot have given a lease to another node:
//!
//! - The node has stored no vote, or its vote is not marked as committed. A node marks the vote as committed before it first replies to an
//!   elected leader.
//! - The stored vote is for this node itself. In this case, this node was the leader, so it did not give a lease to another node.
//!
//! While the node waits, it still grants a vote in two cases:
//!
//! - The request comes from the former leader. A node that asks for votes does not lead, so nobody uses the old lease any more. So after a
//!   restart of the whole cluster, the former leader can be elected at once. If the former leader is down or lacks entries, the other nodes
//!   must wait before they can elect another leader.
//! - The leader is transferring its leadership to the candidate, and has given up its lease.

use std::time::Duration;

use crate::format::identity::RaftId;
use crate::planted::{self, Bug};
use crate::ports::log_store::Vote;
use crate::ports::runtime::Instant;
use crate::ports::transport::VoteRequest;

/// Clocks run at slightly different rates, so the node waits a little longer than the lease. The extra time is the length of the lease
/// divided by this number.
const CLOCK_MARGIN: u32 = 10;

/// A lease that may still be valid. See the module documentation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FormerLease {
    leader: RaftId,
    ends: Instant,
}

impl FormerLease {
    /// Returns the lease that the node `local` may have given before it restarted. `vote` is the vote that the node has stored, and `now`
    /// is the time of the restart. Returns `None` if no such lease can still be valid.
    pub(crate) fn new(vote: Option<Vote>, local: RaftId, now: Instant, lease: Duration) -> Option<Self> {
        let is_remembered = !planted::is(Bug::ForgetLease);
        let vote = vote.filter(|vote| vote.committed && vote.node != local && is_remembered)?;
        Some(FormerLease { leader: vote.node, ends: now + lease + lease / CLOCK_MARGIN })
    }

    /// Whether this node must still refuse to vote at the time `now`.
    pub(crate) fn forbids(&self, request: &VoteRequest, now: Instant) -> bool {
        now < self.ends && request.vote.node != self.leader && !request.leadership_transfer
    }

    /// The time from `now` until the lease ends.
    pub(crate) fn remaining(&self, now: Instant) -> Duration {
        now.until(self.ends)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(1);

    fn id(node: u64) -> RaftId {
        RaftId::new(node, node)
    }

    fn request(node: u64, leadership_transfer: bool) -> VoteRequest {
        VoteRequest {
            vote: Vote { term: 9, node: id(node), committed: false },
            last: None,
            leadership_transfer,
            runs: Vec::new(),
        }
    }

    #[test]
    fn only_a_vote_for_another_leader_leaves_a_lease() {
        let now = Instant::now();
        let left = |vote| FormerLease::new(vote, id(1), now, LEASE).is_some();
        let vote = |node, committed| Some(Vote { term: 3, node: id(node), committed });
        assert!(left(vote(2, true)));
        assert!(!left(vote(2, false)) && !left(vote(1, true)) && !left(vote(1, false)) && !left(None));
    }

    #[test]
    fn only_the_leader_and_its_heir_get_a_vote_before_the_lease_ends() {
        let now = Instant::now();
        let vote = Vote { term: 3, node: id(2), committed: true };
        let lease = FormerLease::new(Some(vote), id(1), now, LEASE).unwrap();
        assert!(lease.forbids(&request(3, false), now + LEASE));
        assert!(!lease.forbids(&request(3, true), now));
        assert!(!lease.forbids(&request(2, false), now));
        assert!(!lease.forbids(&request(3, false), now + LEASE * 2));
        assert!(lease.remaining(now) > LEASE && lease.remaining(now + LEASE * 2).is_zero());
    }
}
