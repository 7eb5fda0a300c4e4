//! Counts the applied records and bytes. These numbers decide when a snapshot is due, and which entries the log may drop.

use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::lock;
use super::recent::RecentEntries;
use crate::ports::runtime;

/// A snapshot is due at the latest when the replica has applied this number of records or bytes since the last snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotPolicy {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    /// After a snapshot, the log keeps its newest entries up to this total size, in bytes.
    pub(crate) keep_bytes: u64,
}

impl SnapshotPolicy {
    /// Chooses random limits for the next snapshot, up to a third below the configured limits. All replicas apply the same records, so
    /// with exact limits they would all take their snapshots at the same moment. Small limits stay exact.
    fn draw(&self) -> Amount {
        let lower = |limit: u64, step: u64| limit - runtime::random_u64() % (limit / 3 / step + 1) * step;
        Amount { records: lower(self.records, 1000), bytes: lower(self.bytes, 1 << 20) }
    }
}

/// After a follower has received a snapshot, the leader's log keeps the later entries for this follower, up to this total size in bytes.
const CATCH_UP_BYTES: u64 = 4 << 30;

/// A number of records, and the size of their entries.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Amount {
    records: u64,
    bytes: u64,
}

/// Counts the records and bytes that were applied since the start of the node. Also stores how many of these records and bytes the newest
/// snapshot covers.
pub(super) struct Growth {
    policy: SnapshotPolicy,
    state: Mutex<State>,
    due: Arc<Notify>,
}

struct State {
    applied: Amount,
    covered: Amount,
    /// The growth after which the next snapshot is due.
    limit: Amount,
    recent: RecentEntries,
    /// The recent entries that a follower may need to catch up after a snapshot, up to [`CATCH_UP_BYTES`].
    needed: RecentEntries,
}

impl Growth {
    pub(super) fn new(policy: SnapshotPolicy) -> Self {
        let recent = RecentEntries::new(policy.keep_bytes);
        let needed = RecentEntries::new(CATCH_UP_BYTES);
        let state = State {
            applied: Amount::default(),
            covered: Amount::default(),
            limit: policy.draw(),
            recent,
            needed,
        };
        Growth { policy, state: Mutex::new(state), due: Arc::new(Notify::new()) }
    }

    /// Adds applied records and bytes. `last` is the last applied entry.
    pub(super) fn grow(&self, records: u64, bytes: u64, last: u64) {
        {
            let mut state = lock(&self.state);
            state.recent.add(bytes, last);
            state.needed.add(bytes, last);
            state.applied.records += records;
            state.applied.bytes += bytes;
        }
        if self.is_due() {
            // `Notify` stores only one permit, so repeated calls do no harm.
            self.due.notify_one();
        }
    }

    /// Returns a handle that is notified when a snapshot is due.
    pub(super) fn due(&self) -> Arc<Notify> {
        self.due.clone()
    }

    pub(super) fn is_due(&self) -> bool {
        let State { applied, covered, limit, .. } = &*lock(&self.state);
        applied.records - covered.records >= limit.records || applied.bytes - covered.bytes >= limit.bytes
    }

    /// The number of records and bytes that were applied since the start of the node.
    pub(super) fn applied(&self) -> Amount {
        lock(&self.state).applied
    }

    /// Called when a new snapshot is durable. `amount` is the number of records and bytes that the snapshot covers.
    pub(super) fn cover(&self, amount: Amount) {
        let State { covered, limit, .. } = &mut *lock(&self.state);
        *limit = self.policy.draw();
        covered.records = covered.records.max(amount.records);
        covered.bytes = covered.bytes.max(amount.bytes);
    }

    /// The last entry that the log may drop. The log must keep all later entries. Their total size is about [`SnapshotPolicy::keep_bytes`].
    pub(super) fn last_outdated(&self) -> Option<u64> {
        lock(&self.state).recent.last_before()
    }

    /// The last entry that the log may drop even if a follower still needs this entry.
    pub(super) fn last_too_old(&self) -> Option<u64> {
        lock(&self.state).needed.last_before()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn replicas_take_their_snapshots_at_different_records_but_never_late() {
        let due_at = |_| {
            let growth =
                Growth::new(SnapshotPolicy { records: 100_000, bytes: u64::MAX, keep_bytes: 1 << 20 });
            (1..=100).find(|thousands| {
                growth.grow(1000, 1, *thousands);
                growth.is_due()
            })
        };
        let moments: BTreeSet<Option<u64>> = (0..100).map(due_at).collect();
        assert!(moments.len() > 10 && moments.first() >= Some(&Some(67)), "{moments:?}");
    }
}
