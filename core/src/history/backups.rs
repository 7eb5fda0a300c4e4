//! What the backups in progress ask of a node: to keep history, and to delay new records. Both are in memory only, and expire. A node
//! that forgets either makes a backup try again, and nothing worse. So a node that needs the room lets the holds yield.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::collections::SmallMap;
use crate::format::identity::GroupId;
use crate::ports::runtime::{self, Instant, Signal, lock};
use crate::ports::transport::backups::{BackupHold, HOLD_TIME};

/// A backup holds about this much of one group's log at most.
pub(super) const HELD_BYTES: u64 = 1 << 30;

/// A further hold replaces the one that was renewed first.
const HOLDS_MAX: usize = 16;

/// No cut delays records for longer.
pub(crate) const DELAY_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Backups {
    holds: Mutex<SmallMap<u64, Held>>,
    /// The end of the delay of each cut.
    delays: Mutex<SmallMap<u64, Instant>>,
    /// Whether `delays` has an entry. It spares the leaders the lock.
    has_delays: AtomicBool,
    releases: Signal,
}

struct Held {
    until: Instant,
    copied: BTreeMap<GroupId, u64>,
}

impl Backups {
    pub(crate) fn hold(&self, BackupHold { backup, copied }: BackupHold) {
        let mut holds = lock(&self.holds);
        holds.remove(&backup);
        let Some(copied) = copied else { return };
        let stalest = holds.iter().min_by_key(|(_, held)| held.until).map(|(backup, _)| *backup);
        if let Some(stalest) = stalest.filter(|_| holds.len() >= HOLDS_MAX) {
            holds.remove(&stalest);
        }
        holds.insert(backup, Held { until: Instant::now() + HOLD_TIME, copied });
    }

    /// The raft index of the first entry that a backup lacks. `None` if there is no hold.
    pub(super) fn first_held(&self, group: GroupId) -> Option<u64> {
        let mut holds = lock(&self.holds);
        holds.retain(|_, held| Instant::now() < held.until);
        holds.values().map(|held| held.copied.get(&group).map_or(0, |last| last.saturating_add(1))).min()
    }

    /// Begins the delay of a cut. A repeated call does not prolong it.
    pub(crate) fn delay(&self, cut: u64, time: Duration) {
        let mut delays = lock(&self.delays);
        delays.retain(|_, until| Instant::now() < *until);
        delays.entry(cut).or_insert_with(|| Instant::now() + time.min(DELAY_MAX));
        self.has_delays.store(true, Ordering::SeqCst);
    }

    pub(crate) fn release(&self, cut: u64) {
        lock(&self.delays).remove(&cut);
        self.releases.raise();
    }

    /// The moment at which the present delays expire. `None` if there are none.
    pub(crate) fn delayed_until(&self) -> Option<Instant> {
        if !self.has_delays.load(Ordering::SeqCst) {
            return None;
        }
        let mut delays = lock(&self.delays);
        delays.retain(|_, until| Instant::now() < *until);
        self.has_delays.store(!delays.is_empty(), Ordering::SeqCst);
        delays.values().max().copied()
    }

    /// Waits until all delays are released, or until `expiry`. So overlapping cuts cannot starve a leader.
    pub(crate) async fn until_released(&self, expiry: Instant) {
        let released = self.releases.until(|| self.delayed_until().is_none().then_some(()));
        let _ = runtime::timeout(Instant::now().until(expiry), released).await;
    }
}
