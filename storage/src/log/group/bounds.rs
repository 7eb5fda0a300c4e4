//! The part of a group's state that readers use without a lock.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

/// Copies of some values in [`GroupState`](super::GroupState).
///
/// With these copies, a reader can read entries from disk without the state's lock. The values change only under the state's lock. To look
/// up entries, a reader must first lock the disk state and then call [`Bounds::on_disk`]. This call returns a range of raft indexes. The
/// disk state has the positions of all entries in this range, because an entry leaves the tail only after the disk state has its position.
#[derive(Default)]
pub(crate) struct Bounds {
    first: AtomicU64,
    tail_first: AtomicU64,
    /// Number of truncations so far.
    truncations: AtomicU64,
}

impl Bounds {
    /// Raft indexes of the entries that a reader finds through the disk state.
    pub(crate) fn on_disk(&self) -> Range<u64> {
        self.first.load(Ordering::Acquire)..self.tail_first.load(Ordering::Acquire)
    }

    /// Number of truncations so far. If this number is the same before and after a read, there was no truncation during the read.
    pub(crate) fn truncations(&self) -> u64 {
        self.truncations.load(Ordering::Acquire)
    }

    pub(super) fn set_on_disk(&self, raft_indexes: Range<u64>) {
        self.first.store(raft_indexes.start, Ordering::Release);
        self.tail_first.store(raft_indexes.end, Ordering::Release);
    }

    pub(super) fn count_truncation(&self) {
        self.truncations.fetch_add(1, Ordering::AcqRel);
    }
}
