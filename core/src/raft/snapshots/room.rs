//! A group's part in the node's budget for the log. `groups::budgets` sets the limits here, and the snapshot manager follows them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crate::ports::log_store::LogStore;
use crate::ports::runtime::lock;
use crate::replica::Replica;

/// The most that a group keeps for absent members. A named group gets less if the node's budget is short.
const ABSENT_BYTES_MAX: u64 = 2 << 30;

/// See the module.
pub(crate) struct LogRoom {
    log: Arc<dyn LogStore>,
    replica: Arc<Replica>,
    outdated: Mutex<Option<u64>>,
    too_old: Mutex<Option<u64>>,
    absent_bytes: AtomicU64,
    /// Whether an absent member has delayed the last purge.
    pub(super) waits_for_member: AtomicBool,
    /// Whether the snapshots must not wait for more log, however large they are.
    pub(crate) needs_regular_snapshots: AtomicBool,
}

impl LogRoom {
    pub(super) fn new(log: Arc<dyn LogStore>, replica: Arc<Replica>) -> Self {
        LogRoom {
            log,
            replica,
            outdated: Mutex::default(),
            too_old: Mutex::default(),
            absent_bytes: AtomicU64::new(ABSENT_BYTES_MAX),
            waits_for_member: AtomicBool::new(false),
            needs_regular_snapshots: AtomicBool::new(false),
        }
    }

    /// The entries up to this one stay only for the history, a feed or a slow follower. If no snapshot covers them, one is due.
    pub(crate) fn outdated(&self) -> Option<u64> {
        *lock(&self.outdated)
    }

    /// The entries up to this one do not stay for a slow follower.
    pub(super) fn too_old(&self) -> Option<u64> {
        self.replica.purge_limit_for_followers().max(*lock(&self.too_old))
    }

    pub(super) fn outdate(&self, last: Option<u64>) {
        raise(&self.outdated, last);
    }

    /// Size of the entries that are not outdated.
    pub(crate) fn bytes(&self) -> u64 {
        self.log.bytes_from(self.first_after(self.outdated()))
    }

    /// Size of the entries that are not too old.
    pub(crate) fn bytes_for_followers(&self) -> u64 {
        self.log.bytes_from(self.first_after(self.too_old()))
    }

    /// The size of the outdated entries that may stay for [absent members](super::absent).
    pub(super) fn bytes_for_absent(&self) -> u64 {
        self.absent_bytes.load(Ordering::Relaxed)
    }

    /// The size of the outdated entries, if they stay for such a member now.
    pub(crate) fn held_for_absent(&self) -> Option<u64> {
        let held = || self.log.bytes_from(self.first_after(None)).saturating_sub(self.bytes());
        self.waits_for_member.load(Ordering::Relaxed).then(held)
    }

    pub(crate) fn allow_for_absent(&self, bytes: u64) {
        self.absent_bytes.store(bytes.min(ABSENT_BYTES_MAX), Ordering::Relaxed);
    }

    pub(crate) fn shrink(&self, bytes: u64) {
        self.outdate(self.last_before(bytes));
        self.replica.snapshot_due().notify_one();
    }

    pub(crate) fn shrink_for_followers(&self, bytes: u64) {
        raise(&self.too_old, self.last_before(bytes));
        self.replica.snapshot_due().notify_one();
    }

    fn first_after(&self, last: Option<u64>) -> u64 {
        self.log.state().purged.map(|purged| purged.raft_index).max(last).map_or(0, |last| last + 1)
    }

    /// The first entry after which the log has at most `bytes` bytes, or else the last applied one.
    pub(super) fn last_before(&self, bytes: u64) -> Option<u64> {
        let (mut low, mut high) = (self.first_after(None), self.replica.position().last?.raft_index);
        while low < high {
            let middle = low.midpoint(high);
            if self.log.bytes_from(middle + 1) <= bytes { high = middle } else { low = middle + 1 }
        }
        Some(high)
    }
}

fn raise(limit: &Mutex<Option<u64>>, to: Option<u64>) {
    let mut limit = lock(limit);
    *limit = to.max(*limit);
}
