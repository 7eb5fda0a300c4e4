//! A machine as the operator of a story sees it: with the command line of its node, and the state of its process.

use std::ops::Deref;
use std::sync::{Arc, Mutex, Weak};

use lovebird::host::{AnyNode, Storage};
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::runtime::{self, Clocks};
use lovebird_storage::GroupFiles;
use tokio::sync::oneshot;

use super::process::run_process;
use super::world::{NODES, StoryWorld};
use crate::lock;
use crate::plan::Rng;
use crate::world::{Crash, Machine, Observer, World};

/// What the operator sees of a node's process.
#[derive(Clone)]
pub(super) enum State {
    Down,
    Starting,
    Running(AnyNode),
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

pub(super) struct StoryMachine {
    pub(super) base: Arc<Machine>,
    pub(super) arguments: Mutex<Arguments>,
    /// Those of the running process.
    pub(super) group_files: Mutex<Weak<GroupFiles>>,
    state: Mutex<State>,
}

impl Deref for StoryMachine {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.base
    }
}

impl Observer for StoryMachine {
    fn on_files(&self, storage: &Storage) {
        *lock(&self.group_files) = Arc::downgrade(&storage.groups);
    }
}

impl StoryMachine {
    pub(super) fn new(world: &World, id: NodeId) -> Arc<StoryMachine> {
        Arc::new(StoryMachine {
            // Each machine has another path, so that a rescue can name all of them.
            base: Machine::new(world, id, format!("/data-{id}").into()),
            arguments: Mutex::new(Arguments::Peers(NODES.into())),
            group_files: Mutex::default(),
            state: Mutex::new(State::Down),
        })
    }

    pub(super) fn state(&self) -> State {
        lock(&self.state).clone()
    }

    pub(super) fn set(&self, state: State) {
        *lock(&self.state) = state;
    }

    /// The machine's id in madsim, if a process runs.
    pub(super) fn process(&self) -> Option<madsim::task::NodeId> {
        self.is_up().then_some(self.simulated)
    }

    /// Starts a new process, in place of the current one.
    pub(super) fn start(self: &Arc<Self>, world: &Arc<StoryWorld>) {
        self.kill();
        world.journal.note(format!("node {} starts", self.id));
        self.set(State::Starting);
        // In these stories, a restart also sets the clock right.
        Clocks::current().set_wall_error(self.simulated, 0);
        Clocks::current().set_drift(self.simulated, 0);
        self.spawn(Box::pin(run_process(world.clone(), self.clone())));
    }

    pub(super) fn kill(&self) {
        self.crash(Crash::Process);
        self.set(State::Down);
    }

    /// Kills the process. The next one gets an empty disk and these arguments.
    pub(super) fn wipe(&self, arguments: Arguments) {
        self.kill();
        self.replace_disk();
        *lock(&self.arguments) = arguments;
    }

    /// Lets the power fail during the `nth` next change of the disk, unless the process is killed before.
    pub(super) fn lose_power_at(self: &Arc<Self>, world: &Arc<StoryWorld>, nth: u64, mut rng: Rng) {
        let (lose, lost) = oneshot::channel();
        self.disk.crash_at(nth, move || rng.coin_flip(), move || _ = lose.send(()));
        let (machine, world) = (self.clone(), world.clone());
        runtime::spawn(async move {
            if lost.await.is_ok() {
                world.journal.record("power losses", format!("node {}", machine.id));
                machine.kill();
            }
        });
    }
}
