//! A machine with one disk. Starts and kills the process of its node.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Weak};

use lovebird_core::format::identity::NodeId;
use lovebird_core::node::Node;
use lovebird_core::ports::runtime;
use lovebird_storage::{GroupFiles, MemoryDisk};
use madsim::runtime::{Handle, NodeHandle};
use tokio::sync::oneshot;

use super::any_service::AnyService;
use super::process::Process;
use super::world::{NODES, World};
use crate::cluster::address;
use crate::cluster::sync_latency::SyncLatency;
use crate::lock;
use crate::plan::Rng;

/// What the operator sees of a node's process.
#[derive(Clone)]
pub(super) enum State {
    Down,
    Starting,
    Running(Node<AnyService>),
    /// The node has refused to start, or has stopped, with this message.
    Ended(String),
}

/// The command line of a node.
#[derive(Clone)]
pub(super) enum Arguments {
    Peers(Vec<NodeId>),
    Join(NodeId),
    /// Takes the place of its lost disk.
    Replace,
}

pub(super) struct Machine {
    pub(super) id: NodeId,
    pub(super) disk: MemoryDisk,
    pub(super) syncs: SyncLatency,
    /// The data directory. Each machine has another path, so that a rescue can name all of them.
    pub(super) path: std::path::PathBuf,
    pub(super) arguments: Mutex<Arguments>,
    /// The incarnation of the data directory at the last start.
    pub(super) incarnation: AtomicU64,
    /// Those of the running process.
    pub(super) group_files: Mutex<Weak<GroupFiles>>,
    state: Mutex<State>,
    process: Mutex<Option<NodeHandle>>,
}

impl Machine {
    pub(super) fn new(id: NodeId) -> Arc<Machine> {
        Arc::new(Machine {
            id,
            disk: MemoryDisk::new(),
            syncs: SyncLatency::default(),
            path: format!("/data-{id}").into(),
            arguments: Mutex::new(Arguments::Peers(NODES.into())),
            incarnation: AtomicU64::new(0),
            group_files: Mutex::default(),
            state: Mutex::new(State::Down),
            process: Mutex::default(),
        })
    }

    pub(super) fn state(&self) -> State {
        lock(&self.state).clone()
    }

    pub(super) fn set(&self, state: State) {
        *lock(&self.state) = state;
    }

    /// The simulator's id of the running process.
    pub(super) fn process(&self) -> Option<madsim::task::NodeId> {
        lock(&self.process).as_ref().map(NodeHandle::id)
    }

    /// Starts a new process, in place of the current one.
    pub(super) fn start(self: &Arc<Self>, world: &Arc<World>) {
        self.kill(world);
        world.journal.note(format!("node {} starts", self.id));
        self.set(State::Starting);
        let host = Handle::current().create_node().build();
        host.spawn(Process::new(world.clone(), self.clone(), host.clone()).run());
        *lock(&self.process) = Some(host);
    }

    pub(super) fn kill(&self, world: &World) {
        // Tasks may write when they are dropped. So they lose the disk first.
        self.disk.kill();
        let Some(process) = lock(&self.process).take() else { return };
        // The tasks of a paused process would never end.
        Handle::current().resume(process.id());
        Handle::current().kill(process.id());
        world.network.unregister(&address(self.id));
        self.set(State::Down);
    }

    /// Kills the process. The next one gets an empty disk and these arguments.
    pub(super) fn wipe(&self, world: &World, arguments: Arguments) {
        self.kill(world);
        self.disk.wipe();
        *lock(&self.arguments) = arguments;
    }

    /// Lets the power fail during the `nth` next change of the disk, unless the process is killed before.
    pub(super) fn lose_power_at(self: &Arc<Self>, world: &Arc<World>, nth: u64, mut rng: Rng) {
        let (lose, lost) = oneshot::channel();
        self.disk.crash_at(nth, move || rng.coin_flip(), move || _ = lose.send(()));
        let (machine, world) = (self.clone(), world.clone());
        runtime::spawn(async move {
            if lost.await.is_ok() {
                world.journal.record("power losses", format!("node {}", machine.id));
                machine.kill(&world);
            }
        });
    }
}
