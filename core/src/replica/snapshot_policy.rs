//! Counts the applied records and bytes. These numbers decide when a snapshot is due, and which entries the log may drop.

use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::lock;
use super::recent::RecentEntries;

/// A snapshot is due when the replica has applied this number of records or bytes since the last snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotPolicy {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    /// After a snapshot, the log keeps its newest entries up to this total size, in bytes.
    pub(crate) keep_bytes: u64,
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
    recent: RecentEntries,
    /// The recent entries that a follower may need to catch up after a snapshot, up to [`CATCH_UP_BYTES`].
    needed: RecentEntries,
}

impl Growth {
    pub(super) fn new(policy: SnapshotPolicy) -> Self {
        let recent = RecentEntries::new(policy.keep_bytes);
        let needed = RecentEntries::new(CATCH_UP_BYTES);
        let state = State { applied: Amount::default(), covered: Amount::default(), recent, needed };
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
        let State { applied, covered, .. } = &*lock(&self.state);
        applied.records - covered.records >= self.policy.records
            || applied.bytes - covered.bytes >= self.policy.bytes
    }

    /// The number of records and bytes that were applied since the start of the node.
    pub(super) fn applied(&self) -> Amount {
        lock(&self.state).applied
    }

    /// Called when a new snapshot is durable. `amount` is the number of records and bytes that the snapshot covers.
    pub(super) fn cover(&self, amount: Amount) {
        let covered = &mut lock(&self.state).covered;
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
