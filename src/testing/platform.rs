//! The platform of a test cluster's node: a disk and a network in memory.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use lovebird_core::error::StartError;
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::log_store::LogStore;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Transport;
use lovebird_storage::log::{IfMissing, Prepare};
use lovebird_storage::{Disk, GroupFiles, Log, LogOptions};
use lovebird_transport::MemoryNetwork;

use crate::host::{AnyNode, Listener, Platform, Storage, open_log_in_task};

/// The name of each cluster in memory.
pub(super) const CLUSTER: &str = "in memory";

/// Each node has a disk of its own, whose root is the data directory.
pub(super) const DATA_DIR: &str = "";

/// Duration of a sync in virtual time. Without it, time would stand still for as long as a client writes.
const SYNC_TIME: Duration = Duration::from_millis(1);

/// Size of a log segment on a node with groups. The groups share the segments, and small ones make short tests
/// purge and reuse them.
const GROUPS_SEGMENT_BYTES: u64 = 128 << 10;

/// Lets a test look at a node's storage. Only the node keeps it open.
#[derive(Clone)]
pub(super) struct OpenStores {
    pub(super) log: Weak<dyn LogStore>,
    pub(super) groups: Weak<GroupFiles>,
}

pub(super) type SharedStores = Arc<Mutex<Option<OpenStores>>>;

pub(super) struct MemoryPlatform {
    pub(super) network: MemoryNetwork,
    pub(super) address: String,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) incarnation: u64,
    pub(super) has_groups: bool,
    /// The log time to which the test has advanced the cluster, or 0.
    pub(super) advanced_time_ns: u64,
    pub(super) stores: SharedStores,
    /// Gets the node as soon as it listens.
    pub(super) listening: Arc<Mutex<Option<AnyNode>>>,
}

impl Platform for MemoryPlatform {
    fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    fn open_log(&self, path: &Path, missing: IfMissing) -> io::Result<Log> {
        let mut options = LogOptions { missing, prepare: Prepare::Reserve, ..LogOptions::default() };
        if self.has_groups {
            options.segment_bytes = GROUPS_SEGMENT_BYTES;
        }
        open_log(self.disk(), path, &options)
    }

    fn transport(&self) -> Arc<dyn Transport> {
        Arc::new(self.network.transport(&self.address))
    }

    fn listen(&self) -> BoxFuture<'_, Result<Listener, StartError>> {
        let network = self.network.clone();
        let address = self.address.clone();
        let advanced_time_ns = self.advanced_time_ns;
        let listening = self.listening.clone();
        let listener: Listener = Box::new(move |node| {
            if advanced_time_ns > 0 {
                node.advance_log_time(advanced_time_ns);
            }
            network.register(&address, node.endpoint());
            *listening.lock().expect("nothing panics under this lock") = Some(node.clone());
        });
        Box::pin(async { Ok(listener) })
    }

    fn new_incarnation(&self) -> u64 {
        self.incarnation
    }

    fn group_stores(&self, storage: &Storage) -> Arc<dyn GroupStores> {
        let stores =
            OpenStores { log: Arc::downgrade(&storage.first_log), groups: Arc::downgrade(&storage.groups) };
        *self.stores.lock().expect("nothing panics under this lock") = Some(stores);
        storage.groups.clone()
    }
}

pub(super) fn open_log(disk: Arc<dyn Disk>, path: &Path, options: &LogOptions) -> io::Result<Log> {
    if runtime::is_virtual() {
        open_log_in_task(disk, path, options, || runtime::sleep(SYNC_TIME))
    } else {
        Log::open(disk, path, options)
    }
}
