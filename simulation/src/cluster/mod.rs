//! The cluster of a plan: its nodes in the simulated world, and the faults that the plan injects into them.

mod software;
mod node_state;
mod node_settings;
pub(crate) mod features;
mod node_process;
mod hands;
mod budget;
pub(crate) mod copies;
pub(crate) mod room;
mod faults;
pub(crate) mod steps;
pub(crate) mod observer;
pub(crate) mod marks;
mod members;
mod older_copy;
mod volume;
mod changed_build;
mod forged_vote;
mod voter_restart;
pub(crate) mod groups;
mod leader_zone;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use lovebird::host::AnyNode;
use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::access::{Caller, CallerRole};
use lovebird_core::ports::log_store::LogStore;
use lovebird_core::ports::runtime;
use lovebird_core::service::NoService;
use lovebird_storage::{Disk, GroupFiles, Log};
use lovebird_transport::MemoryNetwork;
use madsim::runtime::{Handle, NodeHandle};
use tokio::sync::mpsc;

use crate::check::Checker;
pub(crate) use crate::cluster::members::OPERATOR;
use crate::feeds::Setup;
use crate::lock;
use crate::plan::{Fault, Feature, Groups, Plan, Request, Target};
use crate::service::Build;
use crate::trace::{EventKind, Transition};
pub(crate) use crate::world::address;
use crate::world::network::Links;
use crate::world::sync_latency::SyncEvent;
use crate::world::{Crash, Machine, World};
pub use crate::world::{network, sync_latency};
pub(crate) use budget::Claim;
pub(crate) use hands::DOWNTIME;
pub(crate) use node_state::NodeState;
pub(crate) use software::{Releases, Software};

/// The nodes and the network between them. The run's main task owns the cluster.
pub(crate) struct Cluster {
    env: Arc<Environment>,
    /// The addresses of clients, subscribers and operators.
    client_addresses: Vec<u64>,
    /// A channel for the ids of nodes whose machines have lost power in the middle of a disk operation.
    power_losses: mpsc::UnboundedSender<u64>,
    machines: BTreeMap<u64, Arc<NodeState>>,
    /// The machine of the operators, if the plan has any.
    operator: Option<NodeHandle>,
    budget: tokio::sync::Mutex<()>,
}

/// Data that all nodes share.
struct Environment {
    /// The seed for random differences between the runs of a node.
    seed: u64,
    world: World,
    software: Software,
    /// The initial members.
    members: BTreeMap<u64, String>,
    /// The ids of all nodes that exist at any time during the run. These ids are used only if the plan changes the members. A node that
    /// does not know any other node contacts these nodes.
    contacts: Vec<u64>,
    /// Whether an operator asks to remove or to replace a member.
    removes_members: bool,
    groups: Option<Groups>,
    /// The nodes of each zone.
    zones: Vec<Vec<u64>>,
    leader_zone: Option<leader_zone::LeaderZone>,
    feeds: Option<Setup>,
    checker: Checker,
    has_script: bool,
    has_all_incidents: bool,
    has_diaries: bool,
    features: BTreeSet<Feature>,
    /// Whether the cluster has begun with a rescue or a restore, and not with its initial members.
    is_forked: AtomicBool,
}

impl Environment {
    /// The newest version that the older build supports.
    fn older_version(&self) -> u32 {
        self.software.older_version()
    }
}

/// One group on a running node.
#[derive(Clone)]
pub(crate) struct Replica {
    /// The node.
    pub(crate) node: AnyNode,
    group: GroupId,
    /// The group's log.
    pub(crate) log: Arc<dyn LogStore>,
    /// The log that all groups of the node share.
    shared_log: Log,
    pub(crate) stores: Arc<GroupFiles>,
}

/// Ends the processes of machines that have lost power.
async fn reap(cluster: Weak<Cluster>, mut power_losses: mpsc::UnboundedReceiver<u64>) {
    while let Some(id) = power_losses.recv().await {
        let Some(cluster) = cluster.upgrade() else { return };
        // When the machine lost power, its disk already lost the unsynced data. Now only the process must end.
        cluster.kill(id, Crash::Process);
    }
}

/// In every second run, gives all processes their certificates, so that the nodes check each call as they do with TLS.
fn certify(network: &MemoryNetwork, plan: &Plan) {
    if plan.seed.is_multiple_of(2) {
        let nodes = plan.all_nodes().into_iter().map(|id| (id, CallerRole::Node));
        let clients = plan.client_addresses().into_iter().map(|id| (id, CallerRole::Client));
        for (id, role) in nodes.chain(clients).chain([(members::OPERATOR, CallerRole::Operator)]) {
            network.certify(&address(id), Caller::new(role, id));
        }
    }
}

fn removes_a_member(fault: &Fault) -> bool {
    matches!(fault, Fault::OperatorRequest { request: Request::Remove { .. } | Request::Replace { .. }, .. })
}

impl Cluster {
    /// Starts all nodes of a plan. Must be called in the run's main task.
    pub(crate) fn start(
        plan: &Plan,
        software: impl Into<Software>,
        checker: Checker,
        feeds: Option<Setup>,
    ) -> Arc<Cluster> {
        let (seed, nodes) = (plan.seed, plan.nodes);
        let members = (1..=nodes).map(|id| (id, address(id))).collect();
        let links = if plan.has_small_windows() { Links::with_small_windows() } else { Links::new() };
        let world = World::new(links);
        certify(&world.network, plan);
        let script = plan.script.clone();
        let changes = plan.has_changes() || script.is_some();
        let contacts = if changes { plan.all_nodes().into_iter().collect() } else { Vec::new() };
        let env = Arc::new(Environment {
            seed,
            world,
            software: software.into(),
            members,
            contacts,
            removes_members: plan.steps.iter().any(|step| removes_a_member(&step.fault)),
            groups: plan.groups,
            zones: plan.zones.clone(),
            leader_zone: leader_zone::LeaderZone::of(plan),
            feeds,
            checker,
            has_script: script.is_some(),
            has_all_incidents: plan.has_all_incidents(),
            has_diaries: plan.has_diaries(),
            features: script.unwrap_or_default().features,
            is_forked: AtomicBool::new(false),
        });
        let machines = plan
            .all_nodes()
            .into_iter()
            .map(|id| {
                let is_initial = id <= nodes;
                // A rescue names the directories of all machines at once.
                let path = if env.has_all_incidents { format!("/data-{id}") } else { "/data".to_owned() };
                let state = Arc::new(NodeState::new(Machine::new(&env.world, id, path.into()), is_initial));
                if plan.has_builds() && is_initial {
                    state.deploy(Build::Older);
                }
                (id, state)
            })
            .collect();
        let (power_losses, receiver) = mpsc::unbounded_channel();
        let operator = plan
            .has_operator()
            .then(|| Handle::current().create_node().name(address(members::OPERATOR)).build());
        let mut client_addresses = plan.client_addresses();
        client_addresses.extend(operator.iter().map(|_| members::OPERATOR));
        let cluster = Arc::new(Cluster {
            env,
            client_addresses,
            power_losses,
            machines,
            operator,
            budget: Default::default(),
        });
        (1..=nodes).for_each(|id| cluster.restart(id));
        runtime::spawn(reap(Arc::downgrade(&cluster), receiver));
        cluster
    }

    /// Creates a client of a group that knows these nodes. `from` is the client's own address. Must be called in the client's own task.
    pub(crate) fn client(
        &self,
        from: u64,
        group: GroupId,
        nodes: impl IntoIterator<Item = u64>,
    ) -> Client<NoService> {
        let options = ClientOptions::default().with_group(group);
        Client::over_with(&self.env.world.transport(from), nodes.into_iter().map(address), options)
    }

    pub(crate) fn checker(&self) -> &Checker {
        &self.env.checker
    }

    pub(crate) fn has_all_incidents(&self) -> bool {
        self.env.has_all_incidents
    }

    /// The network, for tasks that have no access to the cluster.
    pub(crate) fn network(&self) -> MemoryNetwork {
        self.env.world.network.clone()
    }

    /// The links between nodes, and between nodes and clients.
    pub(crate) fn links(&self) -> &Links {
        &self.env.world.links
    }

    /// The nodes with undamaged data. After all faults are healed, all these nodes must answer requests, unless the plan changes the
    /// members.
    pub(crate) fn undamaged(&self) -> Vec<u64> {
        let undamaged =
            self.machines.iter().filter(|(_, machine)| !machine.data_lost.load(Ordering::Relaxed));
        undamaged.map(|(id, _)| *id).collect()
    }

    /// The ids of all nodes.
    pub(crate) fn ids(&self) -> Vec<u64> {
        self.machines.keys().copied().collect()
    }

    /// The running nodes that have opened their data.
    pub(crate) fn replicas(&self) -> Vec<(u64, Replica)> {
        self.machines.iter().filter_map(|(id, machine)| Some((*id, machine.running().clone()?))).collect()
    }

    pub(crate) fn replica(&self, id: u64) -> Option<Replica> {
        self.machines.get(&id)?.running().clone()
    }

    /// Records the term that the observer has read from a node's status.
    pub(crate) fn record_term(&self, id: u64, term: u64) {
        if let Some(machine) = self.machines.get(&id) {
            machine.term.fetch_max(term, Ordering::Relaxed);
        }
    }

    fn resolve(&self, target: Target) -> Option<u64> {
        match target {
            Target::Node(id) => self.machines.contains_key(&id).then_some(id),
            Target::Leader => self.leader_status().map(|status| status.id),
            Target::LeaderOf(group) => self.leader_of(group).map(|status| status.id),
        }
    }

    /// Reports every sync to the checker, with its node and duration.
    pub(crate) fn observe_syncs(&self) {
        for (id, machine) in &self.machines {
            let (node, checker) = (*id, self.env.checker.clone());
            machine.syncs.observe(Arc::new(move |sync: &SyncEvent| {
                let duration_nanos = sync.took.as_nanos() as u64;
                checker.trace_event(|| EventKind::Sync { node, duration_nanos });
            }));
        }
    }

    /// Stops all nodes that are not members. One of these nodes may still become a member, because a leader may still execute an earlier
    /// request to add the node. Then [`Cluster::start_missing_members`] starts that node again.
    pub(crate) fn end_others(&self, members: &[u64]) {
        for (id, machine) in self.machines.iter().filter(|(id, _)| !members.contains(id)) {
            machine.is_dismissed.store(true, Ordering::Relaxed);
            self.kill(*id, Crash::Process);
        }
    }

    /// Ends the run. The nodes refer to each other, so they stay in memory until they are killed.
    pub(crate) fn end(&self) {
        for id in self.ids() {
            self.kill(id, Crash::Process);
        }
    }

    /// Stops a node immediately.
    pub(crate) fn kill(&self, id: u64, crash: Crash<'_>) {
        let Some(machine) = self.machines.get(&id) else { return };
        if !machine.is_up() {
            return;
        }
        self.env.checker.on_lifecycle(id, machine.run(), Transition::Killed, String::new);
        machine.has_lost_writes.fetch_or(matches!(crash, Crash::Machine(_)), Ordering::Relaxed);
        // If a disk is damaged, the machine must not lose power before the node has opened the disk. When the node opens the disk, it
        // writes and syncs a proof that the last frame is damaged. If power failed before that, the damage would look like a torn write.
        machine.crash(if machine.has_undetected_damage() { Crash::Process } else { crash });
        let replica = machine.running().take();
        drop(replica);
    }

    /// Starts a node that does not run, or that has stopped by itself.
    pub(crate) fn restart(&self, id: u64) {
        let Some(machine) = self.machines.get(&id).filter(|machine| machine.exists.load(Ordering::Relaxed))
        else {
            return;
        };
        if machine.ended.load(Ordering::Relaxed) {
            // The node may have stopped because a sync failed. In this case, the unsynced data is lost when the process ends.
            self.kill(id, Crash::Machine(&mut || false));
        }
        if !machine.is_up() && machine.downtimes.load(Ordering::Relaxed) == 0 {
            if self.env.features.contains(&Feature::SizedDisks)
                && machine.disk.size_bytes(&machine.path).is_none()
            {
                machine.disk.set_size(Some(features::DISK_BYTES));
            }
            machine.is_dismissed.store(false, Ordering::Relaxed);
            // Disk faults are planned for one run of the node, and this run has ended.
            machine.ended.store(false, Ordering::Relaxed);
            machine.has_disk_fault.store(false, Ordering::Relaxed);
            let crash = lock(&machine.crash_at_start).take();
            if let Some((operation, unsynced)) = crash {
                self.schedule_crash(machine, operation, unsynced);
            }
            machine.spawn(Box::pin(node_process::run_process(self.env.clone(), machine.clone())));
        }
    }
}
