//! The simulated world with the three nodes of a story, and what else all tasks of its run share.

use std::ops::{Deref, Range};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use lovebird::host::AnyNode;
use lovebird_core::client::operator::Operator;
use lovebird_core::format::identity::{GroupId, NodeId};

use super::machine::{State, StoryMachine};
use super::oracle::Oracle;
use super::{Broken, Journal, Kind, archives, jobs, poison, stores};
use crate::cluster::network::Links;
use crate::cluster::sync_latency::Latency;
use crate::cluster::{OPERATOR, address};
use crate::plan::{FIRST_NAMED_GROUP, Rng};
pub(super) use crate::world::CLUSTER;
use crate::world::World;

pub(super) const NODES: [NodeId; 3] = [1, 2, 3];

pub(super) struct StoryWorld {
    pub(super) kind: Kind,
    pub(super) seed: u64,
    /// Whether the nodes repair themselves without an operator.
    pub(super) is_automatic: bool,
    pub(super) named_groups: u32,
    /// `None` if the states are in memory.
    pub(super) stores: Option<stores::Setup>,
    pub(super) jobs: Option<jobs::Setup>,
    pub(super) poison: Option<poison::Setup>,
    pub(super) archives: Option<archives::Setup>,
    world: World,
    pub(super) machines: [Arc<StoryMachine>; 3],
    /// Number of rescues and restores. Each one begins a new cluster.
    pub(super) new_clusters: AtomicU64,
    pub(super) oracle: Mutex<Oracle>,
    pub(super) journal: Journal,
}

impl Deref for StoryWorld {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl StoryWorld {
    pub(super) fn new(kind: Kind, seed: u64, journal: Journal) -> Arc<StoryWorld> {
        let mut rng = Rng::new(seed, 1);
        let world = World::new(Links::new());
        let (is_automatic, named_groups) = match kind {
            // A repair would hide a bug, and these runs have other groups.
            Kind::Jobs => (false, 0),
            Kind::Archives => (false, *rng.one_of(&[0, 2, 3, 3])),
            _ => (rng.coin_flip(), if rng.once_in(3) { 2 } else { 0 }),
        };
        journal.note(format!("automatic repair: {is_automatic}, named groups: {named_groups}"));
        Arc::new(StoryWorld {
            kind,
            seed,
            is_automatic,
            named_groups,
            stores: (kind == Kind::Stores).then(|| stores::Setup::draw(&mut rng, named_groups, &journal)),
            jobs: (kind == Kind::Jobs).then(|| jobs::Setup::draw(&mut rng, &journal)),
            poison: (kind == Kind::Poison).then(|| poison::Setup::draw(&mut rng, &journal)),
            archives: (kind == Kind::Archives)
                .then(|| archives::Setup::draw(&mut rng, named_groups, &journal)),
            machines: NODES.map(|id| StoryMachine::new(&world, id)),
            world,
            new_clusters: AtomicU64::new(0),
            oracle: Mutex::default(),
            journal,
        })
    }

    pub(super) fn machine(&self, id: NodeId) -> &Arc<StoryMachine> {
        &self.machines[id as usize - 1]
    }

    pub(super) fn node(&self, id: NodeId) -> Result<AnyNode, Broken> {
        match self.machine(id).state() {
            State::Running(node) => Ok(node),
            _ => Err(format!("node {id} does not run").into()),
        }
    }

    /// All groups, including the directory.
    pub(super) fn groups(&self) -> Range<GroupId> {
        0..if self.named_groups == 0 { 1 } else { FIRST_NAMED_GROUP + self.named_groups }
    }

    /// The groups that hold a list.
    pub(super) fn lists(&self) -> impl Iterator<Item = GroupId> + use<> {
        [0].into_iter().chain(FIRST_NAMED_GROUP..self.groups().end)
    }

    pub(super) fn operator(&self, nodes: &[NodeId]) -> Operator {
        Operator::over(&self.transport(OPERATOR), nodes.iter().copied().map(address))
    }

    /// Cuts a node off from the other nodes. Clients and the operator still reach it.
    pub(super) fn isolate(&self, node: NodeId) {
        self.journal.record("partitions", format!("node {node}"));
        for other in NODES {
            self.links.cut(node, other);
            self.links.cut(other, node);
        }
    }

    pub(super) fn cut_all_power(&self, rng: &mut Rng) {
        self.journal.record("power losses of all nodes", "now");
        self.kill_all();
        let keeps_some = rng.coin_flip();
        for machine in &self.machines {
            machine.disk.crash_keeping(&mut || keeps_some && rng.coin_flip());
        }
    }

    /// Ends the faults of the links and the disks.
    pub(super) fn heal(&self) {
        self.journal.note("the faults end");
        self.links.heal_all();
        for machine in &self.machines {
            machine.syncs.set(Latency::default());
            // A new plan replaces a power loss that has not happened yet.
            machine.disk.crash_at(u64::MAX, || false, || ());
        }
    }

    pub(super) fn kill_all(&self) {
        self.machines.iter().for_each(|machine| machine.kill());
    }
}
