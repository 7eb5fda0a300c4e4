//! A cluster with many groups, with network and disks in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use lovebird::{
    Change, ClientOptions, Directory, GroupClient, GroupId, Health, Node, NodeId, Operator, Options, Read,
    ReplicaActivity, ReplicaStatus, Role, Service, Standing, StartError,
};
use lovebird_core::node::Parts;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::groups::{GroupDefinition, Hosting};
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::runtime;
use lovebird_storage::log::Prepare;
use lovebird_storage::{
    DataDirectory, ExpectedIdentity, GroupFiles, Log, LogOptions, MemoryDisk, Origin, SnapshotDirectory,
    SnapshotOptions,
};
use lovebird_tests::in_memory::{LONG, Sum, until};
use lovebird_transport::MemoryNetwork;

use crate::service::{Counts, Get, count};

pub const NAME: &str = "counts";

/// The id of the first group of the first name.
pub const FIRST: GroupId = 2;

pub fn address(id: NodeId) -> String {
    format!("node-{id}")
}

pub fn counts(groups: u32, replicas: Option<u32>) -> GroupDefinition {
    let mut definition = GroupDefinition::new(NAME, groups, Counts::new);
    definition.replicas = replicas;
    definition
}

pub struct Cluster {
    pub network: MemoryNetwork,
    pub options: Options,
    /// The definitions of each node's next start.
    pub define: Box<dyn Fn(NodeId) -> Vec<GroupDefinition> + Send + Sync>,
    pub rebalances: bool,
    /// The first state machine of this node begins with a wrong state.
    pub damaged: Option<NodeId>,
    pub disks: BTreeMap<NodeId, MemoryDisk>,
    pub nodes: BTreeMap<NodeId, Node<Sum>>,
    pub stores: BTreeMap<NodeId, Arc<GroupFiles>>,
    pub initial: BTreeSet<NodeId>,
}

impl Cluster {
    pub fn new(
        size: u64,
        define: impl Fn(NodeId) -> Vec<GroupDefinition> + Send + Sync + 'static,
    ) -> Cluster {
        Cluster {
            network: MemoryNetwork::new(),
            options: Options { snapshot_records: 20, keep_records: 5, ..Options::default() },
            define: Box::new(define),
            rebalances: false,
            damaged: None,
            disks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            stores: BTreeMap::new(),
            initial: (1..=size).collect(),
        }
    }

    /// Starts `size` nodes with the name [`NAME`], and waits until all groups are in place.
    pub async fn with_counts(size: u64, groups: u32, replicas: Option<u32>) -> Cluster {
        Cluster::new(size, move |_| vec![counts(groups, replicas)]).started().await
    }

    pub async fn started(mut self) -> Cluster {
        self.start_all(self.initial.clone()).await;
        self.until_in_place().await;
        self
    }

    pub async fn start_all(&mut self, ids: impl IntoIterator<Item = NodeId>) {
        let mut opened = Vec::new();
        for id in ids {
            opened.push(self.open(id, IfEmpty::Form).await.unwrap());
        }
        try_join_all(opened.iter().map(Node::join)).await.unwrap();
    }

    pub async fn try_start(&mut self, id: NodeId, if_empty: IfEmpty) -> Result<(), StartError> {
        self.open(id, if_empty).await?.join().await
    }

    pub async fn start(&mut self, id: NodeId) {
        self.try_start(id, if self.initial.contains(&id) { IfEmpty::Form } else { IfEmpty::Wait })
            .await
            .unwrap();
    }

    pub async fn open(&mut self, id: NodeId, if_empty: IfEmpty) -> Result<Node<Sum>, StartError> {
        let (disk, path) = (Arc::new(self.disks.entry(id).or_default().mount()), Path::new("/data"));
        let origin = Origin::Initial(self.initial.clone());
        let expected =
            ExpectedIdentity { cluster_name: "groups".to_owned(), node: id, origin, model: Sum::MODEL };
        let mut directory = DataDirectory::open(disk.clone(), path, &expected, runtime::random_u64())?;
        let options =
            LogOptions { segment_bytes: 128 << 10, prepare: Prepare::Reserve, ..LogOptions::default() };
        let log = Log::open(disk.clone(), &path.join("log"), &options).unwrap();
        let (snapshots, options) = (path.join("snapshots"), SnapshotOptions::default());
        let stores = Arc::new(GroupFiles::new(log.clone(), disk.clone(), &snapshots, options));
        directory.count_start()?;
        let parts = Parts {
            identity: directory.identity().clone(),
            group: 0,
            members: self.initial.iter().chain([&id]).map(|id| (*id, address(*id))).collect(),
            contacts: Vec::new(),
            if_empty,
            log: log.group(0),
            snapshots: SnapshotDirectory::open(disk, &snapshots, 0, options).unwrap(),
            metadata: Arc::new(directory.metadata()),
            transport: Arc::new(self.network.transport(&address(id))),
            guard: Box::new(directory),
        };
        let definitions = (self.define)(id);
        let hosting = (!definitions.is_empty()).then(|| Hosting {
            definitions,
            stores: stores.clone(),
            rebalances: self.rebalances,
        });
        let mut first = Sum::default();
        lovebird::StateMachine::restore(&mut first, 1, u64::from(self.damaged == Some(id)));
        let node = Node::open_with(first, parts, self.options, hosting).await?;
        self.network.register(&address(id), node.endpoint());
        self.stores.insert(id, stores);
        self.nodes.insert(id, node.clone());
        Ok(node)
    }

    /// Stops a node as if it had crashed.
    pub async fn kill(&mut self, id: NodeId) {
        self.network.unregister(&address(id));
        self.nodes.remove(&id).unwrap().abort().await;
    }

    pub async fn shut_down(&mut self, id: NodeId) {
        self.nodes.remove(&id).unwrap().shutdown().await;
        self.network.unregister(&address(id));
    }

    pub async fn end(self) {
        join_all(self.nodes.values().map(Node::abort)).await;
    }

    /// Starts a new node, and adds it as a voter.
    pub async fn add(&mut self, node: NodeId) {
        self.start(node).await;
        self.change(Change::Add { node, address: address(node), standing: Standing::Voter }).await;
    }

    pub async fn change(&self, change: Change) {
        self.operator().change(change, None, |_| {}).await.unwrap();
    }

    pub fn operator(&self) -> Operator {
        Operator::over(&self.network.transport("operator"), self.nodes.keys().map(|id| address(*id)))
    }

    /// Connects a client that knows only one address.
    pub async fn client_of<S: Service>(&self, name: &str) -> GroupClient<S> {
        let (transport, known) =
            (Arc::new(self.network.transport("client")), self.nodes.keys().next().map(|id| address(*id)));
        let options = ClientOptions { timeout: LONG, ..ClientOptions::default() };
        GroupClient::connect(transport, known, name, options).await.unwrap()
    }

    pub async fn client(&self) -> GroupClient<Counts> {
        self.client_of(NAME).await
    }

    /// The newest directory of any node.
    pub fn directory(&self) -> Directory {
        self.nodes
            .values()
            .filter_map(|node| node.groups_report().directory)
            .max_by_key(|found| found.index)
            .unwrap_or_default()
    }

    /// The replicas of the names on one node.
    pub fn replicas(&self, id: NodeId) -> Vec<ReplicaStatus> {
        self.nodes[&id]
            .groups_report()
            .replicas
            .into_iter()
            .filter(|replica| replica.group >= FIRST)
            .collect()
    }

    /// The groups of the names that have data on a node's disk.
    pub fn stored(&self, id: NodeId) -> BTreeSet<GroupId> {
        self.stores[&id].stored().unwrap().into_iter().filter(|group| *group >= FIRST).collect()
    }

    /// The leader of each group that has one on a running node.
    pub fn leaders(&self) -> BTreeMap<GroupId, NodeId> {
        let led = |id: &NodeId| {
            let id = *id;
            self.replicas(id)
                .into_iter()
                .filter(|replica| replica.role == Role::Leader)
                .map(move |replica| (replica.group, id))
        };
        self.nodes.keys().flat_map(led).collect()
    }

    /// Waits until each group has the replicas and the leader that the directory names, and all nodes are ready.
    pub async fn until_in_place(&self) {
        let is_in_place = || {
            let (directory, leaders) = (self.directory(), self.leaders());
            let holds = |id: &NodeId| {
                let placed = directory
                    .placements
                    .iter()
                    .filter(|(_, placement)| placement.replicas().any(|at| at.node == *id));
                self.replicas(*id).iter().map(|replica| replica.group).eq(placed.map(|(group, _)| *group))
            };
            let is_defined =
                |one: &GroupDefinition| one.count == 0 || directory.names.contains_key(&one.name);
            (self.define)(1).iter().all(is_defined)
                && directory.rebalance.is_none()
                && directory
                    .placements
                    .iter()
                    .all(|(group, at)| at.is_settled && leaders.get(group) == Some(&at.leader))
                && self.nodes.iter().all(|(id, node)| holds(id) && node.health() == Health::Ready)
        };
        self.until("all groups are in place", is_in_place).await;
    }

    pub async fn until_asleep(&self) {
        let sleeps = |node: &Node<Sum>| {
            node.groups_report().replicas.iter().all(|replica| replica.activity == ReplicaActivity::Asleep)
        };
        self.until("all groups sleep", || self.nodes.values().all(sleeps)).await;
    }

    /// Waits for a condition. After a timeout, shows the state of all nodes.
    pub async fn until(&self, what: &str, condition: impl Fn() -> bool) {
        let waiting = async {
            while !condition() {
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
        };
        if tokio::time::timeout(LONG, waiting).await.is_err() {
            let nodes: Vec<_> =
                self.nodes.values().map(|node| (node.health(), node.groups_report().replicas)).collect();
            panic!("timed out, waiting until {what}\n{:?}\n{nodes:?}", self.directory());
        }
    }
}

/// One key for each group, in the order of the groups.
pub fn keys(client: &GroupClient<Counts>) -> Vec<String> {
    let key_of = |number| {
        (0..).map(|n| format!("key-{n}")).find(|key| client.number_of(key.as_bytes()) == number).unwrap()
    };
    (0..client.count()).map(key_of).collect()
}

/// Writes once to each group, and checks that this was its `nth` write.
pub async fn write_to_all(client: &GroupClient<Counts>, nth: u64) {
    for committed in join_all(keys(client).into_iter().map(|key| client.propose(count(key)))).await {
        assert_eq!(committed.unwrap().reply.count, nth);
    }
}

/// One writer for each group. Each checks that every command succeeds, and takes effect exactly once.
pub struct Load {
    ends: Arc<AtomicBool>,
    writers: Vec<tokio::task::JoinHandle<()>>,
}

impl Load {
    pub async fn start(client: &GroupClient<Counts>) -> Load {
        let ends = Arc::new(AtomicBool::new(false));
        let (started, mut all_started) = tokio::sync::mpsc::channel::<()>(1);
        let write = |key: String| {
            let (client, ends, mut started) = (client.clone(), ends.clone(), Some(started.clone()));
            tokio::spawn(async move {
                let mut expected = client.query(Get(key.clone()), Read::Linearizable).await.unwrap().answer;
                loop {
                    let is_last = ends.load(Ordering::SeqCst);
                    expected += 1;
                    assert_eq!(client.propose(count(&key)).await.unwrap().reply.count, expected);
                    assert_eq!(
                        client.query(Get(key.clone()), Read::Linearizable).await.unwrap().answer,
                        expected
                    );
                    started.take();
                    if is_last {
                        return;
                    }
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            })
        };
        let writers = keys(client).into_iter().map(write).collect();
        drop(started);
        all_started.recv().await;
        Load { ends, writers }
    }

    pub async fn finish(self) {
        self.ends.store(true, Ordering::SeqCst);
        try_join_all(self.writers).await.unwrap();
    }
}

/// Waits until a node has stopped by itself.
pub async fn until_stopped(node: &Node<Sum>) {
    until("the node stops", || (node.health() == Health::Stopped).then_some(())).await;
}
