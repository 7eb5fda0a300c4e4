//! A follower's side of the lease: if an append asks for a lease, the follower promises to elect nobody else for a while.
//!
//! openraft keeps a lease of one election timeout after *each* append. But a leader asks only from its first lease read until the end
//! of its term, and with fast failover it relies on only a fifth of that time. Once the leader seems dead, a follower *waives* the part
//! of openraft's lease that it has not promised. `tests/models/leases.rs` has the model.
//!
//! The nodes' election timeouts may differ, and a node's own may change with a restart. So no leader relies on more than
//! [`LEASE_MAX`]. A follower with a shorter timeout keeps its promise for that long, until the leader has named its lease.
//!
//! # Invariants
//!
//! - A promise lasts at least as long as the lease on which its leader relies.
//! - A follower waives only after its last promise has ended. So a wrong suspicion is harmless.
//! - After a waiver, openraft keeps no lease for the rest of the term. If the leader returns, this module keeps it.
//! - No append reaches openraft between a check of the promise and the vote that relies on it.
//! - Without its lease, openraft's timer fires half an election timeout after an append. Such a pre-vote is held back until the usual
//!   time, and so are the late replies to an earlier one. An append cancels a pre-vote in progress.

use std::time::Duration;

use openraft::raft::TransferLeaderRequest;
use tokio::sync::Mutex;

use crate::planted::{self, Bug};
use crate::ports::log_store::Vote;
use crate::ports::runtime::{Instant, Reading, Signal, lock};
use crate::raft::consensus::Consensus;
use crate::raft::types::{Types, to_raft_vote};

/// With fast failover, a leader's lease is the election timeout divided by this number.
pub(in crate::raft) const SHORT_LEASES_PER_ELECTION: u32 = 5;

/// Before a waiver, the leader must be silent for the election timeout divided by this number. Meanwhile, its last appends arrive, and
/// the other followers notice its death, too.
const SILENCES_PER_ELECTION: u32 = 50;

/// The longest lease on which any leader relies. Followers of this release count on it, so it must never grow.
pub(in crate::raft) const LEASE_MAX: Duration = Duration::from_millis(500);

/// What the tasks of one replica share about the end of a leadership.
#[derive(Debug)]
pub(crate) struct Succession {
    pub(super) promise: Mutex<Promise>,
    /// Held while this replica waits for the lease of a dead leader to end.
    pub(super) outlasting: Mutex<()>,
    /// A term, and the time until which this replica leaves the election to another one.
    pub(super) making_way: std::sync::Mutex<Option<(u64, Instant)>>,
    /// Raised when a stream of appends has ended.
    pub(crate) closed_streams: Signal,
    /// Raised when a candidate cannot get this replica's vote, because its log is shorter.
    pub(crate) lagging_candidates: Signal,
}

impl Succession {
    /// The promise begins at `start`, because the node may have answered an append just before a restart. `followed` is the
    /// term of the leader that it followed then.
    pub(in crate::raft) fn new(election: Duration, start: Reading, followed: Option<u64>) -> Succession {
        Succession {
            promise: Mutex::new(Promise { followed, ..Promise::new(election, start) }),
            outlasting: Mutex::default(),
            making_way: std::sync::Mutex::default(),
            closed_streams: Signal::default(),
            lagging_candidates: Signal::default(),
        }
    }

    /// Whether openraft's timer has begun a pre-vote against the leader of `term` too early, because of a waiver, a distant
    /// successor or a short election timeout.
    pub(in crate::raft) async fn is_premature(&self, term: u64, now: Reading) -> bool {
        let promise = self.promise.lock().await;
        let has_waived_in_vain = promise.has_returned(term)
            && now < promise.last_append + promise.election * 3 / 2
            && !planted::is(Bug::WaiveForGood);
        let makes_way =
            lock(&self.making_way).is_some_and(|(of_term, end)| of_term == term && Instant::now() < end);
        has_waived_in_vain || makes_way || promise.is_extended(term, now)
    }
}

/// See the module. This type reads no clock.
#[derive(Debug)]
pub(super) struct Promise {
    election: Duration,
    last_append: Reading,
    /// The last append that has asked for a lease.
    last_asked: Reading,
    /// The latest term in which this replica has followed a leader.
    followed: Option<u64>,
    /// A term, and the lease that its leader has named.
    named: Option<(u64, Duration)>,
    /// A term, and the shortened length of the promise to its leader.
    shortened: Option<(u64, Duration)>,
    /// The term and the time of the last waiver.
    waived: Option<(u64, Reading)>,
}

impl Promise {
    fn new(election: Duration, start: Reading) -> Promise {
        Promise {
            election,
            last_append: start,
            last_asked: start,
            followed: None,
            named: None,
            shortened: None,
            waived: None,
        }
    }

    fn note_append(&mut self, term: u64, asks_for_lease: bool, now: Reading) {
        self.last_append = now;
        if asks_for_lease {
            self.last_asked = now;
        }
        self.followed = self.followed.max(Some(term));
    }

    fn shorten(&mut self, term: u64, leaders_lease: Duration) {
        // The margin allows for clocks that run at different rates.
        let length = leaders_lease.saturating_add(leaders_lease / 5);
        if length < self.election {
            self.shortened = Some((term, length));
        }
    }

    /// The length of openraft's own lease. openraft takes each append a moment after this type.
    fn whole_length(&self) -> Duration {
        self.election + self.election / 50
    }

    fn whole_end(&self) -> Reading {
        self.last_append + self.whole_length()
    }

    /// The end of the lease on which the leader of `term` may rely, if that is longer than openraft's.
    fn extended_end(&self, term: u64) -> Option<Reading> {
        let lease = match self.named {
            Some((of_term, lease)) if of_term == term => lease.min(LEASE_MAX),
            _ => LEASE_MAX,
        };
        (self.followed == Some(term) && lease > self.election).then(|| self.last_asked + lease + lease / 50)
    }

    fn is_extended(&self, term: u64, now: Reading) -> bool {
        self.extended_end(term).is_some_and(|end| now < end)
    }

    /// The time from which the leader of `term` no longer relies on this follower.
    fn end(&self, term: u64) -> Reading {
        match self.shortened {
            Some((of_term, length)) if of_term == term => self.last_asked + length,
            _ => self.extended_end(term).unwrap_or(self.last_asked + self.whole_length()),
        }
    }

    /// Whether the leader of `term` has sent an append since a waiver.
    pub(super) fn has_returned(&self, term: u64) -> bool {
        self.waived.is_some_and(|(of_term, at)| of_term == term && self.last_append >= at)
    }

    /// Whether the leader of `term` holds a lease that openraft does not know of.
    pub(super) fn has_hidden_lease(&self, term: u64, now: Reading) -> bool {
        let has_waived_in_vain =
            self.has_returned(term) && now < self.whole_end() && !planted::is(Bug::WaiveForGood);
        has_waived_in_vain || self.is_extended(term, now)
    }
}

impl Consensus {
    /// Call this before consensus gets an append from the leader of `term`.
    pub(crate) async fn note_append(&self, term: u64, asks_for_lease: bool) {
        let mut promise = self.succession.promise.lock().await;
        promise.note_append(term, asks_for_lease, self.patience.now());
    }

    /// Whether this follower's promise can end sooner if it knows its leader's lease.
    pub(crate) fn may_shorten_promise(&self) -> bool {
        self.has_fast_failover || self.lease < LEASE_MAX
    }

    /// Notes that the leader of `term` relies on no more than this lease.
    pub(crate) async fn shorten_promise(&self, term: u64, leaders_lease: Duration) {
        let mut promise = self.succession.promise.lock().await;
        promise.named = Some((term, leaders_lease));
        if self.has_fast_failover {
            promise.shorten(term, leaders_lease);
        }
    }

    /// Waits until this follower may replace the leader of `term`, which seems dead. Returns `false` if an append has
    /// arrived meanwhile.
    pub(crate) async fn outlast_lease(&self, term: u64) -> bool {
        let _outlasting = self.succession.outlasting.lock().await;
        let (end, last_append) = {
            let promise = self.succession.promise.lock().await;
            (promise.end(term), promise.last_append)
        };
        let silence = self.lease / SILENCES_PER_ELECTION;
        self.patience.sleep_until(end.max(self.patience.now() + silence)).await;

        let mut promise = self.succession.promise.lock().await;
        let now = self.patience.now();
        if promise.last_append > last_append || now < promise.end(term) {
            return false;
        }
        // This replaces an earlier waiver that was in vain, even if no lease is left. That one would hold back the pre-vote.
        promise.waived = Some((term, now));
        if now < promise.whole_end()
            && let Some(vote) = self.vote_for_leader_of(term)
        {
            crate::sometimes!("a follower waives the rest of a lease");
            crate::sometimes!(promise.last_asked < last_append, "a follower waives a lease that nobody uses");
            // A transfer from the leader to itself only clears the lease. An error means that consensus has stopped.
            let transfer = TransferLeaderRequest::<Types>::new(to_raft_vote(vote), vote.node, None);
            let _ = self.raft().handle_transfer_leader(transfer).await;
        }
        true
    }

    /// This node's vote, if it still follows the leader of `term`.
    pub(super) fn vote_for_leader_of(&self, term: u64) -> Option<Vote> {
        let own = *self.raft().node_id();
        self.latest_vote().filter(|vote| vote.term == term && vote.committed && vote.node != own)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use openraft_rt::Instant;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn only_the_term_with_a_short_lease_ends_early() {
        let start = Reading::now();
        let mut promise = Promise::new(500 * MS, start);
        assert_eq!(promise.end(7), start + 510 * MS);
        promise.shorten(7, 100 * MS);
        assert_eq!(promise.end(7), start + 120 * MS);
        assert_eq!(promise.end(8), start + 510 * MS);
    }

    #[test]
    fn only_a_start_and_an_append_that_asks_begin_a_promise() {
        let start = Reading::now();
        let mut promise = Promise::new(500 * MS, start);
        promise.note_append(7, false, start + 100 * MS);
        assert_eq!(promise.end(7), start + 510 * MS);
        promise.note_append(7, true, start + 200 * MS);
        promise.note_append(7, false, start + 300 * MS);
        assert_eq!(promise.end(7), start + 710 * MS);
    }

    #[test]
    fn a_whole_lease_is_never_shortened() {
        let start = Reading::now();
        for lease in [500 * MS, Duration::MAX] {
            let mut promise = Promise::new(500 * MS, start);
            promise.shorten(7, lease);
            assert_eq!(promise.end(7), promise.whole_end());
        }
    }

    #[test]
    fn a_leader_that_returns_after_a_waiver_gets_its_lease_back() {
        let start = Reading::now();
        let mut promise = Promise::new(500 * MS, start);
        promise.waived = Some((7, start + 120 * MS));
        assert!(!promise.has_hidden_lease(7, start + 120 * MS));
        promise.last_append = start + 120 * MS;
        assert!(promise.has_hidden_lease(7, start + 600 * MS));
        assert!(!promise.has_hidden_lease(8, start + 600 * MS));
        assert!(!promise.has_hidden_lease(7, start + 630 * MS));
    }
}
