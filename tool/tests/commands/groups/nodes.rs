//! Nodes with many groups in the test's own process. They have real ports and real data directories.

use std::path::PathBuf;
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::status::Health;
use lovebird::testing::Cluster;
use lovebird::{GroupClient, Node, NodeBuilder, Read};
use lovebird_tests::harness::{WAIT_TIMEOUT, ports, until};
use lovebird_tests::in_memory::{HookedSum, ServiceCall};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::support::{ToolOutput, json, run};

/// A command that stops the replica on node 2, and no other.
pub(crate) const PANIC_ON_NODE_2: u64 = 1 << 40;

fn sum(node: u64) -> HookedSum {
    HookedSum::factory(|node, call| {
        assert!((node, call) != (2, ServiceCall::Apply(PANIC_ON_NODE_2)), "the test stops this replica");
    })(node)
}

/// Lets a test without a runtime use a cluster with the name `orders`, and runs the tool on it.
pub(crate) struct Nodes {
    pub(crate) cluster: Cluster<HookedSum>,
    pub(crate) runtime: Runtime,
    directory: TempDir,
}

impl Nodes {
    /// Starts the initial members. `adjust` changes the settings of each node.
    pub(crate) fn start_with(
        size: u64,
        count: u32,
        adjust: impl Fn(u64, NodeBuilder<HookedSum>) -> NodeBuilder<HookedSum> + Send + Sync + 'static,
    ) -> Nodes {
        // Two threads for each node. With fewer, a busy machine delays the heartbeats of all nodes at once.
        let runtime = Builder::new_multi_thread().worker_threads(10).enable_all().build().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::new(size, sum)
            .with_config(Config {
                election: Duration::from_secs(1),
                failed_records: None,
                ..Config::default()
            })
            .on_machine(directory.path().to_owned(), ports::free_address, move |node, builder| {
                adjust(node, builder.groups("orders", count, move |_| sum(node)))
            });
        Nodes { cluster: runtime.block_on(cluster.started()), runtime, directory }
    }

    /// Starts the initial members, and waits until all groups serve.
    pub(crate) fn start(size: u64, count: u32, replicas: Option<u32>) -> Nodes {
        let nodes = Nodes::start_with(size, count, move |_, builder| {
            replicas.into_iter().fold(builder, NodeBuilder::replicas)
        });
        nodes.wait_until_settled();
        nodes
    }

    pub(crate) fn join(&mut self, id: u64) {
        self.runtime.block_on(self.cluster.join(id));
    }

    pub(crate) fn resume(&mut self, id: u64) {
        self.runtime.block_on(self.cluster.restart(id));
    }

    /// Stops a node without a hand-over.
    pub(crate) fn stop(&mut self, id: u64) {
        self.runtime.block_on(self.cluster.kill(id));
    }

    pub(crate) fn stop_all(&mut self) {
        let nodes = std::mem::take(&mut self.cluster.nodes);
        self.runtime.block_on(futures_util::future::join_all(nodes.values().map(Node::abort)));
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Adds the address of the first running node to a command.
    fn at_first(&self, command: &str) -> String {
        format!("{command} --node {}", self.cluster.address(*self.cluster.nodes.keys().next().unwrap()))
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
            let health: Vec<Health> = self.cluster.nodes.values().map(Node::health).collect();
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

    fn client(&self, name: &str) -> GroupClient<HookedSum> {
        let node = self.cluster.nodes.values().next().unwrap();
        self.runtime.block_on(node.groups::<HookedSum>(name)).unwrap().with_timeout(WAIT_TIMEOUT)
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
