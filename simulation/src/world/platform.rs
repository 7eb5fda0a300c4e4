//! The platform on which the host starts a simulated node.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use lovebird::host::{AnyNode, Listener, Platform, Storage, open_log_in_task};
use lovebird_core::error::StartError;
use lovebird_core::format::identity::GroupId;
use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::log_store::{Completion, LogStore};
use lovebird_core::ports::runtime;
use lovebird_core::ports::snapshot_store::SnapshotStore;
use lovebird_core::ports::transport::Transport;
use lovebird_storage::log::IfMissing;
use lovebird_storage::{Disk, GroupFiles, Log, LogOptions};

use super::{Machine, address};
use crate::lock;

/// Lets the checks of a run look at a node while it starts.
pub(crate) trait Observer: Send + Sync {
    /// The node has opened its files, and has not used them yet.
    fn on_files(&self, storage: &Storage);

    /// The node answers calls, but has not introduced itself to the others yet.
    fn on_listening(&self, _node: &AnyNode) {}

    /// The node would refuse to start, if it did not repair itself.
    fn on_repair(&self, error: &StartError);
}

pub(super) struct SimulatedPlatform {
    pub(super) machine: Arc<Machine>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) log: LogOptions,
    pub(super) observer: Arc<dyn Observer>,
}

impl Platform for SimulatedPlatform {
    fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    fn open_log(&self, path: &Path, missing: IfMissing) -> io::Result<Log> {
        let syncs = self.machine.syncs.clone();
        open_log_in_task(self.disk(), path, &LogOptions { missing, ..self.log }, move || {
            syncs.clone().sleep()
        })
    }

    fn transport(&self) -> Arc<dyn Transport> {
        Arc::new(self.machine.network.transport(&address(self.machine.id)))
    }

    fn listen(&self) -> BoxFuture<'_, Result<Listener, StartError>> {
        let machine = self.machine.clone();
        let observer = self.observer.clone();
        let listener: Listener = Box::new(move |node| {
            // Incoming calls run in tasks of this process, so they pause and end with it.
            let tasks = machine.tasks();
            let spawn = Arc::new(move |task| drop(tasks.spawn(task)));
            machine.network.register_on(&address(machine.id), node.endpoint(), spawn);
            observer.on_listening(node);
        });
        Box::pin(async { Ok(listener) })
    }

    /// The simulator is its own operator, and wants a new cluster unless a volume is missing.
    fn needs_init(&self) -> bool {
        self.machine.lacks_volume.load(Ordering::Relaxed)
    }

    fn on_repair(&self, error: &StartError) {
        self.observer.on_repair(error);
    }

    fn new_incarnation(&self) -> u64 {
        let random = runtime::random_u64();
        let previous = self.machine.previous_incarnation.load(Ordering::Relaxed);
        if planted::is(Bug::ReuseLife) && previous > 0 { previous } else { random }
    }

    fn group_stores(&self, storage: &Storage) -> Arc<dyn GroupStores> {
        self.machine.incarnation.store(storage.directory.identity().id.incarnation, Ordering::Relaxed);
        self.observer.on_files(storage);
        Arc::new(FaultyStores { stores: storage.groups.clone(), machine: self.machine.clone() })
    }
}

/// The stores of the further groups, with the fault [`Machine::before_erase`].
struct FaultyStores {
    stores: Arc<GroupFiles>,
    machine: Arc<Machine>,
}

impl GroupStores for FaultyStores {
    fn open(&self, group: GroupId) -> io::Result<(Arc<dyn LogStore>, Arc<dyn SnapshotStore>)> {
        self.stores.open(group)
    }

    fn stored(&self) -> io::Result<Vec<GroupId>> {
        self.stores.stored()
    }

    fn erase_log(&self, group: GroupId, done: Completion) {
        self.stores.erase_log(group, done);
    }

    fn erase_snapshots(&self, group: GroupId) -> io::Result<()> {
        let fault = lock(&self.machine.before_erase).take();
        fault.into_iter().for_each(|fault| fault());
        self.stores.erase_snapshots(group)
    }

    fn compact(&self) {
        self.stores.compact();
    }

    fn release(&self, is_deleted: &dyn Fn(GroupId) -> bool) -> io::Result<()> {
        self.stores.release(is_deleted)
    }
}
