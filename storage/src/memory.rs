//! Storage in memory for tests and simulations. It runs the same code as the storage on a real disk, but uses a [`MemoryDisk`].

use std::io;
use std::path::Path;
use std::sync::Arc;

use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::log_store::LogStore;
use lovebird_core::ports::snapshot_store::SnapshotStore;

use crate::disk::MemoryDisk;
use crate::log::{Drive, Log, Options, Prepare};
use crate::snapshot::{SnapshotDirectory, SnapshotOptions};

/// Storage in memory. Its data survives simulated restarts and crashes, but not the end of the process. All clones share the same data.
///
/// ```
/// # fn main() -> std::io::Result<()> {
/// use lovebird_storage::MemoryStorage;
///
/// let storage = MemoryStorage::new();
/// let (log, snapshots) = storage.open(0)?;
/// assert!(log.state().last.is_none() && snapshots.latest()?.is_none());
/// drop((log, snapshots));
///
/// storage.disk().crash(); // Unsynced data is lost.
/// let (log, snapshots) = storage.open(0)?; // Synced data is still there.
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct MemoryStorage(MemoryDisk);

impl MemoryStorage {
    /// Creates empty storage.
    pub fn new() -> Self {
        Self::default()
    }

    /// The disk that this storage uses. Tests can record its calls, make calls fail, and simulate a crash.
    pub fn disk(&self) -> &MemoryDisk {
        &self.0
    }

    /// Opens the log and the snapshots of one group, as a node does when it starts. Before each further call, drop all logs and snapshots
    /// from earlier calls, even those of other groups. After a simulated crash of the disk, you need not drop them.
    ///
    /// The log does all work in the caller's thread. So when `append` returns, the entries are durable.
    ///
    /// # Errors
    /// Returns the same errors as [`Log::open`] and [`SnapshotDirectory::open`].
    pub fn open(&self, group: GroupId) -> io::Result<(Arc<dyn LogStore>, Arc<dyn SnapshotStore>)> {
        let options = Options {
            drive: Drive::InPlace,
            prepare: Prepare::Reserve,
            segment_bytes: 1 << 20,
            ..Options::default()
        };
        let disk = Arc::new(self.0.mount());
        let log = Log::open(disk.clone(), Path::new("/log"), &options)?;
        let snapshots =
            SnapshotDirectory::open(disk, Path::new("/snapshots"), group, SnapshotOptions::default())?;
        Ok((log.group(group), snapshots))
    }
}
