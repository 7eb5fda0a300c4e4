//! Data that the leader stores for each follower, because openraft does not store it. All connections to the same follower share this data.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::vouching::Vouching;
use crate::collections::SmallMap;
use crate::format::entry::EntryId;
use crate::format::identity::{Membership, RaftId};
use crate::planted::{self, Bug};
use crate::ports::runtime::Instant;
use crate::ports::runtime::lock;
use crate::ports::transport::Acknowledged;

/// All followers that this node has sent a message to. Clones share the same data.
///
/// openraft's clock runs slower in a slow world, and knows of no suspend. So its own record of the answers cannot show that a lease still holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Followers {
    all: Arc<Mutex<SmallMap<RaftId, Arc<Follower>>>>,
    /// Wakes the waiting reads whenever a follower replies.
    answered: Arc<Notify>,
    /// The time for which the machine has been suspended, and the moment at which this was noticed.
    resumed: Arc<Mutex<(Duration, Option<Instant>)>>,
    /// The last term in which this node was asked for a lease read.
    leased_term: Arc<AtomicU64>,
    pub(in crate::raft) vouching: Arc<Vouching>,
}

impl Followers {
    pub(crate) fn get(&self, id: RaftId) -> Arc<Follower> {
        let make = || {
            Arc::new(Follower {
                notify: self.answered.clone(),
                leased_term: self.leased_term.clone(),
                ..Follower::default()
            })
        };
        lock(&self.all).entry(id).or_insert_with(make).clone()
    }

    /// Makes each further append of `term` ask for a lease.
    pub(crate) fn ask_for_lease(&self, term: u64) {
        self.leased_term.fetch_max(term, Ordering::Relaxed);
    }

    /// Sends a follower each new commit index at once, for the next [`COMMITS_AWAITED_FOR`].
    pub(crate) fn expedite_commits(&self, id: RaftId) {
        let Some(follower) = lock(&self.all).get(&id).cloned() else { return };
        // In the simulator, somebody reads on every node. With the full time, no run would hold anything back.
        let time = COMMITS_AWAITED_FOR / if cfg!(madsim) { 200 } else { 1 };
        *lock(&follower.awaits_commits_until) = Some(Instant::now() + time);
        follower.began_to_await.notify_waiters();
    }

    /// Ends the stream of entries to each follower that lacks the entry `raft_index`. Call this after asking consensus to purge this entry,
    /// and repeat it until the entry is gone. openraft then sends these followers a snapshot.
    pub(crate) fn stop_sending_up_to(&self, raft_index: u64) {
        for follower in lock(&self.all).values() {
            follower.held_min.store(raft_index, Ordering::Relaxed);
            follower.held_min_was_set.notify_waiters();
        }
    }

    /// The same for an entry that cannot be read. This also ends a stream that has sent all before that entry, and waits for it.
    pub(crate) fn stop_waiting_for(&self, raft_index: u64) {
        for follower in lock(&self.all).values() {
            follower.unreadable.store(raft_index, Ordering::Relaxed);
            follower.held_min_was_set.notify_waiters();
        }
    }

    /// Whether the voters have confirmed that the node `own` leads in `term`. For this, a majority of each set of voters must have answered
    /// a recent request. `counts` gets the time at which the leader sent a request, and returns whether this request is recent.
    pub(crate) fn confirm(
        &self,
        membership: &Membership,
        own: RaftId,
        term: u64,
        counts: impl Fn(Instant) -> bool,
    ) -> bool {
        self.is_majority(membership, own, term, |answers| answers.any.filter(|(_, sent)| counts(*sent)))
    }

    /// Like [`Followers::confirm`], but only requests that have asked for a lease count.
    pub(crate) fn grant_lease(
        &self,
        membership: &Membership,
        own: RaftId,
        term: u64,
        counts: impl Fn(Instant) -> bool,
    ) -> bool {
        self.is_majority(membership, own, term, |answers| answers.promise.filter(|(_, sent)| counts(*sent)))
    }

    fn is_majority(
        &self,
        membership: &Membership,
        own: RaftId,
        term: u64,
        counting: impl Fn(Answers) -> Option<(u64, Instant)>,
    ) -> bool {
        let followers = lock(&self.all);
        membership.is_majority(|id| {
            let answered = followers.get(&id).and_then(|follower| counting(*lock(&follower.answered)));
            id == own || answered.is_some_and(|(in_term, _)| in_term == term)
        })
    }

    /// Returns a test of whether an answer to a request that was sent at some time still grants a lease. The node's clock skips a
    /// suspend, so nothing from before one counts.
    pub(crate) fn within_lease(
        &self,
        lease: Duration,
        suspended: Duration,
    ) -> impl Fn(Instant) -> bool + use<> {
        let (mut resumed, now) = (lock(&self.resumed), Instant::now());
        if suspended > resumed.0 {
            *resumed = (suspended, Some(now));
        }
        let since = resumed.1;
        move |sent| sent.until(now) < lease && Some(sent) > since
    }

    /// Returns a future that completes at the next reply of any follower. The reply may arrive at any time after this call, even before the
    /// caller awaits the future.
    pub(crate) fn answered(&self) -> Notified<'_> {
        self.answered.notified()
    }
}

/// After a follower has asked for a read index, the leader holds back no commit index from it for this time.
pub(crate) const COMMITS_AWAITED_FOR: Duration = Duration::from_secs(1);

/// Timeouts grow until they suffice for a link of this speed.
const LINK_BYTES_PER_SECOND_MIN: usize = 32 << 10;

/// The latest requests that a follower has answered. Each has the leader's term, and the time at which the leader sent it.
#[derive(Clone, Copy, Debug, Default)]
struct Answers {
    any: Option<(u64, Instant)>,
    /// The latest one that has asked for a lease.
    promise: Option<(u64, Instant)>,
}

/// One follower.
#[derive(Debug, Default)]
pub(crate) struct Follower {
    /// Whether an append to this follower has failed since its last reply.
    suspect: AtomicBool,
    /// Whether an append to this follower has failed since it last acknowledged a new entry.
    has_stalled: AtomicBool,
    /// The last entry that this follower has acknowledged, and the leader's term at that time.
    acknowledged: Mutex<Option<Acknowledged>>,
    answered: Mutex<Answers>,
    leased_term: Arc<AtomicU64>,
    /// The accepted request with the latest news: the leader's term, the last entry that the request has shown to be committed, and the
    /// time at which the leader sent it.
    informed: Mutex<Option<(u64, Option<EntryId>, Instant)>>,
    /// Number of timeouts since this follower last answered a large message quickly.
    timeouts: AtomicU32,
    /// The stream to this follower goes on only if the follower holds the entry with this raft index.
    held_min: AtomicU64,
    /// The same, even for a stream without entries in flight.
    unreadable: AtomicU64,
    held_min_was_set: Notify,
    /// Notified when a reply arrives.
    notify: Arc<Notify>,
    awaits_commits_until: Mutex<Option<Instant>>,
    began_to_await: Notify,
}

impl Follower {
    /// Whether a query or a subscriber on this follower waits for new commands.
    pub(crate) fn awaits_commits(&self) -> bool {
        lock(&self.awaits_commits_until).is_some_and(|until| Instant::now() <= until)
    }

    /// Returns as soon as that is so.
    pub(crate) async fn until_commits_are_awaited(&self) {
        let began = self.began_to_await.notified();
        if !self.awaits_commits() {
            began.await;
        }
    }

    /// The timeout for the reply to a message of this size. It begins at `usual`, and doubles with each timeout. With a fixed timeout, the
    /// leader would send a large message over a slow link again and again.
    pub(crate) fn reply_timeout(&self, usual: Duration, bytes: usize) -> Duration {
        let longest = usual + Duration::from_secs((bytes / LINK_BYTES_PER_SECOND_MIN) as u64);
        longest.min(usual * (1 << self.timeouts.load(Ordering::Relaxed).min(10)))
    }

    /// Adapts the timeout. The leader has waited for the reply to a message of this size, and `waited` is `None` after a timeout.
    pub(crate) fn adapt_timeout(&self, usual: Duration, bytes: usize, waited: Option<Duration>) {
        match waited {
            _ if bytes < LINK_BYTES_PER_SECOND_MIN => {}
            None => _ = self.timeouts.fetch_add(1, Ordering::Relaxed),
            Some(waited) if waited < usual / 2 => self.timeouts.store(0, Ordering::Relaxed),
            Some(_) => {}
        }
    }

    /// Returns when [`Followers::stop_sending_up_to`] or [`Followers::stop_waiting_for`] ends this follower's stream. `last` returns the raft
    /// index at which the follower's log ends, if it is being sent entries. `sent` returns the one up to which the stream has come.
    pub(crate) async fn until_too_far_behind(
        &self,
        last: impl Fn() -> Option<u64>,
        sent: impl Fn() -> Option<u64>,
    ) {
        let lacks = |last: Option<u64>, entry: &AtomicU64| {
            last.is_some_and(|last| last < entry.load(Ordering::Relaxed))
        };
        loop {
            self.held_min_was_set.notified().await;
            if lacks(last(), &self.held_min) || lacks(last().or_else(&sent), &self.unreadable) {
                return;
            }
        }
    }

    /// Whether an append of `term` should ask this follower for a lease.
    pub(crate) fn is_asked_for_lease(&self, term: u64) -> bool {
        self.leased_term.load(Ordering::Relaxed) == term
    }

    /// The age of the latest request of `term` that this follower has answered.
    pub(crate) fn silence(&self, term: u64) -> Option<Duration> {
        let (_, sent) = lock(&self.answered).any.filter(|(of_term, _)| *of_term == term)?;
        Some(sent.until(Instant::now()))
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.suspect.load(Ordering::Relaxed)
    }

    pub(crate) fn suspect(&self, suspect: bool) {
        self.suspect.store(suspect, Ordering::Relaxed);
        self.has_stalled.fetch_or(suspect, Ordering::Relaxed);
    }

    pub(crate) fn has_stalled(&self) -> bool {
        self.has_stalled.load(Ordering::Relaxed)
    }

    /// Called when this follower has ended a stream without an answer to all of its entries.
    pub(crate) fn stall(&self) {
        self.has_stalled.store(true, Ordering::Relaxed);
    }

    /// Called when this follower has answered a request. The leader of `term` sent the request at the time `sent`. The answer shows that
    /// the follower accepts this leader.
    pub(crate) fn answer(&self, term: u64, sent: Instant, has_asked_for_lease: bool) {
        let mut answered = lock(&self.answered);
        answered.any = answered.any.max(Some((term, sent)));
        if has_asked_for_lease || planted::is(Bug::LeaseWithoutAsking) {
            answered.promise = answered.promise.max(Some((term, sent)));
        }
        drop(answered);
        self.notify.notify_waiters();
    }

    /// Called when this follower has accepted a request that shows the entry `committed` to be committed.
    pub(crate) fn inform(&self, term: u64, committed: Option<EntryId>, sent: Instant) {
        let mut informed = lock(&self.informed);
        *informed = (*informed).max(Some((term, committed, sent)));
    }

    /// Whether a request of `term`, sent since `since`, has told this follower that the entry `committed` is committed.
    pub(crate) fn is_informed(&self, term: u64, committed: Option<EntryId>, since: Instant) -> bool {
        lock(&self.informed)
            .is_some_and(|(of_term, known, sent)| of_term == term && known >= committed && sent >= since)
    }

    /// Called when this follower has acknowledged the entry `last` to the leader of `term`.
    pub(crate) fn acknowledge(&self, term: u64, last: EntryId) {
        let mut acknowledged = lock(&self.acknowledged);
        if acknowledged.is_none_or(|before| (before.term, before.last) < (term, last)) {
            *acknowledged = Some(Acknowledged { term, last });
            self.has_stalled.store(false, Ordering::Relaxed);
        }
    }

    /// The last entry that this follower has acknowledged to the leader of `term`.
    pub(crate) fn acknowledged(&self, term: u64) -> Option<EntryId> {
        let acknowledged = *lock(&self.acknowledged);
        acknowledged.filter(|acknowledged| acknowledged.term == term).map(|acknowledged| acknowledged.last)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn a_suspend_ends_a_lease() {
        let (followers, before, hour) = (Followers::default(), Instant::now(), Duration::from_secs(3600));
        assert!(followers.within_lease(hour, Duration::ZERO)(before));
        assert!(!followers.within_lease(hour, 2 * hour)(before));
        assert!(!followers.within_lease(hour, 2 * hour)(before));
        assert!(followers.within_lease(hour, 2 * hour)(Instant::now() + Duration::from_millis(1)));
    }
}
