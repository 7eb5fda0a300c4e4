//! A test cluster without the types of its service, so that a test program compiles it only once.
//!
//! [`Cluster`](super::Cluster) documents the methods that it forwards. The other public methods and fields are
//! for Lovebird's own tests. Rust compiles an `async fn` in each crate that polls it, so the futures are boxed.

mod machines;
mod lifecycle;
mod waiting;
mod groups;
mod feeds;
mod jobs;
mod states;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::collections::SmallMap;
use lovebird_core::format::identity::NodeId;
use lovebird_core::node::Config;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_core::ports::runtime;
use lovebird_core::service::{Erased, Model, NoService};
use lovebird_feeds::runner::Plan;
use lovebird_feeds::sources::SourceFeed;
use lovebird_transport::MemoryNetwork;

use super::quick;
use crate::host::AnyNode;
use machines::Machine;
pub(super) use machines::RealMachines;
pub(super) use states::StateReader;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Creates the service of one node.
type MakeForNode = Arc<dyn Fn(NodeId) -> Erased + Send + Sync>;

/// Adds something to the feeds of a node that starts.
type DeclareFeeds = Arc<dyn Fn(NodeId, &mut Plan) + Send + Sync>;

/// The nodes, their machines and their network. A changed setting affects the nodes that start after the change.
pub struct UntypedCluster {
    pub network: MemoryNetwork,
    pub initial_members: BTreeSet<NodeId>,
    /// The running nodes.
    pub nodes: BTreeMap<NodeId, AnyNode>,
    /// The settings of all nodes, apart from their places in the cluster.
    pub config: Config,
    /// Returns the groups that the program of a node defines.
    pub define: Box<dyn Fn(NodeId) -> Vec<GroupDefinition> + Send + Sync>,
    /// Whether the nodes behave as with `--auto-join`. Set this only after the cluster has formed.
    pub joins_automatically: bool,
    pub feeds: Vec<DeclareFeeds>,
    pub(super) sources: Vec<SourceFeed>,
    /// For each version of a job, the name of its groups and its entry in `feeds`.
    jobs: Vec<(String, DeclareFeeds)>,
    pub(super) make: MakeForNode,
    /// The number of replicas for all names, if the test has chosen one.
    pub(super) replicas: Option<u32>,
    /// Returns the zone of a node, if the nodes have any.
    pub(super) zone_of: Option<Box<dyn Fn(NodeId) -> String + Send + Sync>>,
    model: Model,
    /// The names from [`Cluster::with_groups`](super::Cluster::with_groups).
    names: Vec<(String, StateReader)>,
    machines: SmallMap<NodeId, Machine>,
    /// `None` if network and disks are in memory.
    real: Option<RealMachines>,
    /// Wall clocks of the nodes that do not use the system clock.
    clocks: SmallMap<NodeId, fn() -> u64>,
    /// A node that listens already, but whose start has not ended.
    starting: Arc<Mutex<Option<AnyNode>>>,
    has_started: bool,
    /// The log time after the last [`Cluster::advance_time`](super::Cluster::advance_time), or 0.
    advanced_time_ns: AtomicU64,
    /// Whether the nodes have started in virtual time.
    is_virtual: bool,
}

impl UntypedCluster {
    pub(super) fn new(size: u64, model: Model, make: MakeForNode) -> Self {
        UntypedCluster {
            network: MemoryNetwork::new(),
            initial_members: (1..=size).collect(),
            nodes: BTreeMap::new(),
            config: quick(),
            define: Box::new(|_| Vec::new()),
            joins_automatically: false,
            feeds: Vec::new(),
            sources: Vec::new(),
            jobs: Vec::new(),
            make,
            replicas: None,
            zone_of: None,
            model,
            names: Vec::new(),
            machines: (1..=size).map(|id| (id, Machine::new(format!("node-{id}"), id))).collect(),
            real: None,
            clocks: SmallMap::new(),
            starting: Arc::default(),
            has_started: false,
            advanced_time_ns: AtomicU64::new(0),
            is_virtual: false,
        }
    }

    pub(crate) fn client_with(
        &self,
        host: &str,
        ids: &[NodeId],
        options: ClientOptions,
    ) -> Client<NoService> {
        self.check_clock();
        let addresses = ids.iter().map(|id| self.address(*id));
        Client::over_with(&self.network.transport(host), addresses, options)
    }

    pub(crate) fn node(&self, id: NodeId) -> &AnyNode {
        self.nodes.get(&id).unwrap_or_else(|| panic!("node {id} does not run"))
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.machines.keys().copied().collect()
    }

    pub(crate) fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.ids().into_iter().filter(|other| *other != id).collect()
    }

    pub fn address(&self, id: NodeId) -> String {
        self.machines[&id].address.clone()
    }

    pub(crate) fn cut(&self, from: NodeId, to: NodeId) {
        self.network.cut(&self.address(from), &self.address(to));
    }

    pub(crate) fn heal(&self, from: NodeId, to: NodeId) {
        self.network.heal(&self.address(from), &self.address(to));
    }

    pub(crate) fn partition(&self, side: &[NodeId]) {
        for id in side {
            for other in self.others(*id).iter().filter(|other| !side.contains(other)) {
                self.cut(*id, *other);
                self.cut(*other, *id);
            }
        }
    }

    /// Gives a node another wall clock. The node uses the new clock after its next start.
    pub fn set_clock(&mut self, id: NodeId, clock: fn() -> u64) {
        self.clocks.insert(id, clock);
    }

    /// A node chooses between real and virtual time at its start.
    fn check_clock(&self) {
        assert!(
            self.nodes.is_empty() || self.is_virtual || !runtime::is_virtual(),
            "the clock was paused after the cluster had started: use `#[tokio::test(start_paused = true)]`"
        );
    }
}

impl Drop for UntypedCluster {
    fn drop(&mut self) {
        // The network and its nodes refer to each other.
        self.nodes.keys().for_each(|id| self.network.unregister(&self.machines[id].address));
    }
}
