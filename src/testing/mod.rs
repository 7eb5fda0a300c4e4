//! A cluster in memory, for ordinary tests of your service.
//!
//! The nodes run in the test's own process, with the same code as in production. Network and disks are in memory, so a test can simulate
//! network and power failures without any setup. Elections take a fraction of a second.
//!
//! ```
//! # use lovebird::{Context, StateMachine};
//! # #[derive(Default)]
//! # struct Counter(u64);
//! # impl StateMachine for Counter {
//! #     type Command = u64;
//! #     type Reply = u64;
//! #     type Query = ();
//! #     type Answer = u64;
//! #     type Snapshot = u64;
//! #     fn apply(&mut self, _: &Context, add: u64) -> u64 { self.0 += add; self.0 }
//! #     fn query(&self, _: &Context, _: ()) -> u64 { self.0 }
//! #     fn snapshot(&self, _version: u32) -> u64 { self.0 }
//! #     fn restore(&mut self, _version: u32, snapshot: u64) { self.0 = snapshot; }
//! # }
//! use lovebird::testing::Cluster;
//!
//! #[tokio::main]
//! async fn main() {
//!     let mut cluster = Cluster::start(3, Counter::default).await;
//!     assert_eq!(cluster.client().propose(5).await.unwrap().reply, 5);
//!
//!     let leader = cluster.leader().await;
//!     cluster.kill(leader).await;
//!     assert_eq!(cluster.client().propose(1).await.unwrap().reply, 6);
//!
//!     cluster.restart(leader).await;
//!     cluster.assert_equal_states().await;
//! }
//! ```
//!
//! | to do this | call |
//! |---|---|
//! | propose, query, subscribe | [`Cluster::client`] |
//! | simulate a power failure of a node, and start the node again | [`Cluster::kill`], [`Cluster::restart`] |
//! | cut the network | [`Cluster::partition`], [`Cluster::isolate`], [`Cluster::cut`], [`Cluster::heal_all`] |
//! | let an hour pass | [`Cluster::advance_time`] |
//! | compare the replicas | [`Cluster::assert_equal_states`] |
//! | test a service that is split into groups | [`Cluster::with_groups`] |
//! | deploy a build with other groups or jobs | [`Cluster::add_groups`], [`Cluster::add_job`], [`Cluster::remove_job`] |
//!
//! Every method panics if its work takes longer than a minute, or if a node cannot start.
//!
//! For example, `Cluster::leader` panics if you leave a running node isolated. The clients time out after a minute, too. If your test
//! keeps the nodes from forming a cluster, the call that starts them returns after ten seconds anyway.
//!
//! # Virtual time
//!
//! By default, a cluster uses real time and real threads. For virtual time, enable tokio's feature `test-util` in your
//! `[dev-dependencies]`, and begin the test with this line:
//!
//! ```text
//! #[tokio::test(start_paused = true)]
//! ```
//!
//! Whenever all nodes and the test wait, the clock then jumps to the next timer. So timeouts and elections take no real time, and a busy
//! machine causes none. [`Context::time`](crate::Context::time) follows this clock. A write to the log takes a millisecond. Calls of your
//! service and messages take no time. There are four rules:
//!
//! - Read the time from `tokio::time::Instant` or from the `Context`. The clocks of `std::time` still show real time.
//! - A loop that waits for something must sleep, propose or query. Time stands still while a task only yields.
//! - The service must not wait for the test, because the test does not run during a call of the service. The node panics after two minutes.
//! - The nodes still send each heartbeat, which takes processor time. To skip minutes or hours, call [`Cluster::advance_time`].
//!
//! In both modes, two runs of a test may differ, because election timeouts are random. To search thousands of schedules and to replay a
//! failure, use the simulator (`lovebird-simulation`).

mod nodes;
mod network;
mod groups;
mod feeds;
mod jobs;
mod untyped;
mod platform;
mod node_parts;

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::format::identity::NodeId;
use lovebird_core::node::{Config, Node};
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;
use lovebird_transport::MemoryNetwork;

#[doc(hidden)]
pub use node_parts::parts;
use nodes::NodesChange;
use untyped::{StateReader, UntypedCluster};

/// Timeout for everything that a cluster waits for.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Name of the clients in the in-memory network.
const CLIENT: &str = "client";

/// A cluster whose nodes all run in this process. The initial nodes have the ids 1, 2, 3 and so on.
pub struct Cluster<S> {
    untyped: UntypedCluster,
    /// A second handle for each running node, because [`Cluster::node`] returns a reference.
    typed_nodes: Vec<(NodeId, Node<S>)>,
}

/// Settings for short tests: elections take a fraction of a second.
pub fn quick() -> Config {
    Config { heartbeat: Duration::from_millis(40), election: Duration::from_millis(200), ..Config::default() }
}

impl<S: Service> Cluster<S> {
    /// Starts `size` nodes, and waits until they have formed their cluster. `make` creates the service of each node, as for
    /// [`NodeBuilder::new`](crate::NodeBuilder::new).
    pub async fn start(size: u64, make: impl Fn() -> S + Send + Sync + 'static) -> Cluster<S> {
        Cluster::start_with(size, quick(), move |_| make()).await
    }

    /// Starts `size` nodes with these settings. `make` creates the service of one node. Its argument is the id of this node.
    pub async fn start_with(
        size: u64,
        config: Config,
        make: impl Fn(NodeId) -> S + Send + Sync + 'static,
    ) -> Cluster<S> {
        Cluster::new(size, make).with_config(config).started().await
    }

    /// Does not wait until the cluster is formed, because the faults of `network` may prevent that.
    #[doc(hidden)]
    pub async fn start_on(
        network: MemoryNetwork,
        size: u64,
        config: Config,
        make: impl Fn(NodeId) -> S + Send + Sync + 'static,
    ) -> Cluster<S> {
        let mut cluster = Cluster::new(size, make).with_config(config);
        cluster.network = network;
        NodesChange(&mut cluster).untyped().start_nodes().await;
        cluster
    }

    /// Prepares `size` nodes with [`quick`] settings. [`Cluster::started`] starts them. `make` creates the service of the node with this id.
    #[must_use = "no node runs before `started`"]
    pub fn new(size: u64, make: impl Fn(NodeId) -> S + Send + Sync + 'static) -> Cluster<S> {
        Values::<S>::check_types().unwrap_or_else(|reason| crate::builder::report_unfit(&reason));
        let untyped = UntypedCluster::new(size, S::MODEL, Arc::new(move |id| make(id).erase()));
        Cluster { untyped, typed_nodes: Vec::new() }
    }

    /// Replaces the settings of the nodes. Call this before the methods that change one setting.
    #[must_use]
    pub fn with_config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Like [`NodeBuilder::failed_records`](crate::NodeBuilder::failed_records), for all nodes.
    #[must_use]
    pub fn with_failed_records(mut self, settings: crate::FailedRecords) -> Self {
        self.config.failed_records = Some(settings);
        self
    }

    /// Like [`NodeBuilder::fast_failover`](crate::NodeBuilder::fast_failover), for all nodes that start from now on.
    #[must_use]
    pub fn with_fast_failover(mut self) -> Self {
        self.config.has_fast_failover = true;
        self
    }

    /// Starts the nodes of a [new](Cluster::new) cluster, and waits until they have formed it and created its groups.
    pub async fn started(mut self) -> Self {
        NodesChange(&mut self).untyped().start_nodes().await;
        self.untyped.wait_until_ready().await;
        self
    }

    /// Creates a client that can reach all nodes. Its timeout is one minute.
    pub fn client(&self) -> Client<S> {
        self.client_at(CLIENT, &self.ids())
    }

    /// Creates a client that can reach these nodes. `host` is the client's name in the in-memory network.
    #[doc(hidden)]
    pub fn client_at(&self, host: &str, ids: &[NodeId]) -> Client<S> {
        self.client_with(host, ids, ClientOptions::default().with_timeout(TIMEOUT))
    }

    #[doc(hidden)]
    pub fn client_with(&self, host: &str, ids: &[NodeId], options: ClientOptions) -> Client<S> {
        self.untyped.client_with(host, ids, options).retyped()
    }

    /// Returns the running node with this id.
    pub fn node(&self, id: NodeId) -> &Node<S> {
        let found = self.typed_nodes.iter().find(|(running, _)| *running == id);
        &found.unwrap_or_else(|| panic!("node {id} does not run")).1
    }

    /// The ids of all nodes, running or not.
    pub fn ids(&self) -> Vec<NodeId> {
        self.untyped.ids()
    }

    /// The ids of all nodes except this one.
    pub fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.untyped.others(id)
    }

    /// Waits until all running nodes follow the same leader. Returns its id.
    pub async fn leader(&self) -> NodeId {
        self.untyped.leader().await
    }

    /// Waits until one of these nodes leads, such as those on one side of a partition. Returns its id.
    pub fn leader_among<'a>(&'a self, ids: &'a [NodeId]) -> futures_util::future::BoxFuture<'a, NodeId> {
        self.untyped.leader_among(ids)
    }

    /// Makes a node the leader.
    pub async fn make_leader(&self, id: NodeId) {
        self.untyped.make_leader(id).await;
    }

    /// Moves the log time of all groups forward by `by`. Later commands see the new time in [`Context::time`](crate::Context::time).
    ///
    /// On the way, time stops at each timer's deadline until a node has applied its wake. So a lease ends, and a periodic timer fires for
    /// each period. After a hundred stops, time moves in at most a hundred equal steps. Wakes need a majority of the nodes.
    pub async fn advance_time(&self, by: Duration) {
        self.untyped.advance_time(by).await;
    }

    /// Waits until all running nodes have applied the same commands, and compares their states, byte by byte. Also restores each
    /// state into a new service, and compares the result. Then compares the replicas of each [further group](Cluster::with_groups), but
    /// does not check their `restore`.
    ///
    /// Do not use a `HashMap` in the state, because it writes its items in a random order. Equal states would then seem to differ. Use a
    /// `BTreeMap` instead.
    ///
    /// # Panics
    /// If two states differ. The cause is an `apply` that is not deterministic, or a `restore` that does not restore everything.
    pub async fn assert_equal_states(&self) {
        self.untyped.assert_equal_states(StateReader::of::<S>()).await;
    }
}

// Lovebird's own tests reach the disks, the network and the settings in this way.
#[doc(hidden)]
impl<S> Deref for Cluster<S> {
    type Target = UntypedCluster;

    fn deref(&self) -> &UntypedCluster {
        &self.untyped
    }
}

#[doc(hidden)]
impl<S> DerefMut for Cluster<S> {
    fn deref_mut(&mut self) -> &mut UntypedCluster {
        &mut self.untyped
    }
}

impl<S> fmt::Debug for Cluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("running", &self.nodes.keys()).finish_non_exhaustive()
    }
}
