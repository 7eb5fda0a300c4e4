//! What remains of a node after its process has ended: its address and its disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use lovebird_core::error::StartError;
use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::format::record::{Record, records};
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::log_store::LogStore;
use lovebird_core::ports::metadata_store::MetadataStore;
use lovebird_storage::{MemoryDisk, MetadataFile};

use super::UntypedCluster;
use crate::host::{AnyNode, Config, Program};
use crate::testing::platform::{DATA_DIR, OpenStores, SharedStores};

pub(super) struct Machine {
    pub(super) address: String,
    pub(super) disk: MemoryDisk,
    /// The incarnation that a new data directory gets.
    pub(super) incarnation: u64,
    /// The storage of the last process.
    pub(super) stores: SharedStores,
}

impl Machine {
    pub(super) fn new(address: String, incarnation: u64) -> Machine {
        Machine { address, disk: MemoryDisk::new(), incarnation, stores: SharedStores::default() }
    }

    fn stores(&self) -> OpenStores {
        let stores = self.stores.lock().expect("nothing panics under this lock").clone();
        stores.expect("the node has started in memory")
    }

    fn log(&self) -> Arc<dyn LogStore> {
        self.stores().log.upgrade().expect("the node runs")
    }
}

/// Real sockets and real data directories for the nodes.
pub(crate) struct RealMachines {
    pub(crate) folder: Box<dyn AsRef<Path> + Send + Sync>,
    pub(crate) free_address: fn() -> String,
    pub(crate) start: Box<dyn Fn(Config, Program) -> Starting + Send + Sync>,
}

type Starting = BoxFuture<'static, Result<AnyNode, StartError>>;

impl UntypedCluster {
    pub(crate) fn use_real_machines(&mut self, real: RealMachines) {
        self.machines.values_mut().for_each(|machine| machine.address = (real.free_address)());
        self.real = Some(real);
    }

    /// Adds the machine of a node that is no initial member.
    pub(crate) fn add_machine(&mut self, id: NodeId) {
        let address = self.real.as_ref().map_or(format!("node-{id}"), |real| (real.free_address)());
        self.machines.insert(id, Machine::new(address, 100 + id));
    }

    pub fn data_dir(&self, id: NodeId) -> PathBuf {
        let real = self.real.as_ref().expect("the nodes have real disks");
        (*real.folder).as_ref().join(format!("node-{id}"))
    }

    fn machine_mut(&mut self, id: NodeId) -> &mut Machine {
        self.machines.get_mut(&id).unwrap_or_else(|| panic!("there is no node {id}"))
    }

    /// Gives a stopped node a new, empty disk.
    pub fn lose_disk(&mut self, id: NodeId) {
        let machine = self.machine_mut(id);
        *machine = Machine::new(machine.address.clone(), machine.incarnation + 1000);
    }

    /// Gives a stopped node another disk.
    pub fn put_disk(&mut self, id: NodeId, disk: MemoryDisk) {
        self.machine_mut(id).disk = disk;
    }

    pub fn disk(&self, id: NodeId) -> &MemoryDisk {
        &self.machines[&id].disk
    }

    /// Gives a stopped node another address.
    pub fn move_to(&mut self, id: NodeId, address: &str) {
        self.machine_mut(id).address = address.to_owned();
    }

    /// Returns `Some` if the metadata file of node `id` contains the node `peer`.
    pub fn remembers(&self, id: NodeId, peer: NodeId) -> Option<()> {
        let metadata = MetadataFile::new(Arc::new(self.disk(id).clone()), Path::new(DATA_DIR));
        metadata.load().ok()?.peers.keys().any(|seen| seen.node == peer).then_some(())
    }

    /// The last entry in the log of a running node.
    pub fn last_entry(&self, id: NodeId) -> Option<EntryId> {
        self.machines[&id].log().state().last
    }

    /// All records with a log index, from the log of a running node.
    pub fn records(&self, id: NodeId) -> Vec<Record> {
        let counts = |entry: &Entry| entry.header.kind.holds_records() && entry.header.first_index > 0;
        let entries = self.machines[&id].log().read(0..u64::MAX, usize::MAX).expect("the log can be read");
        let records = entries.into_iter().filter(counts).flat_map(|entry| records(entry.body));
        records.map(|record| record.expect("the entry was checked when it was written")).collect()
    }

    /// The groups that have data on the disk of a running node with groups.
    pub fn stored_groups(&self, id: NodeId) -> Vec<GroupId> {
        let stores = self.machines[&id].stores().groups.upgrade();
        stores.expect("the node runs, and has groups").stored().expect("the disk can be read")
    }
}
