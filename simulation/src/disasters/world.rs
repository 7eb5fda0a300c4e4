//! What all tasks of a run share.

use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use lovebird_core::client::operator::Operator;
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_transport::{MemoryNetwork, MemoryTransport};

use super::machine::Machine;
use super::oracle::Oracle;
use super::{Journal, Kind, stores};
use crate::cluster::network::Links;
use crate::cluster::{OPERATOR, address};
use crate::plan::{FIRST_NAMED_GROUP, Rng};

pub(super) const CLUSTER: &str = "simulated";
pub(super) const NODES: [NodeId; 3] = [1, 2, 3];

pub(super) struct World {
    pub(super) kind: Kind,
    pub(super) seed: u64,
    /// Whether the nodes repair themselves without an operator.
    pub(super) is_automatic: bool,
    pub(super) named_groups: u32,
    /// `None` if the states are in memory.
    pub(super) stores: Option<stores::Setup>,
    pub(super) links: Links,
    pub(super) network: MemoryNetwork,
    pub(super) machines: [Arc<Machine>; 3],
    /// Number of rescues and restores. Each one begins a new cluster.
    pub(super) new_clusters: AtomicU64,
    pub(super) oracle: Mutex<Oracle>,
    pub(super) journal: Journal,
}

impl World {
    pub(super) fn new(kind: Kind, seed: u64, journal: Journal) -> Arc<World> {
        let (mut rng, links) = (Rng::new(seed, 1), Links::new());
        let (is_automatic, named_groups) = (rng.coin_flip(), if rng.once_in(3) { 2 } else { 0 });
        journal.note(format!("automatic repair: {is_automatic}, named groups: {named_groups}"));
        Arc::new(World {
            kind,
            seed,
            is_automatic,
            named_groups,
            stores: (kind == Kind::Stores).then(|| stores::Setup::draw(&mut rng, named_groups, &journal)),
            network: MemoryNetwork::with_conditions(Arc::new(links.clone())),
            links,
            machines: NODES.map(Machine::new),
            new_clusters: AtomicU64::new(0),
            oracle: Mutex::default(),
            journal,
        })
    }

    pub(super) fn machine(&self, id: NodeId) -> &Arc<Machine> {
        &self.machines[id as usize - 1]
    }

    /// All groups, including the directory.
    pub(super) fn groups(&self) -> Range<GroupId> {
        0..if self.named_groups == 0 { 1 } else { FIRST_NAMED_GROUP + self.named_groups }
    }

    /// The groups that hold a list.
    pub(super) fn lists(&self) -> impl Iterator<Item = GroupId> + use<> {
        [0].into_iter().chain(FIRST_NAMED_GROUP..self.groups().end)
    }

    pub(super) fn transport(&self, from: u64) -> MemoryTransport {
        self.network.transport(&address(from))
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

    pub(super) fn kill_all(&self) {
        self.machines.iter().for_each(|machine| machine.kill(self));
    }
}
