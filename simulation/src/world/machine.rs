//! A machine with one disk and one clock. It runs at most one process at a time.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use lovebird::host::{Config, Host, Program};
use lovebird_storage::{Disk, LogOptions, MemoryDisk};
use lovebird_transport::MemoryNetwork;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId;

use super::node_disk::NodeDisk;
use super::platform::{Observer, SimulatedPlatform};
use super::sync_latency::SyncLatency;
use super::{CLUSTER, World, address};
use crate::lock;

/// The ways to end a process.
pub(crate) enum Crash<'a> {
    /// The process is killed. The disk keeps all written data, but a later power loss can still destroy what was
    /// not synced.
    Process,
    /// The machine loses power. The function says for each unsynced sector whether the disk keeps it.
    Machine(&'a mut dyn FnMut() -> bool),
}

pub(crate) struct Machine {
    /// The id of the machine's node.
    pub(crate) id: u64,
    /// The machine's id in madsim, which owns its tasks and its clock.
    pub(crate) simulated: NodeId,
    pub(crate) disk: MemoryDisk,
    pub(crate) syncs: SyncLatency,
    /// The data directory.
    pub(crate) path: PathBuf,
    /// The incarnation of the data directory that a node has last opened, or 0.
    pub(crate) incarnation: AtomicU64,
    /// The incarnation of the disk that this one has replaced, or 0.
    pub(crate) previous_incarnation: AtomicU64,
    /// Whether `disk` stands for a mount point without its volume.
    pub(crate) lacks_volume: AtomicBool,
    /// A fault that happens when the node next begins to erase a group.
    pub(crate) before_erase: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    pub(super) network: MemoryNetwork,
    /// The disk as the last process sees it. It stops working when that process is killed, or the power fails.
    mounted: Mutex<MemoryDisk>,
    starts: AtomicU64,
}

impl Machine {
    /// Adds a machine with an empty disk to the world. No process runs on it yet.
    pub(crate) fn new(world: &World, id: u64, path: PathBuf) -> Arc<Machine> {
        let simulated = Handle::current().create_node().name(address(id)).build().id();
        Handle::current().kill(simulated);
        let disk = MemoryDisk::new();
        Arc::new(Machine {
            id,
            simulated,
            mounted: Mutex::new(disk.mount()),
            disk,
            syncs: SyncLatency::default(),
            path,
            incarnation: AtomicU64::new(0),
            previous_incarnation: AtomicU64::new(0),
            lacks_volume: AtomicBool::new(false),
            before_erase: Mutex::default(),
            network: world.network.clone(),
            starts: AtomicU64::new(0),
        })
    }

    /// Whether a process runs. It counts as running until it is killed, even if its node has stopped.
    pub(crate) fn is_up(&self) -> bool {
        !Handle::current().is_exit(self.simulated)
    }

    /// The number of processes that the machine has started.
    pub(crate) fn starts(&self) -> u64 {
        self.starts.load(Ordering::Relaxed)
    }

    /// Starts a process with this main task.
    pub(crate) fn spawn(&self, main: BoxFuture<'static, ()>) {
        assert!(!self.is_up(), "node {} runs already", self.id);
        *lock(&self.mounted) = self.disk.mount();
        self.starts.fetch_add(1, Ordering::Relaxed);
        Handle::current().restart(self.simulated);
        self.tasks().spawn(main);
    }

    /// Ends the process at once.
    pub(crate) fn crash(&self, crash: Crash<'_>) {
        // Tasks may write when they are dropped. So they lose the disk first.
        self.unmount(crash);
        // The tasks of a paused process would never end.
        Handle::current().resume(self.simulated);
        Handle::current().kill(self.simulated);
        self.close_port();
    }

    /// Takes the disk from the process, and lets none of its tasks run again. This drops nothing, so the process
    /// itself may call it. [`Machine::crash`] must follow.
    pub(crate) fn halt(&self, crash: Crash<'_>) {
        self.unmount(crash);
        Handle::current().pause(self.simulated);
    }

    fn unmount(&self, crash: Crash<'_>) {
        match crash {
            Crash::Process => self.disk.kill(),
            Crash::Machine(keep) => self.disk.crash_keeping(keep),
        }
    }

    /// Refuses all further calls, until a node listens again.
    pub(crate) fn close_port(&self) {
        self.network.unregister(&address(self.id));
    }

    /// Gives the machine an empty disk. Its process must have ended.
    pub(crate) fn replace_disk(&self) {
        // An import chooses the size of its log's files by the room that it finds.
        let size = self.disk.size_bytes(&self.path);
        self.disk.wipe();
        self.disk.set_size(size);
        let previous = self.incarnation.swap(0, Ordering::Relaxed);
        self.previous_incarnation.store(previous, Ordering::Relaxed);
    }

    /// The settings that follow from the machine. The caller adds the members and the limits.
    pub(crate) fn config(&self) -> Config {
        Config {
            cluster: CLUSTER.to_owned(),
            id: self.id,
            listen: address(self.id),
            data_dir: self.path.clone(),
            ..Config::default()
        }
    }

    /// Prepares the start of a node in the running process.
    pub(crate) fn host(
        self: &Arc<Self>,
        config: Config,
        program: Program,
        log: LogOptions,
        observer: Arc<dyn Observer>,
    ) -> Host {
        let disk = Arc::new(NodeDisk::new(lock(&self.mounted).clone(), self.syncs.clone()));
        let platform = SimulatedPlatform { machine: self.clone(), disk, log, observer };
        Host { config, program, platform: Arc::new(platform) }
    }

    /// Starts tasks in the running process.
    pub(super) fn tasks(&self) -> NodeHandle {
        Handle::current().get_node(self.simulated).expect("the machine belongs to this run")
    }
}

/// The file at `path`, or all files in that folder and below it.
pub(crate) fn files_in(disk: &MemoryDisk, path: &Path) -> Vec<PathBuf> {
    if disk.open(path).is_ok() {
        return vec![path.to_owned()];
    }
    disk.list(path).unwrap_or_default().iter().flat_map(|name| files_in(disk, &path.join(name))).collect()
}
