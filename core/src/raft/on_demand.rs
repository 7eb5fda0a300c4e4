//! Consensus without a regular tick, for the further groups of a node. [`crate::node`] decides when such a group sleeps.
//!
//! The leader sends no regular heartbeats, so its lease ends when the group is quiet. openraft refuses proposals without a lease. So the
//! leader renews the lease before the first proposal after a pause. This costs one round trip.
//!
//! openraft's `quorum_loss_probe_interval` is off in these groups, because it would hold that renewal back. [`Probes`] replaces it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::Notify;

use super::Consensus;
use crate::format::entry::EntryId;
use crate::format::identity::RaftId;
use crate::planted::{self, Bug};
use crate::ports::runtime::{self, Instant, Signal, lock};
use crate::ports::transport::{Confirm, Role};

/// The state that a group needs to sleep and to wake.
#[derive(Debug, Default)]
pub(crate) struct OnDemand {
    /// Whether a request has needed the leader since the last call of [`OnDemand::take_demand`].
    has_demand: AtomicBool,
    demand: Notify,
    is_asleep: AtomicBool,
    wakes: Signal,
    /// Number of [`Heartbeats`] values.
    heartbeats: AtomicU32,
    /// A term, and a time until which this leader's lease in that term needs no renewal.
    lease: Mutex<Option<(u64, Instant)>>,
    probes: Mutex<Probes>,
    /// The last term in which this node has begun to transfer its leadership. It then serves nothing until an election.
    pub(super) transfers_in: AtomicU64,
}

impl OnDemand {
    /// Returns whether a request has needed the leader since the last call.
    pub(crate) fn take_demand(&self) -> bool {
        self.has_demand.swap(false, Ordering::SeqCst)
    }

    /// Waits until [`OnDemand::take_demand`] would return `true`. Only one task may wait.
    pub(crate) async fn until_demand(&self) {
        while !self.has_demand.load(Ordering::SeqCst) {
            self.demand.notified().await;
        }
    }

    pub(crate) fn set_asleep(&self, is_asleep: bool) {
        if self.is_asleep.swap(is_asleep, Ordering::SeqCst) && !is_asleep {
            self.wakes.raise();
        }
    }

    /// Whether the leader of `term` has begun to transfer its leadership.
    pub(crate) fn is_transferring(&self, term: u64) -> bool {
        self.transfers_in.load(Ordering::SeqCst) == term
    }

    /// Whether somebody needs regular heartbeats.
    pub(crate) fn wants_heartbeats(&self) -> bool {
        self.heartbeats.load(Ordering::SeqCst) > 0
    }
}

/// Mutes a leader whose heartbeats no majority answers. Otherwise a leader that can send but not receive would prevent elections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Probes {
    #[default]
    Answered,
    Since(Instant),
    MutedUntil(Instant),
}

impl Probes {
    /// Whether the leader may send a heartbeat now. `is_answered` says whether a majority has answered a message since a given time.
    fn allow(&mut self, now: Instant, lease: Duration, is_answered: impl Fn(Instant) -> bool) -> bool {
        *self = match *self {
            Probes::MutedUntil(end) if now < end => *self,
            Probes::Since(first) if !is_answered(first) && first.until(now) < lease => *self,
            // After a longer pause, the followers have already had their time.
            Probes::Since(first) if !is_answered(first) && first.until(now) < lease * 3 => {
                Probes::MutedUntil(now + lease * 3)
            }
            _ => Probes::Since(now),
        };
        matches!(self, Probes::Since(_))
    }
}

/// While a value of this type exists, the leader sends regular heartbeats. So it knows which members answer.
pub(crate) struct Heartbeats<'a>(Option<&'a OnDemand>);

impl Drop for Heartbeats<'_> {
    fn drop(&mut self) {
        if let Some(on_demand) = self.0 {
            on_demand.heartbeats.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl Consensus {
    /// `None` in the node's first group, which never sleeps.
    pub(crate) fn on_demand(&self) -> Option<&OnDemand> {
        self.on_demand.as_deref()
    }

    /// Reports that a request needs the leader. Wakes this replica.
    pub(crate) fn wake(&self) {
        if let Some(on_demand) = self.on_demand()
            && !planted::is(Bug::SleepThroughDemand)
            && !on_demand.has_demand.swap(true, Ordering::SeqCst)
        {
            on_demand.demand.notify_one();
        }
    }

    /// Whether this replica sleeps. It then leads, or has no reason to doubt its leader, or cannot reach a majority anyway.
    pub(crate) fn is_asleep(&self) -> bool {
        self.on_demand().is_some_and(|on_demand| on_demand.is_asleep.load(Ordering::SeqCst))
    }

    /// Waits while this replica sleeps.
    pub(crate) async fn until_awake(&self) {
        if let Some(on_demand) = self.on_demand() {
            let wakes = on_demand.wakes.count();
            if self.is_asleep() {
                on_demand.wakes.after(wakes).await;
            }
        }
    }

    /// Makes a leader send regular heartbeats until the result is dropped.
    pub(crate) async fn keep_heartbeats(&self) -> Heartbeats<'_> {
        let Some(on_demand) = self.on_demand() else { return Heartbeats(None) };
        on_demand.heartbeats.fetch_add(1, Ordering::SeqCst);
        let heartbeats = Heartbeats(Some(on_demand));
        self.wake();
        self.send_heartbeat().await;
        heartbeats
    }

    /// Sends each member a heartbeat, if this node leads.
    pub(crate) async fn send_heartbeat(&self) {
        if self.may_probe() {
            // An error means that consensus has stopped.
            let _ = self.raft().trigger().heartbeat().await;
        }
    }

    /// Starts or stops the election timer.
    pub(crate) fn set_ticks(&self, is_on: bool) {
        self.raft().runtime_config().tick(is_on);
    }

    /// Whether a member has answered a message that this leader sent since `since`, and then knew that `committed` is committed.
    pub(crate) fn has_informed(&self, id: RaftId, committed: Option<EntryId>, since: Instant) -> bool {
        self.followers.get(id).is_informed(self.leadership().term, committed, since)
    }

    /// Whether this node may send heartbeats now.
    pub(super) fn may_probe(&self) -> bool {
        let (Some(on_demand), now) = (self.on_demand(), Instant::now()) else { return true };
        let leadership = self.leadership();
        if leadership.role != Role::Leader {
            return true;
        }
        let is_answered = |since| self.is_answered(leadership.term, |sent| sent >= since);
        let mut probes = lock(&on_demand.probes);
        if self.is_answered(leadership.term, |sent| sent.until(now) < self.lease) {
            *probes = Probes::Answered;
            return true;
        }
        probes.allow(now, self.lease, is_answered)
    }

    fn is_answered(&self, term: u64, counts: impl Fn(Instant) -> bool) -> bool {
        self.followers.confirm(&self.membership(), *self.raft().node_id(), term, counts)
    }

    /// Renews this leader's lease if it is about to end. If that fails, openraft refuses the caller's next step.
    pub(super) async fn renew_lease(&self) {
        let Some(on_demand) = self.on_demand() else { return };
        self.wake();
        let (leadership, now) = (self.leadership(), Instant::now());
        let is_known =
            lock(&on_demand.lease).is_some_and(|(term, until)| term == leadership.term && now < until);
        if is_known || leadership.role != Role::Leader {
            return;
        }
        if self.is_answered(leadership.term, |sent| sent.until(now) < self.lease / 2) {
            return *lock(&on_demand.lease) = Some((leadership.term, now + self.lease / 4));
        }
        // The answers to entries in flight renew the lease, too.
        let last = self.raft().metrics().borrow_watched().last_log_index;
        if last <= self.committed().map(|committed| committed.raft_index) {
            crate::sometimes!("a sleeping leader renews its lease");
            let _ = runtime::timeout(self.lease, Box::pin(self.read_index(Confirm::Quorum))).await;
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(500);

    #[test]
    fn leader_without_answers_is_muted_for_longer_than_an_election_takes() {
        let (mut probes, start) = (Probes::default(), Instant::now());
        let allowed: Vec<u64> = (0..25)
            .filter(|step| probes.allow(start + Duration::from_millis(step * 100), LEASE, |_| false))
            .collect();
        assert_eq!(allowed, [0, 1, 2, 3, 4, 20, 21, 22, 23, 24]);
    }

    #[test]
    fn leader_with_answers_is_never_muted() {
        let (mut probes, start) = (Probes::default(), Instant::now());
        assert!((0..10).all(|step| probes.allow(start + LEASE * step, LEASE, |_| true)));
    }
}
