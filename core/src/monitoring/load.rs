//! Measures the replies and syncs of a node, over all its groups.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::metrics::Histogram;

use super::metrics::{self, Labels};
use crate::ports::disk_calls::DiskCalls;
use crate::ports::runtime::{Instant, lock};
use crate::ports::transport::Timings;

#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) replies: Timer,
    pub(crate) syncs: Timer,
    pub(crate) in_flight_commands: AtomicU64,
    /// The commands that wait in the further groups, at their last survey.
    pub(crate) further_queued_commands: AtomicU64,
    /// The start times of the writes that are not durable yet, oldest first.
    unsynced: Mutex<VecDeque<Instant>>,
    /// The writes and syncs of the stores. They do not count as syncs of the log, so they stretch no timeout.
    pub(crate) store_calls: Arc<DiskCalls>,
    busy: Mutex<BusyTime>,
    /// The length and the start of the longest write since [`Load::take_longest_sync`].
    longest_sync: Mutex<Option<(Duration, Instant)>>,
    /// How long a write takes at present, as the node tells the others.
    pub(crate) disk_delay: Mutex<Duration>,
}

/// Adds up the periods in which at least one write has waited for the disk.
#[derive(Debug, Default)]
struct BusyTime {
    ended: Duration,
    since: Option<Instant>,
}

/// A write that waits for the disk until this value is dropped. So a group that ends leaves no write behind.
pub(crate) struct Unsynced(Arc<Load>, Instant);

/// Records durations, both for the metrics and for the monitor.
#[derive(Debug)]
pub(crate) struct Timer {
    histogram: Histogram,
    recent: Mutex<Timings>,
}

impl Load {
    pub(crate) fn new(labels: &Labels) -> Self {
        let timer = |metric| Timer { histogram: labels.histogram(metric), recent: Mutex::default() };
        let (replies, syncs) = (timer(metrics::REPLY_SECONDS), timer(metrics::SYNC_SECONDS));
        Load {
            replies,
            syncs,
            in_flight_commands: AtomicU64::new(0),
            further_queued_commands: AtomicU64::new(0),
            unsynced: Mutex::default(),
            store_calls: Arc::default(),
            busy: Mutex::default(),
            longest_sync: Mutex::default(),
            disk_delay: Mutex::default(),
        }
    }

    /// Called before entries or a vote are written to the log.
    pub(crate) fn begin_sync(self: &Arc<Self>) -> Unsynced {
        // The time is read under the lock, so that the start times stay in order.
        let mut unsynced = lock(&self.unsynced);
        let now = Instant::now();
        unsynced.push_back(now);
        lock(&self.busy).since.get_or_insert(now);
        Unsynced(self.clone(), now)
    }

    /// The start and the length of the longest write that has become durable since the last call.
    pub(crate) fn take_longest_sync(&self) -> Option<(Instant, Duration)> {
        lock(&self.longest_sync).take().map(|(length, begun)| (begun, length))
    }

    /// For how long the log has waited for the disk since the node's start. Writes that overlap count once.
    pub(crate) fn busy_time(&self) -> Duration {
        let busy = lock(&self.busy);
        busy.ended + busy.since.map_or(Duration::ZERO, |since| since.until(Instant::now()))
    }

    /// Age of the oldest write that is not durable yet.
    pub(crate) fn sync_wait(&self, now: Instant) -> Duration {
        lock(&self.unsynced).front().map_or(Duration::ZERO, |began| began.until(now))
    }

    /// For how long the log or a store has waited for the disk. A disk that hangs shows only here. The log alone is not enough: a
    /// store writes up to a second after the last command, and queries may wait for that write.
    pub(crate) fn write_wait(&self, now: Instant) -> Duration {
        self.sync_wait(now).max(self.store_calls.longest_wait(now))
    }
}

impl Unsynced {
    pub(crate) fn end(self) {
        let length = self.1.until(Instant::now());
        self.0.syncs.record(length);
        let mut longest = lock(&self.0.longest_sync);
        *longest = (*longest).max(Some((length, self.1)));
    }
}

impl Drop for Unsynced {
    fn drop(&mut self) {
        // All groups share one log, so this is nearly always the first.
        let mut unsynced = lock(&self.0.unsynced);
        if let Some(place) = unsynced.iter().position(|began| *began == self.1) {
            unsynced.remove(place);
        }
        let mut busy = lock(&self.0.busy);
        if let Some(since) = busy.since.take_if(|_| unsynced.is_empty()) {
            busy.ended += since.until(Instant::now());
        }
    }
}

impl Timer {
    pub(super) fn record(&self, duration: Duration) {
        self.histogram.record(duration);
        let us = duration.as_micros() as u64;
        let mut recent = lock(&self.recent);
        *recent = recent.merge(Timings { count: 1, total_us: us, longest_us: us });
    }

    /// Returns the durations since the last call.
    pub(crate) fn take(&self) -> Timings {
        std::mem::take(&mut lock(&self.recent))
    }
}
