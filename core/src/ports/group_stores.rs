//! The interface to the logs and snapshots of a node's further groups ([`crate::format::directory`]).
//!
//! All groups of a node share one stream on disk with the node's first group. So one sync serves all of them, and the order of
//! [`log_store`](super::log_store) holds across groups.

use std::io;
use std::sync::Arc;

use crate::format::identity::GroupId;
use crate::ports::log_store::{Completion, LogStore};
use crate::ports::snapshot_store::SnapshotStore;

/// Opens and erases the stores of groups. The node calls these methods from any thread, for several groups at the same time. It never
/// passes group 0.
pub trait GroupStores: Send + Sync + 'static {
    /// Opens the log and the snapshots of a group. Both are empty for a new group. May wait for the disk.
    ///
    /// Unlike the log of the first group, [`LogStore::close`] closes only the returned handle: its later writes fail, and all other
    /// groups continue.
    ///
    /// # Errors
    /// Fails if the group's data cannot be read. The node then stops.
    fn open(&self, group: GroupId) -> io::Result<(Arc<dyn LogStore>, Arc<dyn SnapshotStore>)>;

    /// All groups that have a vote, an entry or a snapshot on this disk, except group 0. May wait for the disk.
    ///
    /// # Errors
    /// Errors of the disk.
    fn stored(&self) -> io::Result<Vec<GroupId>>;

    /// Makes the log of a group empty, including its vote. The node has closed the group's log before. Calls `done` when the change is
    /// durable or has failed. Never waits.
    fn erase_log(&self, group: GroupId, done: Completion);

    /// Deletes all snapshots of a group, and returns when that is durable. The node has closed the group's snapshots before.
    ///
    /// # Errors
    /// Errors of the disk.
    fn erase_snapshots(&self, group: GroupId) -> io::Result<()>;

    /// Frees the space of purged entries in the background, even if that takes more copying than usual, because the disk is nearly full.
    /// Never waits.
    #[doc(hidden)]
    fn compact(&self) {}

    /// The number of files and sockets that the process has open. 0 if the system does not tell.
    #[doc(hidden)]
    fn open_files(&self) -> u64 {
        0
    }

    /// Frees the space that erased groups still take, because their name is deleted. The node calls this after a deletion, and again after
    /// each later start. The work may continue in the background.
    ///
    /// # Errors
    /// Errors of the disk. The node continues.
    #[doc(hidden)]
    fn release(&self, _is_deleted: &dyn Fn(GroupId) -> bool) -> io::Result<()> {
        Ok(())
    }
}
