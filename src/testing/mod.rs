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
//!
//! These tests use real time and real threads, so two runs of a test may differ. To search thousands of schedules and to replay a failure,
//! use the simulator (`lovebird-simulation`).
//!
//! Every method panics if its work takes longer than a minute, or if a node cannot start.

mod network;
mod node_parts;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird_core::client::subscription::Event;
use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::error::StartError;
use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::format::identity::{ClusterId, NodeId, RaftId};
use lovebird_core::format::record::{Record, records};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::{Node, Options};
use lovebird_core::ports::log_store::LogStore;
use lovebird_core::ports::metadata_store::MetadataStore;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Role;
use lovebird_core::service::Service;
use lovebird_core::service::state_machine::Snapshot;
use lovebird_storage::log::IfMissing;
use lovebird_storage::{LogOptions, MemoryDisk, MetadataFile};
use lovebird_transport::MemoryNetwork;

#[doc(hidden)]
pub use node_parts::parts;

/// Timeout for everything that a cluster waits for.
const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Name of the clients in the in-memory network.
const CLIENT: &str = "client";

/// A cluster whose nodes all run in this process. The initial nodes have the ids 1, 2, 3 and so on.
pub struct Cluster<S> {
    #[doc(hidden)]
    pub network: MemoryNetwork,
    initial_members: BTreeSet<NodeId>,
    hosts: BTreeMap<NodeId, Host>,
    running: BTreeMap<NodeId, RunningNode<S>>,
    options: Options,
    /// Wall clocks of the nodes that do not use the system clock.
    clocks: BTreeMap<NodeId, fn() -> u64>,
    make: Arc<dyn Fn(NodeId) -> S + Send + Sync>,
    starts: u32,
    /// The log time after the last [`Cluster::advance_time`], or 0.
    advanced_time_ns: AtomicU64,
}

struct RunningNode<S> {
    node: Node<S>,
    log: Arc<dyn LogStore>,
}

/// The parts of a node that remain after its process has ended.
struct Host {
    address: String,
    disk: MemoryDisk,
    incarnation: u64,
    /// True if the disk holds a log.
    has_log: bool,
}

impl Host {
    fn new(address: String, incarnation: u64) -> Host {
        Host { address, disk: MemoryDisk::new(), incarnation, has_log: false }
    }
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
    /// Starts `size` nodes. `make` creates the service of each node, as for [`NodeBuilder::new`](crate::NodeBuilder::new).
    pub async fn start(size: u64, make: impl Fn() -> S + Send + Sync + 'static) -> Cluster<S> {
        Cluster::start_with(size, quick(), move |_| make()).await
    }

    /// Starts `size` nodes with these options. `make` creates the service of one node. Its argument is the id of this node.
    pub async fn start_with(
        size: u64,
        options: Options,
        make: impl Fn(NodeId) -> S + Send + Sync + 'static,
    ) -> Cluster<S> {
        Cluster::start_on(MemoryNetwork::new(), size, options, make).await
    }

    #[doc(hidden)]
    pub async fn start_on(
        network: MemoryNetwork,
        size: u64,
        options: Options,
        make: impl Fn(NodeId) -> S + Send + Sync + 'static,
    ) -> Cluster<S> {
        let mut cluster = Cluster {
            network,
            initial_members: (1..=size).collect(),
            hosts: (1..=size).map(|id| (id, Host::new(format!("node-{id}"), id))).collect(),
            running: BTreeMap::new(),
            options: Options { listens_before_founding: false, ..options },
            clocks: BTreeMap::new(),
            make: Arc::new(make),
            starts: 0,
            advanced_time_ns: AtomicU64::new(0),
        };
        for id in 1..=size {
            cluster.restart(id).await;
        }
        cluster.options = options;
        cluster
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
        let addresses = ids.iter().map(|id| self.address(*id));
        Client::over_with(&self.network.transport(host), addresses, options)
    }

    /// Returns the running node with this id.
    pub fn node(&self, id: NodeId) -> &Node<S> {
        &self.running.get(&id).unwrap_or_else(|| panic!("node {id} does not run")).node
    }

    /// The ids of all nodes, running or not.
    pub fn ids(&self) -> Vec<NodeId> {
        self.hosts.keys().copied().collect()
    }

    /// The ids of all nodes except this one.
    pub fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.ids().into_iter().filter(|other| *other != id).collect()
    }

    // ----- processes and disks -----

    /// Simulates a power failure of a node. The node's disk keeps only the data that was synced.
    pub async fn kill(&mut self, id: NodeId) {
        self.network.unregister(&self.address(id));
        // A node without power sends nothing. Links that the test has cut itself stay cut.
        let mut reachable = self.ids();
        reachable.retain(|other| !self.network.is_cut(&self.address(id), &self.address(*other)));
        reachable.iter().for_each(|other| self.cut(id, *other));
        let running = self.running.remove(&id).unwrap_or_else(|| panic!("node {id} does not run"));
        running.node.abort().await;
        self.hosts[&id].disk.crash_keeping(&mut || false);
        reachable.iter().for_each(|other| self.heal(id, *other));
    }

    /// Ends all running nodes.
    pub async fn kill_all(&mut self) {
        for id in self.ids() {
            if self.running.contains_key(&id) {
                self.kill(id).await;
            }
        }
    }

    /// Starts a killed node again.
    pub async fn restart(&mut self, id: NodeId) {
        if let Err(error) = self.start_again(id, IfEmpty::Form).await {
            panic!("node {id} cannot start: {error}");
        }
    }

    /// Starts a new node, which waits until [`Operator::change`](crate::Operator::change) adds it.
    #[doc(hidden)]
    pub async fn join(&mut self, id: NodeId) {
        self.hosts.insert(id, Host::new(format!("node-{id}"), 100 + id));
        if let Err(error) = self.start_again(id, IfEmpty::Wait).await {
            panic!("node {id} cannot start: {error}");
        }
    }

    #[doc(hidden)]
    pub async fn start_again(&mut self, id: NodeId, if_empty: IfEmpty) -> Result<(), StartError> {
        assert!(!self.running.contains_key(&id), "node {id} still runs: kill it first");
        self.starts += 1;
        let host = &self.hosts[&id];
        let missing = if host.has_log { IfMissing::Refuse } else { IfMissing::Create };
        let log_options = LogOptions { missing, ..LogOptions::default() };
        let mut members = BTreeMap::from([(id, host.address.clone())]);
        let mut contacts = Vec::new();
        if self.initial_members.contains(&id) {
            members.extend(self.initial_members.iter().map(|id| (*id, self.address(*id))));
        } else {
            contacts.extend(self.others(id).into_iter().map(|other| self.address(other)));
        }
        let disk = Arc::new(host.disk.clone());
        let id_in_raft = RaftId::new(id, host.incarnation);
        let mut parts = parts(&self.network, disk, id_in_raft, members, &log_options);
        parts.identity.initial_members = self.initial_members.clone();
        parts.identity.cluster = ClusterId::of("in memory", &self.initial_members);
        parts.identity.model = S::MODEL;
        parts.identity.starts = self.starts;
        parts.contacts = contacts;
        parts.if_empty = if_empty;
        let log = parts.log.clone();
        let wall_clock = self.clocks.get(&id).copied().unwrap_or(self.options.wall_clock);
        let options = Options { wall_clock, ..self.options };
        let node = Node::open((self.make)(id), parts, options).await?;
        let make = self.make.clone();
        node.replay_with(move || make(id));
        if let time @ 1.. = self.advanced_time_ns.load(Ordering::Relaxed) {
            node.advance_log_time(time);
        }
        let address = self.hosts[&id].address.clone();
        self.network.register(&address, node.endpoint());
        if let Err(error) = node.join().await {
            self.network.unregister(&address);
            node.abort().await;
            return Err(error);
        }
        self.host_mut(id).has_log = true;
        self.running.insert(id, RunningNode { node, log });
        Ok(())
    }

    fn host_mut(&mut self, id: NodeId) -> &mut Host {
        self.hosts.get_mut(&id).unwrap_or_else(|| panic!("there is no node {id}"))
    }

    /// Gives a stopped node a new, empty disk.
    #[doc(hidden)]
    pub fn lose_disk(&mut self, id: NodeId) {
        let host = self.host_mut(id);
        *host = Host::new(host.address.clone(), host.incarnation + 1000);
    }

    /// Gives a stopped node another disk. The node keeps its old identity.
    #[doc(hidden)]
    pub fn put_disk(&mut self, id: NodeId, disk: MemoryDisk) {
        self.host_mut(id).disk = disk;
    }

    #[doc(hidden)]
    pub fn disk(&self, id: NodeId) -> &MemoryDisk {
        &self.hosts[&id].disk
    }

    /// Gives a node another wall clock. The node uses the new clock after its next start.
    #[doc(hidden)]
    pub fn set_clock(&mut self, id: NodeId, clock: fn() -> u64) {
        self.clocks.insert(id, clock);
    }

    /// Changes the options of all nodes that start from now on.
    #[doc(hidden)]
    pub fn set_options(&mut self, options: Options) {
        self.options = options;
    }

    /// Gives a stopped node another address.
    #[doc(hidden)]
    pub fn move_to(&mut self, id: NodeId, address: &str) {
        self.host_mut(id).address = address.to_owned();
    }

    // ----- leaders, time and states -----

    /// Waits until all running nodes follow the same leader. Returns its id.
    pub async fn leader(&self) -> NodeId {
        until("all nodes follow one leader", || {
            let mut leaders = self.running.values().map(|running| running.node.status().leader);
            let first = leaders.next()??;
            (self.running.contains_key(&first) && leaders.all(|leader| leader == Some(first)))
                .then_some(first)
        })
        .await
    }

    /// Waits until one of these nodes leads.
    #[doc(hidden)]
    pub async fn leader_among(&self, ids: &[NodeId]) -> NodeId {
        until("a node leads", || ids.iter().copied().find(|id| self.node(*id).status().role == Role::Leader))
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

    /// Moves log time forward by the duration `by`. Later commands see the new time in [`Context::time`](crate::Context::time).
    ///
    /// If timers are due by then, waits until a node has applied their wakes. For that, a majority of the nodes must be available.
    pub async fn advance_time(&self, by: Duration) {
        let nodes = || self.running.values().map(|running| &running.node);
        let latest = || nodes().filter_map(|node| node.status().clock?.log_time_ns).max();
        let before = until("a node knows log time", latest).await;
        let after = before.saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX));
        self.advanced_time_ns.store(after, Ordering::Relaxed);
        nodes().for_each(|node| node.advance_log_time(after));
        until("the timers that are due have been handled", || {
            let newest = nodes().max_by_key(|node| node.status().applied)?;
            newest.next_wake_ns().is_none_or(|wake| wake > after).then_some(())
        })
        .await;
    }

    /// Waits until all running nodes have applied the same commands, and compares their states, byte by byte. Also restores each
    /// state into a new service, and compares the result.
    ///
    /// Do not use a `HashMap` in the state, because it writes its items in a random order. Equal states would then seem to differ. Use a
    /// `BTreeMap` instead.
    ///
    /// # Panics
    /// If two states differ. The cause is an `apply` that is not deterministic, or a `restore` that does not restore everything.
    pub async fn assert_equal_states(&self) {
        // A new leader does not know the commit index yet. But it will commit its whole log.
        until("all nodes have applied their whole log", || {
            let statuses = self.running.values().map(|running| running.node.status());
            let indexes: BTreeSet<u64> = statuses.flat_map(|status| [status.applied, status.last]).collect();
            (indexes.len() == 1).then_some(())
        })
        .await;
        let mut states = BTreeMap::new();
        for (id, RunningNode { node, .. }) in &self.running {
            let first = runtime::timeout(TIMEOUT, node.client().subscribe_with_state().next()).await;
            let Ok(Ok(Event::State { index, version, snapshot })) = first else {
                panic!("node {id} does not give its state: {first:?}");
            };
            let mut bytes = Vec::new();
            snapshot.write(&mut bytes).unwrap_or_else(|error| panic!("the state of node {id}: {error}"));
            let (other, _, expected) = states.entry(index).or_insert((*id, version, bytes.clone()));
            assert!(bytes == *expected, "nodes {other} and {id} differ at log index {index}");
        }
        assert!(states.len() == 1, "commands were proposed while the states were compared");
        for (index, (id, version, bytes)) in states {
            let restored = (self.make)(id).erase().restore_and_write(version, &bytes);
            let restored = restored.unwrap_or_else(|error| panic!("the state of node {id}: {error}"));
            assert!(restored == bytes, "`restore` does not restore the whole state of log index {index}");
        }
    }

    /// Waits until `index` is the last applied log index on all running nodes.
    #[doc(hidden)]
    pub async fn applied(&self, index: u64) {
        until("all nodes have applied the same", || {
            let is_there = |running: &RunningNode<S>| running.node.status().applied == index;
            self.running.values().all(is_there).then_some(())
        })
        .await;
    }

    /// Returns `Some` if the metadata file of node `id` contains the node `peer`.
    #[doc(hidden)]
    pub fn remembers(&self, id: NodeId, peer: NodeId) -> Option<()> {
        let metadata = MetadataFile::new(Arc::new(self.disk(id).clone()), Path::new("metadata"));
        metadata.load().ok()?.peers.keys().any(|seen| seen.node == peer).then_some(())
    }

    /// The last entry in the log of a running node.
    #[doc(hidden)]
    pub fn last_entry(&self, id: NodeId) -> Option<EntryId> {
        self.running[&id].log.state().last
    }

    /// All records with a log index, from the log of a running node.
    #[doc(hidden)]
    pub fn records(&self, id: NodeId) -> Vec<Record> {
        let counts = |entry: &Entry| entry.header.kind.holds_records() && entry.header.first_index > 0;
        let entries = self.running[&id].log.read(0..u64::MAX, usize::MAX).expect("the log can be read");
        let records = entries.into_iter().filter(counts).flat_map(|entry| records(entry.body));
        records.map(|record| record.expect("the entry was checked when it was written")).collect()
    }
}

impl<S> Drop for Cluster<S> {
    fn drop(&mut self) {
        // The network and its nodes refer to each other.
        self.running.keys().for_each(|id| self.network.unregister(&self.hosts[id].address));
    }
}

impl<S> fmt::Debug for Cluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("running", &self.running.keys()).finish_non_exhaustive()
    }
}

/// Waits until `condition` returns `Some`, and returns the value.
async fn until<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let waiting = async {
        loop {
            if let Some(found) = condition() {
                return found;
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    };
    runtime::timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| panic!("timed out, waiting until {what}"))
}
