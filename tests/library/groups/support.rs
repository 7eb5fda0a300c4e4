//! Clusters with many groups: how to start them, look at them and put them under load.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all, try_join_all};
use lovebird::operations::{Change, Standing};
use lovebird::settings::Config;
use lovebird::shards::{Directory, GroupId};
use lovebird::status::{Health, ReplicaActivity, ReplicaStatus, Role};
use lovebird::{GroupClient, Node, NodeId, Read};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_tests::in_memory::{LONG, Sum, until};
use lovebird_transport::MemoryNetwork;

use super::service::{Counts, Get, count};

pub type Cluster = lovebird::testing::Cluster<Sum>;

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

/// Prepares `size` nodes, whose programs define these groups.
pub fn defining(
    size: u64,
    define: impl Fn(NodeId) -> Vec<GroupDefinition> + Send + Sync + 'static,
) -> Cluster {
    let mut cluster = Cluster::new(size, Sum::for_node);
    cluster.config = Config { snapshot_records: 20, keep_records: 5, ..Config::default() };
    cluster.define = Box::new(define);
    cluster
}

/// Starts `size` nodes with the name [`NAME`], and waits until all groups are in place.
pub async fn with_counts(size: u64, groups: u32, replicas: Option<u32>) -> Cluster {
    defining(size, move |_| vec![counts(groups, replicas)]).in_place().await
}

/// What the tests of groups need beyond the public cluster.
pub trait Groups {
    fn on(self, network: MemoryNetwork) -> Self;
    /// After its next start, the first state machine of this node begins with a wrong state.
    fn damage(&mut self, id: NodeId);
    /// Starts the nodes, and waits until all groups are in place.
    async fn in_place(self) -> Self;
    /// Starts these nodes at the same time.
    async fn start_all(&mut self, ids: impl IntoIterator<Item = NodeId>);
    /// Starts a new node, and adds it as a voter.
    async fn add(&mut self, node: NodeId);
    async fn change(&self, change: Change);
    /// A client of [`NAME`].
    async fn counts(&self) -> GroupClient<Counts>;
    /// The newest directory of any node.
    fn directory(&self) -> Directory;
    /// The replicas of the names on one node.
    fn replicas(&self, id: NodeId) -> Vec<ReplicaStatus>;
    /// The groups of the names that have data on a node's disk.
    fn stored(&self, id: NodeId) -> BTreeSet<GroupId>;
    /// The leader of each group that has one on a running node.
    fn leaders(&self) -> BTreeMap<GroupId, NodeId>;
    /// Waits until each group has the replicas and the leader that the directory names, and all nodes are ready.
    async fn until_in_place(&self);
    async fn until_asleep(&self);
    /// Waits for a condition. After a timeout, shows the state of all nodes.
    fn until<'a>(&'a self, what: &'a str, condition: impl Fn() -> bool + 'a) -> LocalBoxFuture<'a, ()>;
}

impl Groups for Cluster {
    fn on(mut self, network: MemoryNetwork) -> Self {
        self.network = network;
        self
    }

    fn damage(&mut self, damaged: NodeId) {
        self.set_service(move |id| Sum(u64::from(id == damaged)));
    }

    async fn in_place(self) -> Self {
        let cluster = self.started().await;
        cluster.until_in_place().await;
        cluster
    }

    async fn start_all(&mut self, ids: impl IntoIterator<Item = NodeId>) {
        let mut opened = Vec::new();
        for id in ids {
            opened.push(self.open(id, IfEmpty::Form).await.unwrap());
        }
        try_join_all(opened.iter().map(Node::join)).await.unwrap();
    }

    async fn add(&mut self, node: NodeId) {
        self.join(node).await;
        self.change(Change::Add { node, address: address(node), standing: Standing::Voter }).await;
    }

    async fn change(&self, change: Change) {
        self.operator().change(change, None, |_| {}).await.unwrap();
    }

    async fn counts(&self) -> GroupClient<Counts> {
        self.groups(NAME).await
    }

    fn directory(&self) -> Directory {
        self.nodes
            .values()
            .filter_map(|node| node.groups_report().directory)
            .max_by_key(|found| found.index)
            .unwrap_or_default()
    }

    fn replicas(&self, id: NodeId) -> Vec<ReplicaStatus> {
        self.nodes[&id]
            .groups_report()
            .replicas
            .into_iter()
            .filter(|replica| replica.group >= FIRST)
            .collect()
    }

    fn stored(&self, id: NodeId) -> BTreeSet<GroupId> {
        self.stored_groups(id).into_iter().filter(|group| *group >= FIRST).collect()
    }

    fn leaders(&self) -> BTreeMap<GroupId, NodeId> {
        let led = |id: &NodeId| {
            let id = *id;
            self.replicas(id)
                .into_iter()
                .filter(|replica| replica.role == Role::Leader)
                .map(move |replica| (replica.group, id))
        };
        self.nodes.keys().flat_map(led).collect()
    }

    async fn until_in_place(&self) {
        let is_in_place = || {
            let (directory, leaders) = (self.directory(), self.leaders());
            let holds = |id: &NodeId| {
                let placed = directory
                    .placements
                    .iter()
                    .filter(|(_, placement)| placement.replicas().any(|at| at.node == *id));
                self.replicas(*id).iter().map(|replica| replica.group).eq(placed.map(|(group, _)| *group))
            };
            let is_defined = |one: &GroupDefinition| {
                one.count == 0 || directory.names.contains_key(&one.name) || directory.is_deleted(&one.name)
            };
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

    async fn until_asleep(&self) {
        let sleeps = |node: &Node<_>| {
            node.groups_report().replicas.iter().all(|replica| replica.activity == ReplicaActivity::Asleep)
        };
        self.until("all groups sleep", || self.nodes.values().all(sleeps)).await;
    }

    fn until<'a>(&'a self, what: &'a str, condition: impl Fn() -> bool + 'a) -> LocalBoxFuture<'a, ()> {
        poll_until(self, what, Box::new(condition))
    }
}

/// This part of [`Groups::until`] is compiled only once.
fn poll_until<'a>(
    cluster: &'a Cluster,
    what: &'a str,
    condition: Box<dyn Fn() -> bool + 'a>,
) -> LocalBoxFuture<'a, ()> {
    Box::pin(async move {
        let waiting = async {
            while !condition() {
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
        };
        if tokio::time::timeout(LONG, waiting).await.is_err() {
            let nodes: Vec<_> =
                cluster.nodes.values().map(|node| (node.health(), node.groups_report().replicas)).collect();
            panic!("timed out, waiting until {what}\n{:?}\n{nodes:?}", cluster.directory());
        }
    })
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
