//! Lovebird with many groups: nodes in their own processes, which can be killed and started again.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lovebird::shards::GroupId;
use lovebird::status::{GroupsReport, ReplicaActivity, ReplicaStatus, Role};
use lovebird::{GroupClient, NodeBuilder, NodeId, Operator, Read, Service};

use super::relay::Relays;
use crate::meter::count_until_input_ends;
use crate::process::{Process, free_ports};
use crate::service::{Put, Values};
use crate::system::{Client, Facts, Freshness, Outcome, System, Target};

pub(super) const CLUSTER: &str = "benchmark";

/// The name that every cluster has.
pub(crate) const VALUES: &str = "values";

/// Timeout of each call and of each wait. It is far longer than any goal, so that a missed goal is still measured.
/// A debug build needs longer to create a thousand groups.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(if cfg!(debug_assertions) { 240 } else { 60 });

/// Pause between two requests for the nodes' reports. A report of many groups costs the node some time, above all in a debug build.
const POLL_INTERVAL: Duration = Duration::from_millis(if cfg!(debug_assertions) { 250 } else { 50 });

/// The usual number of nodes at the start.
const FOUNDERS: NodeId = 3;

/// Arguments of a node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct GroupNodeOptions {
    #[arg(long)]
    id: NodeId,
    #[arg(long)]
    data: PathBuf,
    /// The addresses of all nodes, in the order of their ids.
    #[arg(long = "address")]
    addresses: Vec<String>,
    /// Number of groups of the name `values`.
    #[arg(long)]
    groups: u32,
    #[arg(long)]
    listen: String,
}

/// Three nodes or more. Each group is on three of them.
#[derive(Debug)]
pub(crate) struct GroupCluster {
    dir: PathBuf,
    groups: u32,
    addresses: Vec<String>,
    /// Where the nodes listen. This differs from their addresses if relays stand in between.
    listening: Vec<String>,
    _relays: Relays,
    /// The running nodes.
    nodes: BTreeMap<NodeId, Process>,
}

impl GroupCluster {
    /// Starts three nodes below `dir`, and waits until each group has its planned leader.
    pub(crate) async fn start(dir: &Path, groups: u32) -> Outcome<Self> {
        Self::start_with(dir, groups, FOUNDERS, None).await
    }

    /// Like [`GroupCluster::start`], with this number of nodes. `round_trip` delays all connections to them.
    pub(crate) async fn start_with(
        dir: &Path,
        groups: u32,
        founders: NodeId,
        round_trip: Option<Duration>,
    ) -> Outcome<Self> {
        fs::create_dir_all(dir)?;
        let addresses: Vec<String> = (0..founders).map(|_| free_address()).collect::<Outcome<_>>()?;
        let (mut listening, mut relays) = (Vec::new(), Relays::default());
        for address in &addresses {
            listening.push(relays.behind(address, round_trip).await?);
        }
        let mut cluster = GroupCluster {
            dir: dir.to_owned(),
            groups,
            addresses,
            listening,
            _relays: relays,
            nodes: BTreeMap::new(),
        };
        (1..=founders).try_for_each(|id| cluster.start_node(id))?;
        cluster.settle().await?;
        Ok(cluster)
    }

    /// Starts the process of a node. Does not wait for the node.
    pub(crate) fn start_node(&mut self, id: NodeId) -> Outcome<()> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["group-node", "--id", &id.to_string(), "--groups", &self.groups.to_string()]);
        command.arg("--data").arg(self.dir.join(id.to_string()));
        command.args(self.addresses.iter().flat_map(|address| ["--address", address]));
        command.args(["--listen", &self.listening[id as usize - 1]]);
        self.nodes.insert(id, Process::start(&format!("node {id}"), command, &self.log(id))?);
        Ok(())
    }

    fn log(&self, id: NodeId) -> PathBuf {
        self.dir.join(format!("{id}.log"))
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, id: NodeId) -> Outcome<()> {
        self.nodes.remove(&id).ok_or("the node does not run")?.kill()
    }

    /// An operator's handle for the running nodes.
    pub(crate) fn operator(&self) -> Operator {
        let running = self.nodes.keys().map(|id| &self.addresses[*id as usize - 1]);
        lovebird::operate(running).with_timeout(WAIT_MAX)
    }

    /// The running nodes.
    pub(crate) fn nodes(&self) -> Vec<&Process> {
        self.nodes.values().collect()
    }

    /// The directory with the data of all nodes.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The addresses of all nodes.
    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Waits until all running nodes answer, and their reports meet `condition`. Returns these reports.
    pub(crate) async fn until(
        &mut self,
        what: &str,
        condition: impl Fn(&[GroupsReport]) -> bool,
    ) -> Outcome<Vec<GroupsReport>> {
        let (operator, begun) = (self.operator(), Instant::now());
        while begun.elapsed() < WAIT_MAX {
            let failed = self.nodes.iter_mut().find_map(|(id, node)| Some((*id, node.check().err()?)));
            if let Some((id, error)) = failed {
                return Err(format!("{error}: {}", fs::read_to_string(self.log(id))?).into());
            }
            let reports: Result<Vec<_>, _> =
                operator.groups().await.into_iter().map(|(_, report)| report).collect();
            match reports {
                Ok(reports) if condition(&reports) => return Ok(reports),
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
        Err(format!("timed out after {WAIT_MAX:?}, waiting until {what}").into())
    }

    /// Waits until no group moves, and each group has its planned leader.
    pub(crate) async fn settle(&mut self) -> Outcome<Vec<GroupsReport>> {
        self.until("each group has its planned members and leader", is_settled).await
    }

    /// Waits until all replicas of all names sleep.
    pub(crate) async fn fall_asleep(&mut self) -> Outcome<Vec<GroupsReport>> {
        let sleeps = |replica: &ReplicaStatus| replica.activity == ReplicaActivity::Asleep;
        self.until("all groups sleep", |reports| reports.iter().flat_map(replicas).all(sleeps)).await
    }
}

fn free_address() -> Outcome<String> {
    free_ports().map(|[port]| format!("127.0.0.1:{port}"))
}

/// A node's replicas, without that of the directory.
pub(crate) fn replicas(report: &GroupsReport) -> impl Iterator<Item = &ReplicaStatus> {
    report.replicas.iter().filter(|replica| replica.group != lovebird::shards::directory::DIRECTORY_GROUP)
}

/// The groups that a node leads.
pub(crate) fn led(report: &GroupsReport) -> impl Iterator<Item = GroupId> {
    replicas(report).filter(|replica| replica.role == Role::Leader).map(|replica| replica.group)
}

fn is_settled(reports: &[GroupsReport]) -> bool {
    reports.iter().all(|report| {
        report.directory.as_ref().is_some_and(|directory| {
            let placements = || directory.placements.iter();
            let planned = placements().filter(|(_, at)| at.leader == report.node).map(|(group, _)| *group);
            let held = placements().filter(|(_, at)| at.voting_nodes().contains(&report.node));
            directory.names.contains_key(VALUES)
                && directory.rebalance.is_none()
                && directory.unsettled().next().is_none()
                && planned.eq(led(report))
                && held.count() == replicas(report).count()
        })
    })
}

impl System for GroupCluster {
    type Client = GroupHandle;

    fn facts(&self) -> Facts {
        let name = format!("lovebird-{}-group{}", self.groups, if self.groups == 1 { "" } else { "s" });
        Facts { name, acknowledges: "synced by two of three" }
    }

    fn processes(&self) -> Vec<u32> {
        self.nodes.values().map(Process::id).collect()
    }

    /// Ignores the target, because each group has its own leader.
    async fn connect(&self, _: Target) -> Outcome<GroupHandle> {
        Ok(GroupHandle(
            lovebird::shards::connect_groups(CLUSTER, &self.addresses, VALUES).await?.with_timeout(WAIT_MAX),
        ))
    }
}

/// The client of all groups of one name.
#[derive(Clone, Debug)]
pub(crate) struct GroupHandle(pub(crate) GroupClient<Values>);

impl Client for GroupHandle {
    async fn write(&self, key: u32, value: Bytes) -> Outcome<()> {
        self.0.for_key(&key.to_le_bytes()).propose(Put { key, value }).await?;
        Ok(())
    }

    /// All reads are linearizable.
    async fn read(&self, key: u32, _: Freshness) -> Outcome<Option<Bytes>> {
        Ok(self.0.for_key(&key.to_le_bytes()).query(key, Read::Linearizable).await?.answer)
    }
}

/// Runs in a node's process until its standard input ends.
pub(crate) async fn run(options: GroupNodeOptions) -> Outcome<()> {
    let mut builder = NodeBuilder::new(<Values>::default)
        .groups(VALUES, options.groups, |_| <Values>::default())
        .replicas(3)
        .cluster(CLUSTER)
        .id(options.id)
        .listen(options.listen)
        .data_dir(options.data);
    builder =
        (1..).zip(&options.addresses).fold(builder, |builder, (id, address)| builder.member(id, address));
    let node = builder.start().await?;
    tokio::select! {
        stopped = node.stopped() => Err(format!("the node stopped: {stopped}").into()),
        ended = count_until_input_ends() => ended,
    }
}

/// Connects to the groups of `name` on a node that may still be starting.
pub(super) async fn await_groups<S: Service>(address: &str, name: &str) -> Outcome<GroupClient<S>> {
    let connecting = async {
        loop {
            if let Ok(client) = lovebird::shards::connect_groups(CLUSTER, [address], name).await {
                return client;
            }
        }
    };
    Ok(tokio::time::timeout(WAIT_MAX, connecting).await?.with_timeout(WAIT_MAX))
}
