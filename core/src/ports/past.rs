//! The interface from which a replay reads ([`crate::history`]). A running node implements it, and so do a data directory and an exported
//! file.

use std::io;
use std::sync::Arc;

use super::snapshot_store::SnapshotFile;
use crate::format::entry::{Entry, EntryId};
use crate::format::skip::RecordId;

/// A state from which a replay can begin: a snapshot, or the initial state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Base {
    /// The last entry of the snapshot. `None` for the initial state.
    pub last: Option<EntryId>,
    /// The log index of the state.
    pub index: u64,
    /// Its log time, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// Size of the file.
    pub file_bytes: u64,
    /// Size of the encoded state, without compression.
    pub state_bytes: u64,
}

impl Base {
    /// Describes a snapshot.
    pub fn of(file: &dyn SnapshotFile) -> Base {
        let meta = file.meta();
        Base {
            last: Some(meta.last_entry()),
            index: meta.numbering.last_index,
            time: meta.numbering.time,
            file_bytes: file.id().length,
            state_bytes: file.content_bytes().saturating_sub(meta.sessions_bytes),
        }
    }

    /// The raft index of the first entry after this state.
    pub fn next_entry(&self) -> u64 {
        self.last.map_or(0, |last| last.raft_index + 1)
    }

    /// Returns the initial state and `snapshots`, but only those that a log with this purge point continues.
    pub fn continued(snapshots: Vec<Base>, purged: Option<EntryId>) -> Vec<Base> {
        let first_entry = purged.map_or(0, |last| last.raft_index + 1);
        [Base::default()]
            .into_iter()
            .chain(snapshots)
            .filter(|base| base.next_entry() >= first_entry)
            .collect()
    }
}

/// The snapshots and the committed entries of one group.
pub trait Past: Send + Sync + 'static {
    /// The states from which the log continues, oldest first. Never waits for the disk.
    fn bases(&self) -> Vec<Base>;

    /// The log index of the last record that [`Past::entries`] can return. Never waits for the disk.
    fn last_index(&self) -> u64;

    /// Opens the snapshot that ends with the entry `last`.
    ///
    /// # Errors
    /// Returns `NotFound` if the snapshot was deleted meanwhile.
    fn snapshot(&self, last: EntryId) -> io::Result<Arc<dyn SnapshotFile>>;

    /// Reads committed entries from the raft index `from` on, about `bytes_max` bytes. If the entry `from` was purged, the result is empty
    /// or begins later.
    fn entries(&self, from: u64, bytes_max: usize) -> io::Result<Vec<Entry>>;

    /// A replay has no replies and events up to this log index. It lies after the first base if a store and its older checkpoints come
    /// from different replicas, as after a restore. Never waits for the disk.
    #[doc(hidden)]
    fn outputs_after(&self) -> u64 {
        0
    }

    /// Whether the group has skipped this record. Never waits for the disk.
    #[doc(hidden)]
    fn has_skipped(&self, _record: RecordId) -> bool {
        false
    }

    /// Whether an earlier [`Past::has_skipped`] may have missed the skip of the record with this log index. The log no longer has
    /// such a record. Never waits for the disk.
    #[doc(hidden)]
    fn has_forgotten(&self, _index: u64) -> bool {
        false
    }
}
