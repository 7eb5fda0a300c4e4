//! Lets a sleeping leader take a write without a round trip.
//!
//! openraft refuses a proposal unless a majority has lately answered the leader, so that a leader which is cut off appends nothing in
//! vain. A sleeping group has no such answers, but the pulses of its members' nodes say the same. So while the leader wakes, it answers
//! openraft's heartbeats itself for each member that sends pulses: it *vouches* for that member.
//!
//! # Invariants
//!
//! - Such an answer proves nothing about the member's term. So [`Followers`](super::followers::Followers) never records it, and it
//!   confirms no read and grants no lease. It acknowledges no entry either, because openraft takes only the time from a heartbeat.
//! - A read that waits for heartbeats gets real ones: nobody vouches meanwhile.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::raft::on_demand::Busy;

/// Counts what waits for a leader's heartbeats.
#[derive(Debug, Default)]
pub(crate) struct Vouching {
    wakes: AtomicU32,
    reads: AtomicU32,
}

impl Vouching {
    /// Allows vouching until the result is dropped.
    pub(in crate::raft) fn allow(&self) -> Busy<'_> {
        Busy::count_in(Some(&self.wakes))
    }

    /// Forbids it until the result is dropped.
    pub(in crate::raft) fn forbid(&self) -> Busy<'_> {
        Busy::count_in(Some(&self.reads))
    }

    pub(in crate::raft) fn is_allowed(&self) -> bool {
        self.wakes.load(Ordering::SeqCst) > 0 && self.reads.load(Ordering::SeqCst) == 0
    }
}
