//! Nodes with many groups in the test's own process. They have real ports and real data directories.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use lovebird::{Context, GroupClient, Health, Node, NodeBuilder, Read, StateMachine};
use lovebird_tests::harness::{WAIT_TIMEOUT, ports, until};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::support::{ToolOutput, json, run};

/// A command that stops the replica on node 2, and no other.
pub(crate) const PANIC_ON_NODE_2: u64 = 1 << 40;

/// Adds numbers.
pub(crate) struct Sum {
    node: u64,
    sum: u64,
}

impl StateMachine for Sum {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, number: u64) -> u64 {
        assert!((self.node, number) != (2, PANIC_ON_NODE_2), "the test stops this replica");
        self.sum += number;
        self.sum
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.sum
    }

    fn snapshot(&self, _: u32) -> u64 {
        self.sum
    }

    fn restore(&mut self, _: u32, sum: u64) {
        self.sum = sum;
    }
}

/// A cluster with the name `orders`.
pub(crate) struct Nodes {
    running: BTreeMap<u64, Node<Sum>>,
    addresses: Vec<String>,
    /// The nodes from 1 to this id are the initial members. The others join.
    pub(crate) founders: u64,
    count: u32,
    replicas: Option<u32>,
    pub(crate) runtime: Runtime,
    directory: TempDir,
}

impl Nodes {
    pub(crate) fn stopped(founders: u64, count: u32, replicas: Option<u32>) -> Nodes {
        let addresses = (0..5).map(|_| ports::free_address()).collect();
        // Two threads for each node. With fewer, a busy machine delays the heartbeats of all nodes at once.
        let runtime = Builder::new_multi_thread().worker_threads(10).enable_all().build().unwrap();
        let directory = tempfile::tempdir().unwrap();
        Nodes { running: BTreeMap::new(), addresses, founders, count, replicas, runtime, directory }
    }

    /// Starts the initial members, and waits until all groups serve.
    pub(crate) fn start(founders: u64, count: u32, replicas: Option<u32>) -> Nodes {
        let mut nodes = Nodes::stopped(founders, count, replicas);
        (1..=founders).for_each(|id| nodes.resume(id));
        nodes.wait_until_settled();
        nodes
    }

    pub(crate) fn builder(&self, node: u64) -> NodeBuilder<Sum> {
        let mut builder = NodeBuilder::new(move || Sum { node, sum: 0 })
            .cluster("test")
            .id(node)
            .listen(self.address(node))
            .data_dir(self.data(node))
            .election_timeout(Duration::from_secs(1))
            .groups("orders", self.count, move |_| Sum { node, sum: 0 });
        if let Some(replicas) = self.replicas {
            builder = builder.replicas(replicas);
        }
        match node <= self.founders {
            true => (1..=self.founders).fold(builder, |builder, id| builder.member(id, self.address(id))),
            false => builder.join([self.address(1)]),
        }
    }

    pub(crate) fn launch(&mut self, id: u64, builder: NodeBuilder<Sum>) {
        self.running.insert(id, self.runtime.block_on(builder.start()).unwrap());
    }

    pub(crate) fn resume(&mut self, id: u64) {
        self.launch(id, self.builder(id));
    }

    /// Stops a node without a hand-over.
    pub(crate) fn stop(&mut self, id: u64) {
        self.runtime.block_on(self.running.remove(&id).unwrap().abort());
    }

    pub(crate) fn stop_all(&mut self) {
        let nodes = std::mem::take(&mut self.running);
        self.runtime.block_on(futures_util::future::join_all(nodes.values().map(Node::abort)));
    }

    pub(crate) fn node(&self, id: u64) -> &Node<Sum> {
        &self.running[&id]
    }

    pub(crate) fn address(&self, id: u64) -> String {
        self.addresses[id as usize - 1].clone()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn data(&self, id: u64) -> PathBuf {
        self.path(&format!("node-{id}"))
    }

    /// Adds the address of the first running node to a command.
    fn at_first(&self, command: &str) -> String {
        format!("{command} --node {}", self.address(*self.running.keys().next().unwrap()))
    }

    pub(crate) fn tool(&self, command: &str) -> ToolOutput {
        run(&self.at_first(command))
    }

    #[track_caller]
    pub(crate) fn json(&self, command: &str) -> Value {
        json(&self.at_first(command))
    }

    /// The group with this label, as `groups` shows it.
    #[track_caller]
    pub(crate) fn row(&self, label: &str) -> Value {
        self.json(&format!("groups {label}"))["groups"][0].take()
    }

    /// Waits until all nodes are ready, and each group that is not lost has its intended members and its intended leader.
    #[track_caller]
    pub(crate) fn wait_until_settled(&self) {
        let is_settled = |row: &Value| {
            let is_led = row["leader"] == row["intended_leader"] || row["group"] == "directory";
            is_led && ["awake", "asleep", "lost"].contains(&row["state"].as_str().unwrap())
        };
        let mut shown = String::new();
        until("the groups have settled", || {
            let all = self.json("groups --all");
            let health: Vec<Health> = self.running.values().map(Node::health).collect();
            let unsettled = all["groups"].as_array().unwrap().iter().find(|row| !is_settled(row));
            let state = format!(
                "{health:?}, {}, first unsettled: {}",
                all["summary"],
                unsettled.unwrap_or(&Value::Null)
            );
            if std::mem::replace(&mut shown, state) != shown {
                println!("{shown}");
            }
            let is_ready = health.iter().all(|health| *health == Health::Ready);
            (is_ready && all["count"] != 0 && unsettled.is_none()).then_some(())
        });
    }

    fn client(&self, name: &str) -> GroupClient<Sum> {
        let node = self.running.values().next().unwrap();
        self.runtime.block_on(node.groups::<Sum>(name)).unwrap().with_timeout(WAIT_TIMEOUT)
    }

    /// Adds a number in one group, and returns the new sum.
    #[track_caller]
    pub(crate) fn add(&self, name: &str, group: u32, number: u64) -> u64 {
        let client = self.client(name);
        self.runtime.block_on(async { client.group(group).propose(number).await }).unwrap().reply
    }

    /// The sums of all groups of a name.
    #[track_caller]
    pub(crate) fn sums(&self, name: &str) -> Vec<u64> {
        let client = self.client(name);
        let sum =
            |group| self.runtime.block_on(async { client.group(group).query((), Read::Linearizable).await });
        (0..client.count()).map(|group| sum(group).unwrap().answer).collect()
    }

    /// Gives each group of a name another sum: 1, 2, 3 and so on. Returns these sums.
    pub(crate) fn fill(&self, name: &str) -> Vec<u64> {
        (0..self.client(name).count()).map(|group| self.add(name, group, u64::from(group) + 1)).collect()
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.stop_all();
    }
}

/// One field of each object in a JSON array.
pub(crate) fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}
