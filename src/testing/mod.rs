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
//!
//! Every method panics if its work takes longer than a minute, or if a node cannot start.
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

mod feeds;
mod jobs;
mod groups;
mod hosts;
mod network;
mod node_parts;
mod stores;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use lovebird_core::client::subscription::Event;
use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::format::identity::NodeId;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_core::node::{Node, Options};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{ReplicaActivity, Role};
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;
use lovebird_transport::MemoryNetwork;

use hosts::{Host, Machine};
#[doc(hidden)]
pub use node_parts::parts;

/// Timeout for everything that a cluster waits for.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A start waits at most this long until its cluster is formed.
const FORMING_TIME_MAX: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Name of the clients in the in-memory network.
const CLIENT: &str = "client";

/// A cluster whose nodes all run in this process. The initial nodes have the ids 1, 2, 3 and so on.
// The hidden fields are for Lovebird's own tests. A change affects the nodes that start after it.
pub struct Cluster<S> {
    #[doc(hidden)]
    pub network: MemoryNetwork,
    #[doc(hidden)]
    pub initial_members: BTreeSet<NodeId>,
    /// The running nodes.
    #[doc(hidden)]
    pub nodes: BTreeMap<NodeId, Node<S>>,
    #[doc(hidden)]
    pub options: Options,
    #[doc(hidden)]
    pub make: Arc<dyn Fn(NodeId) -> S + Send + Sync>,
    /// Returns the groups that the program of a node defines.
    #[doc(hidden)]
    pub define: Box<dyn Fn(NodeId) -> Vec<GroupDefinition> + Send + Sync>,
    #[doc(hidden)]
    pub rebalances: bool,
    /// The names from [`Cluster::with_groups`], each with the function that compares the states of its groups.
    names: Vec<(String, groups::Compare<S>)>,
    /// The number of replicas for all names, if the test has chosen one.
    replicas: Option<u32>,
    #[doc(hidden)]
    pub feeds: Vec<feeds::Declare>,
    hosts: BTreeMap<NodeId, Host>,
    /// `None` if network and disks are in memory.
    machine: Option<Machine<S>>,
    /// Wall clocks of the nodes that do not use the system clock.
    clocks: BTreeMap<NodeId, fn() -> u64>,
    starts: u32,
    repairs: bool,
    /// The log time after the last [`Cluster::advance_time`], or 0.
    advanced_time_ns: AtomicU64,
    /// Whether the nodes have started in virtual time.
    is_virtual: bool,
}

/// Options for short tests: elections take a fraction of a second.
pub fn quick() -> Options {
    Options {
        heartbeat: Duration::from_millis(40),
        election: Duration::from_millis(200),
        ..Options::default()
    }
}

impl<S: Service> Cluster<S> {
    /// Starts `size` nodes, and waits until they have formed their cluster. `make` creates the service of each node, as for
    /// [`NodeBuilder::new`](crate::NodeBuilder::new).
    pub async fn start(size: u64, make: impl Fn() -> S + Send + Sync + 'static) -> Cluster<S> {
        Cluster::start_with(size, quick(), move |_| make()).await
    }

    /// Starts `size` nodes with these options. `make` creates the service of one node. Its argument is the id of this node.
    pub async fn start_with(
        size: u64,
        options: Options,
        make: impl Fn(NodeId) -> S + Send + Sync + 'static,
    ) -> Cluster<S> {
        Cluster::new(size, make).with_options(options).started().await
    }

    /// Does not wait until the cluster is formed, because the faults of `network` may prevent that.
    #[doc(hidden)]
    pub async fn start_on(
        network: MemoryNetwork,
        size: u64,
        options: Options,
        make: impl Fn(NodeId) -> S + Send + Sync + 'static,
    ) -> Cluster<S> {
        let mut cluster = Cluster::new(size, make).with_options(options);
        cluster.network = network;
        cluster.start_nodes().await;
        cluster
    }

    /// Prepares `size` nodes with [`quick`] options. [`Cluster::started`] starts them. `make` creates the service of the node with this id.
    #[must_use = "no node runs before `started`"]
    pub fn new(size: u64, make: impl Fn(NodeId) -> S + Send + Sync + 'static) -> Cluster<S> {
        Values::<S>::check_types().unwrap_or_else(|reason| crate::builder::report_unfit(&reason));
        Cluster {
            network: MemoryNetwork::new(),
            initial_members: (1..=size).collect(),
            nodes: BTreeMap::new(),
            options: quick(),
            make: Arc::new(make),
            define: Box::new(|_| Vec::new()),
            rebalances: false,
            names: Vec::new(),
            replicas: None,
            feeds: Vec::new(),
            hosts: Host::initial(size),
            machine: None,
            clocks: BTreeMap::new(),
            starts: 0,
            repairs: false,
            advanced_time_ns: AtomicU64::new(0),
            is_virtual: false,
        }
    }

    /// Sets the options of the nodes.
    #[must_use]
    pub fn with_options(mut self, options: Options) -> Self {
        self.options = options;
        self
    }

    /// Starts the nodes of a [new](Cluster::new) cluster, and waits until they have formed it and created its groups.
    pub async fn started(mut self) -> Self {
        self.start_nodes().await;
        self.wait_until_formed().await;
        self.wait_for_groups().await;
        self.wait_for_feeds().await;
        self
    }

    async fn start_nodes(&mut self) {
        // A new network holds no former cluster, so the founder need not listen for one.
        let listens = std::mem::replace(&mut self.options.listens_before_founding, false);
        for id in self.ids() {
            self.restart(id).await;
        }
        self.options.listens_before_founding = listens;
    }

    /// Forming a cluster and enabling its timers need every node. After that, a majority is enough.
    async fn wait_until_formed(&self) {
        let statuses = || self.nodes.values().map(Node::status);
        let formed = self.until("the nodes have formed the cluster", || {
            let is_committed = statuses().any(|status| status.versions.allow_wakes());
            statuses().all(|status| is_committed && status.version.is_some()).then_some(())
        });
        // A test may prevent this on purpose, with a cut link or a blocked service.
        let _ = runtime::timeout(FORMING_TIME_MAX, formed).await;
    }

    /// Creates a client that can reach all nodes. Its timeout is one minute.
    pub fn client(&self) -> Client<S> {
        self.client_at(CLIENT, &self.ids())
    }

    /// Creates a client that can reach these nodes. `host` is the client's name in the in-memory network.
    #[doc(hidden)]
    pub fn client_at(&self, host: &str, ids: &[NodeId]) -> Client<S> {
        self.client_with(host, ids, ClientOptions { timeout: TIMEOUT, ..ClientOptions::default() })
    }

    #[doc(hidden)]
    pub fn client_with(&self, host: &str, ids: &[NodeId], options: ClientOptions) -> Client<S> {
        self.check_clock();
        let addresses = ids.iter().map(|id| self.address(*id));
        Client::over_with(&self.network.transport(host), addresses, options)
    }

    /// Returns the running node with this id.
    pub fn node(&self, id: NodeId) -> &Node<S> {
        self.nodes.get(&id).unwrap_or_else(|| panic!("node {id} does not run"))
    }

    /// A node chooses between real and virtual time at its start.
    fn check_clock(&self) {
        assert!(
            self.nodes.is_empty() || self.is_virtual || !runtime::is_virtual(),
            "the clock was paused after the cluster had started: use `#[tokio::test(start_paused = true)]`"
        );
    }

    /// The ids of all nodes, running or not.
    pub fn ids(&self) -> Vec<NodeId> {
        self.hosts.keys().copied().collect()
    }

    /// The ids of all nodes except this one.
    pub fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.ids().into_iter().filter(|other| *other != id).collect()
    }

    /// Waits until all running nodes follow the same leader. Returns its id.
    pub async fn leader(&self) -> NodeId {
        self.check_clock();
        self.until("all nodes follow one leader", || {
            // A heartbeat can overtake the first membership. Nodes without a membership cannot elect a successor.
            let mut leaders =
                self.nodes.values().map(Node::status).map(|status| status.version.and(status.leader));
            let first = leaders.next()??;
            (self.nodes.contains_key(&first) && leaders.all(|leader| leader == Some(first))).then_some(first)
        })
        .await
    }

    /// Waits until one of these nodes leads.
    #[doc(hidden)]
    pub async fn leader_among(&self, ids: &[NodeId]) -> NodeId {
        self.until("a node leads", || {
            ids.iter().copied().find(|id| self.node(*id).status().role == Role::Leader)
        })
        .await
    }

    /// Makes a node the leader.
    pub async fn make_leader(&self, id: NodeId) {
        // On a busy machine, the hand-over may need several attempts.
        let handed_over = async {
            loop {
                let leader = self.leader().await;
                if leader == id {
                    return;
                }
                if self.node(leader).hand_over(Some(id)).await.is_err() {
                    runtime::sleep(POLL_INTERVAL).await;
                }
            }
        };
        let done = runtime::timeout(TIMEOUT, handed_over).await;
        done.unwrap_or_else(|_| panic!("node {id} does not become the leader"));
    }

    /// Moves the log time of all groups forward by `by`. Later commands see the new time in [`Context::time`](crate::Context::time).
    ///
    /// If timers are due by then, waits until a node has applied their wakes. For that, a majority of the nodes must be available.
    pub async fn advance_time(&self, by: Duration) {
        let nodes = || self.nodes.values();
        let latest = || nodes().filter_map(|node| node.status().clock?.log_time_ns).max();
        let before = self.until("a node knows log time", latest).await;
        let after = before.saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX));
        self.advanced_time_ns.store(after, Ordering::Relaxed);
        nodes().for_each(|node| node.advance_log_time(after));
        self.until("the timers that are due have been handled", || {
            // For each group, the replica that has applied the most comes last, and so stays in the map.
            let mut wakes: Vec<_> = nodes().flat_map(Node::next_wakes_ns).collect();
            wakes.sort_unstable();
            let newest: BTreeMap<_, _> = wakes.into_iter().map(|(group, _, wake)| (group, wake)).collect();
            newest.values().flatten().all(|wake| *wake > after).then_some(())
        })
        .await;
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
        // A new leader does not know the commit index yet. But it will commit its whole log.
        self.until("all nodes have applied their whole log", || {
            let statuses = self.nodes.values().map(Node::status);
            let indexes: BTreeSet<u64> = statuses.flat_map(|status| [status.applied, status.last]).collect();
            (indexes.len() == 1).then_some(())
        })
        .await;
        if S::IS_ON_DISK {
            self.compare_stores("", self.nodes.keys().map(|id| (*id, 0)).collect()).await;
        } else {
            let clients = self.nodes.iter().map(|(id, node)| (*id, node.client())).collect();
            let (id, index, version, bytes) = common_state(self, "", clients).await;
            let restored = (self.make)(id).erase().restore_and_write(version, &bytes);
            let restored = restored.unwrap_or_else(|error| panic!("the state of node {id}: {error}"));
            assert!(restored == bytes, "`restore` does not restore the whole state of log index {index}");
        }
        for (name, compare) in &self.names {
            compare(self, name).await;
        }
    }

    /// Waits until `index` is the last applied log index on all running nodes.
    #[doc(hidden)]
    pub async fn applied(&self, index: u64) {
        self.until("all nodes have applied the same", || {
            self.nodes.values().all(|node| node.status().applied == index).then_some(())
        })
        .await;
    }

    /// Waits until `condition` returns `Some`, and returns the value.
    async fn until<T>(&self, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
        let waiting = async {
            loop {
                if let Some(found) = condition() {
                    return found;
                }
                runtime::sleep(POLL_INTERVAL).await;
            }
        };
        runtime::timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| self.time_out(what))
    }

    /// Panics after a timeout, and names its likely causes.
    fn time_out(&self, what: &str) -> ! {
        let mut message = format!("timed out, waiting until {what}");
        if self.starts == 0 && self.nodes.is_empty() {
            message += "; no node was started: call `started`";
        }
        for (id, node) in &self.nodes {
            if let Some(reason) = node.stopped().now_or_never() {
                message += &format!("; node {id} has stopped: {reason}");
                continue;
            }
            for replica in node.groups_report().replicas {
                if let ReplicaActivity::Stopped(reason) = replica.activity {
                    message += &format!("; group {} has stopped on node {id}: {reason}", replica.group);
                }
            }
        }
        panic!("{message}")
    }
}

impl<S> Drop for Cluster<S> {
    fn drop(&mut self) {
        // The network and its nodes refer to each other.
        self.nodes.keys().for_each(|id| self.network.unregister(&self.hosts[id].address));
    }
}

impl<S> fmt::Debug for Cluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("running", &self.nodes.keys()).finish_non_exhaustive()
    }
}

/// Reads the state through each node's own client, and panics if two states differ. Returns one of the nodes, and the log index, version
/// and bytes of the state. Each message of a panic begins with `prefix`.
async fn common_state<S: Service>(
    cluster: &Cluster<impl Service>,
    prefix: &str,
    clients: Vec<(NodeId, Client<S>)>,
) -> (NodeId, u64, u32, Vec<u8>) {
    let mut common = None;
    for (id, client) in clients {
        let mut subscription = client.subscribe_with_state();
        let first = tokio::select! {
            biased;
            first = runtime::timeout(TIMEOUT, subscription.next()) => first,
            reason = cluster.until("the node gives its state", || cluster.node(id).unfit_state()) => {
                panic!("{prefix}node {id} cannot take a snapshot: {reason}")
            }
        };
        let Ok(Ok(Event::State { index, version, snapshot })) = first else {
            panic!("{prefix}node {id} does not give its state: {first:?}");
        };
        let mut bytes = Vec::new();
        Values::<S>::write_state(version, &snapshot, &mut bytes)
            .unwrap_or_else(|error| panic!("{prefix}the state of node {id}: {error}"));
        let (other, other_index, _, expected) =
            common.get_or_insert_with(|| (id, index, version, bytes.clone()));
        assert!(index == *other_index, "{prefix}commands were proposed while the states were compared");
        assert!(bytes == *expected, "{prefix}nodes {other} and {id} differ at log index {index}");
    }
    common.expect("no replica runs, so there is no state to compare")
}
