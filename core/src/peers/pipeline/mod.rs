//! Decides when a group may send its next batch, while earlier ones are still in flight. A batch is a client's message, a message that a
//! follower forwards, a leader's entry, or a round of reads.
//!
//! A round of consensus costs about the same for one command as for a hundred. A group alone sends a few batches at once, so that network,
//! disk and processor work at the same time. Later commands wait, and form a larger batch.
//!
//! **If round trips are long**, those few batches would leave together, and all later commands would wait for most of a round trip. So
//! further batches follow at an even pace, as long as they are small. The pace and the depth come from the shortest recent round trip,
//! which includes the least waiting. On a fast network, that time is too short for any further batch.
//!
//! **If many groups are busy**, they already fill the gaps for each other. More batches in flight would then only be smaller, and need more
//! rounds. So each group waits for its batch, and collects the next one meanwhile. But if the nodes are far apart, all groups wait for the
//! network, and the processors are idle. So a group waits only for a time that grows with the number of busy groups. If their rounds keep
//! the processors busy, its batch ends before that time.
//!
//! No group ever waits for another one: a group with nothing in flight may always send. Each sharded service has its own count of busy
//! groups, so the load of one service does not change the latency of another.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::ports::limits::ITEM_BYTES;
use crate::ports::runtime::Instant;

/// Number of batches that a group alone may send at once.
const BURST: usize = 4;

/// The least time between two batches beyond the `BURST`. So a group begins at most 500 such rounds a second.
const PACE_MIN: Duration = Duration::from_millis(2);

/// The most batches beyond the `BURST` that leave within one round trip. A command then waits for a few percent of a round trip, however
/// long that is.
const STEPS: u32 = 16;

/// A batch beyond the `BURST` leaves only while those in flight take at most this much memory, by [`weight`]. A full batch has 1 MiB, so a
/// deep pipeline holds no more than a burst of full batches.
const WEIGHT_MAX: usize = 3 << 20;

/// The shortest round trip is forgotten after this time, because the leader or its nearest followers may be others by then.
const ROUND_TRIP_AGE_MAX: Duration = Duration::from_secs(5);

/// If this many groups are busy, each waits for its batch in flight.
const BUSY_GROUPS_MANY: usize = 3;

/// The memory that a batch takes on a node.
pub(crate) fn weight(bytes: usize, items: usize) -> usize {
    bytes + items * ITEM_BYTES
}

/// Counts the groups that have a batch in flight. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct BusyGroups(Arc<AtomicUsize>);

impl BusyGroups {
    pub(crate) fn are_many(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= BUSY_GROUPS_MANY
    }

    /// The least time between two batches that one group has in flight. All groups together keep the pace of one.
    fn spacing(&self) -> Duration {
        match self.0.load(Ordering::Relaxed) {
            ..BUSY_GROUPS_MANY => Duration::ZERO,
            many => PACE_MIN * many as u32,
        }
    }
}

/// The batches of one group. Dropping this value takes the group out of the count.
#[derive(Debug)]
pub(crate) struct Pipeline {
    groups: BusyGroups,
    burst: usize,
    in_flight: usize,
    /// When the newest batch left.
    sent: Instant,
    /// The shortest recent round trip, and when it ended.
    shortest: (Duration, Instant),
    /// Set if only the pace has made [`Pipeline::has_room`] refuse: the time until it allows the next batch.
    room_in: Option<Duration>,
}

impl Pipeline {
    pub(crate) fn new(groups: &BusyGroups) -> Self {
        let now = Instant::now();
        let (groups, shortest) = (groups.clone(), (Duration::ZERO, now));
        Pipeline { groups, burst: BURST, in_flight: 0, sent: now, shortest, room_in: None }
    }

    /// Turns the burst off, for batches that gain nothing from overlapping unless round trips are long.
    pub(crate) fn without_burst(mut self) -> Self {
        self.burst = 1;
        self
    }

    /// Records that a batch which left at `sent` has just made its round trip.
    pub(crate) fn measure(&mut self, sent: Instant) {
        let now = Instant::now();
        let (took, (shortest, ended)) = (sent.until(now), self.shortest);
        if shortest.is_zero() || took <= shortest || ended.until(now) > ROUND_TRIP_AGE_MAX {
            self.shortest = (took, now);
        }
    }

    /// Records that this group has `in_flight` batches in flight. Returns whether it may send another one. Call this after each change.
    /// `weight` adds up the [`weight`] of those batches.
    pub(crate) fn has_room(&mut self, in_flight: usize, weight: impl FnOnce() -> usize) -> bool {
        let now = Instant::now();
        if in_flight > self.in_flight {
            self.sent = now;
            crate::sometimes!(
                in_flight > 1 && self.groups.are_many(),
                "one of many busy groups has several batches in flight"
            );
            crate::sometimes!(in_flight > BURST, "a long round trip deepens a pipeline");
        }
        self.set_in_flight(in_flight);
        let left = self.spacing(weight).map(|spacing| now.until(self.sent + spacing));
        self.room_in = left.filter(|left| !left.is_zero());
        left == Some(Duration::ZERO)
    }

    /// The least time between the newest batch and the next one. `None` if a batch in flight must end first.
    fn spacing(&self, weight: impl FnOnce() -> usize) -> Option<Duration> {
        if self.in_flight == 0 {
            return Some(Duration::ZERO);
        }
        if self.in_flight < self.burst {
            return Some(self.groups.spacing());
        }
        // The depth leaves room for round trips that take twice as long as the shortest. Behind a stall, no more batches pile up.
        let (round_trip, _) = self.shortest;
        let pace = PACE_MIN.max(round_trip / STEPS);
        let is_within_depth = pace * self.in_flight as u32 + pace <= round_trip * 2;
        (is_within_depth && weight() <= WEIGHT_MAX).then(|| pace.max(self.groups.spacing()))
    }

    /// The time after which the group should call `has_room` again, if no batch ends earlier.
    pub(crate) fn room_in(&self) -> Option<Duration> {
        self.room_in
    }

    /// Like [`Pipeline::room_in`], for a group that would otherwise ask again after `usual`.
    pub(crate) fn pause(&self, usual: Duration) -> Duration {
        self.room_in.map_or(usual, |left| left.min(usual))
    }

    fn set_in_flight(&mut self, in_flight: usize) {
        match (std::mem::replace(&mut self.in_flight, in_flight) > 0, in_flight > 0) {
            (false, true) => _ = self.groups.0.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.groups.0.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        self.set_in_flight(0);
    }
}

#[cfg(all(test, not(madsim)))]
mod tests;
