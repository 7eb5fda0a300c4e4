//! Consensus without regular heartbeats, for the further groups of a node. [`crate::node`] decides when such a group sleeps.
//!
//! The leader sends no regular heartbeats, so its lease ends when the group is quiet. openraft refuses proposals without a lease. So the
//! leader renews the lease before the first proposal after a pause, [from the pulses](super::leadership::vouching) if it can.
//!
//! [`Probes`] applies to the first group, too.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::Notify;

use super::Consensus;
use crate::format::entry::EntryId;
use crate::format::identity::RaftId;
use crate::planted::{self, Bug};
use crate::ports::runtime::{Instant, Signal, lock};
use crate::ports::transport::Role;

/// The state that a group needs to sleep and to wake.
#[derive(Debug, Default)]
pub(crate) struct OnDemand {
    /// Whether a request has needed the leader since the last call of [`OnDemand::take_demand`].
    has_demand: AtomicBool,
    demand: Notify,
    is_asleep: AtomicBool,
    wakes: Signal,
    /// Number of [`Busy`] values with heartbeats.
    heartbeats: AtomicU32,
    /// A term, and a time until which this leader's lease in that term needs no renewal.
    lease: Mutex<Option<(u64, Instant)>>,
    /// Number of [`Busy`] values without heartbeats.
    jobs: AtomicU32,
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

    /// Whether the leader is planning an entry. A primary may be stuck in this step.
    pub(crate) fn is_busy(&self) -> bool {
        self.jobs.load(Ordering::SeqCst) > 0
    }

    /// Whether somebody needs regular heartbeats.
    pub(crate) fn wants_heartbeats(&self) -> bool {
        self.heartbeats.load(Ordering::SeqCst) > 0
    }
}

/// Mutes a leader whose heartbeats no majority answers. Otherwise a leader that can send but not receive would prevent elections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Probes {
    #[default]
    Answered,
    Since(Instant),
    Muted {
        since: Instant,
        until: Instant,
    },
}

impl Probes {
    /// Whether the leader may send a heartbeat now. `is_answered` says whether a majority has answered a message since a given time.
    fn allow(&mut self, now: Instant, lease: Duration, is_answered: impl Fn(Instant) -> bool) -> bool {
        *self = match *self {
            Probes::Muted { since, until } if now < until && !is_answered(since) => *self,
            Probes::Since(first) if !is_answered(first) && first.until(now) < lease => *self,
            // After a longer pause, the followers have already had their time.
            Probes::Since(first) if !is_answered(first) && first.until(now) < lease * 3 => {
                // A quiet group may have lost its only heartbeat. So a last one leaves, and its answer ends the muting.
                *self = Probes::Muted { since: now, until: now + lease * 3 };
                return true;
            }
            _ => Probes::Since(now),
        };
        matches!(self, Probes::Since(_))
    }
}

/// Counts as one in a counter while it exists. For example, the leader stays awake meanwhile.
pub(crate) struct Busy<'a>(Option<&'a AtomicU32>);

impl<'a> Busy<'a> {
    pub(super) fn count_in(counter: Option<&'a AtomicU32>) -> Self {
        Busy(counter.inspect(|counter| _ = counter.fetch_add(1, Ordering::SeqCst)))
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.inspect(|counter| _ = counter.fetch_sub(1, Ordering::SeqCst));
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

    /// Keeps a leader awake until the result is dropped.
    pub(crate) fn keep_awake(&self) -> Busy<'_> {
        let busy = Busy::count_in(self.on_demand().map(|on_demand| &on_demand.jobs));
        self.wake();
        busy
    }

    /// Makes a leader send regular heartbeats until the result is dropped. So it knows which members answer.
    pub(crate) async fn keep_heartbeats(&self) -> Busy<'_> {
        let busy = Busy::count_in(self.on_demand().map(|on_demand| &on_demand.heartbeats));
        if self.on_demand().is_some() {
            self.wake();
            self.send_heartbeat().await;
        }
        busy
    }

    /// Sends each member a heartbeat, if this node leads.
    pub(crate) async fn send_heartbeat(&self) {
        if self.may_probe() {
            // An error means that consensus has stopped.
            let _ = self.raft().trigger().heartbeat().await;
        }
    }

    /// Stops or resumes the regular heartbeats of the first group, as [`Probes`] says. Call this once in each heartbeat interval.
    pub(crate) fn mute_if_unanswered(&self) {
        let (config, may_probe) = (self.raft().runtime_config(), self.may_probe());
        // Each call of the switch wakes openraft.
        if config.is_heartbeat_enabled() != may_probe {
            config.heartbeat(may_probe);
        }
    }

    /// Whether a member has answered a message that this leader sent since `since`, and then knew that `committed` is committed.
    pub(crate) fn has_informed(&self, id: RaftId, committed: Option<EntryId>, since: Instant) -> bool {
        self.followers.get(id).is_informed(self.leadership().term, committed, since)
    }

    /// Whether this node may send heartbeats now.
    pub(super) fn may_probe(&self) -> bool {
        let (leadership, now) = (self.leadership(), Instant::now());
        if leadership.role != Role::Leader {
            return true;
        }
        let is_answered = |since| self.is_answered(leadership.term, |sent| sent >= since);
        let (mut probes, timeout) = (lock(&self.probes), self.patience.stretch(self.lease));
        if self.is_answered(leadership.term, |sent| sent.until(now) < timeout) {
            *probes = Probes::Answered;
            return true;
        }
        probes.allow(now, timeout, is_answered)
    }

    fn is_answered(&self, term: u64, counts: impl Fn(Instant) -> bool) -> bool {
        self.followers.confirm(&self.membership(), *self.raft().node_id(), term, counts)
    }

    /// Whether the log has entries that this node does not know to be committed.
    pub(crate) fn has_entries_in_flight(&self) -> bool {
        let last = self.raft().metrics().borrow_watched().last_log_index;
        last > self.committed().map(|committed| committed.raft_index)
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
        let answered = self.raft().metrics().borrow_watched().last_quorum_acked;
        let age = answered.map(|at| at.into_inner().age(&self.patience));
        if self.patience.factor() > 1 && age.is_some_and(|age| age < self.lease / 2) {
            return;
        }
        // The answers to entries in flight renew the lease, too.
        if !self.has_entries_in_flight() && !self.is_cut_off() && self.may_probe() {
            crate::sometimes!("a sleeping leader renews its lease");
            let _vouching = self.followers.vouching.allow();
            let renewing = Box::pin(self.raft().get_read_log_id(ReadPolicy::ReadIndex));
            let _ = self.patience.timeout(self.lease, renewing).await;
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
        assert_eq!(allowed, [0, 1, 2, 3, 4, 5, 20, 21, 22, 23, 24]);
    }

    #[test]
    fn quiet_leader_that_has_lost_one_heartbeat_may_send_the_next_after_any_pause() {
        for pause in (1..20).map(|step| LEASE * step / 5) {
            let (mut probes, start) = (Probes::default(), Instant::now());
            assert!(probes.allow(start, LEASE, |_| false));
            assert!(probes.allow(start + pause, LEASE, |_| false), "{pause:?}");
        }
    }

    #[test]
    fn leader_with_answers_is_never_muted() {
        let (mut probes, start) = (Probes::default(), Instant::now());
        assert!((0..10).all(|step| probes.allow(start + LEASE * step, LEASE, |_| true)));
    }
}
