//! What differs between production, a test and the simulator: the disk and the network.

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use lovebird_core::error::StartError;
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Transport;
use lovebird_storage::log::{IfMissing, NextStep};
use lovebird_storage::{Disk, Log, LogOptions};
use tokio::sync::Notify;

use super::{AnyNode, Storage};

/// A reserved address. The host calls this function once, to pass incoming calls to the opened node.
pub type Listener = Box<dyn FnOnce(&AnyNode) + Send>;

/// The machine on which a node runs.
pub trait Platform: Send + Sync {
    /// The disk that holds the data directory.
    fn disk(&self) -> Arc<dyn Disk>;

    /// Opens the log at `path`, and starts the thread or the task that writes it. This may block.
    fn open_log(&self, path: &Path, missing: IfMissing) -> io::Result<Log>;

    /// Creates a transport for the node's outgoing calls.
    fn transport(&self) -> Arc<dyn Transport>;

    /// Reserves the node's address. The host calls this before it changes anything on the disk.
    fn listen(&self) -> BoxFuture<'_, Result<Listener, StartError>>;

    /// Whether a node that waits for its cluster should go on waiting.
    fn is_start_wanted(&self) -> bool {
        true
    }

    /// Whether only `init` may found a cluster. A test and the simulator are their own operators.
    fn needs_init(&self) -> bool {
        false
    }

    /// A start has failed with this error, and the host will try a repair. The simulator checks that something was damaged.
    fn on_repair(&self, _error: &StartError) {}

    /// The incarnation that the data directory gets if it is new.
    fn new_incarnation(&self) -> u64 {
        runtime::random_u64()
    }

    /// The number of files that the process may open, if there is a limit.
    fn open_files_max(&self) -> Option<usize> {
        None
    }

    /// Returns the stores of the further groups. Tests also use this call to look at the opened files, and to
    /// put faults between the node and its stores.
    fn group_stores(&self, storage: &Storage) -> Arc<dyn GroupStores> {
        storage.groups.clone()
    }
}

/// Opens a log that a task writes, because a virtual clock would not wait for a thread. The task awaits
/// `sync_delay` between each write and its sync, so a node can crash there.
///
/// # Errors
/// Fails like [`Log::open`].
pub fn open_log_in_task<F: Future<Output = ()> + Send>(
    disk: Arc<dyn Disk>,
    path: &Path,
    options: &LogOptions,
    sync_delay: impl Fn() -> F + Send + 'static,
) -> io::Result<Log> {
    let has_work = Arc::new(Notify::new());
    let wake = has_work.clone();
    let (log, writer) = Log::open_manual(disk, path, options, move || wake.notify_one())?;
    runtime::spawn(async move {
        loop {
            match writer.write() {
                NextStep::Sync => {
                    sync_delay().await;
                    writer.sync();
                }
                NextStep::Idle => has_work.notified().await,
                NextStep::End => return,
            }
        }
    });
    Ok(log)
}
