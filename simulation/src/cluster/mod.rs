//! A simulated cluster. Each node runs the library's production code, and has a disk in memory. This disk keeps its data when the node is
//! killed. The links of the network can be cut.

mod node_process;
pub mod network;
mod node_disk;
pub mod sync_latency;
mod faults;
mod members;
mod older_copy;
mod forged_vote;
mod voter_restart;
pub(crate) mod groups;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::error::Stopped;
use lovebird_core::format::identity::GroupId;
use lovebird_core::node::Node;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::access::{Caller, CallerRole};
use lovebird_core::ports::log_store::LogStore;
use lovebird_core::ports::runtime;
use lovebird_storage::{Disk, MemoryDisk};
use lovebird_transport::MemoryNetwork;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId;
use tokio::sync::{Notify, mpsc};

use crate::check::Checker;
pub(crate) use crate::cluster::members::OPERATOR;
use crate::cluster::network::Links;
pub(crate) use crate::cluster::network::address;
use crate::cluster::node_disk::NodeDisk;
use crate::cluster::sync_latency::{SyncEvent, SyncLatency};
use crate::feeds::Setup;
use crate::lock;
use crate::plan::{Groups, Plan, Target, UnsyncedData};
use crate::service::{self, Build, Subject};
use crate::trace::{EventKind, Transition};
use crate::workload::Workload;

/// The nodes and the network between them. The run's main task owns the cluster.
pub(crate) struct Cluster<S: Subject> {
    env: Arc<Environment>,
    /// The addresses of clients, subscribers and operators.
    client_addresses: Vec<u64>,
    /// A channel for the ids of nodes whose machines have lost power in the middle of a disk operation.
    power_losses: mpsc::UnboundedSender<u64>,
    machines: BTreeMap<u64, Machine<S>>,
    /// The machine of the operators, if the plan has any.
    operator: Option<NodeHandle>,
}

/// Data that all nodes share.
struct Environment {
    /// The seed for random differences between the runs of a node.
    seed: u64,
    links: Links,
    network: MemoryNetwork,
    /// The initial members.
    members: BTreeMap<u64, String>,
    /// The ids of all nodes that exist at any time during the run. These ids are used only if the plan changes the members. A node that
    /// does not know any other node contacts these nodes.
    contacts: Vec<u64>,
    groups: Option<Groups>,
    feeds: Option<Setup>,
    checker: Checker,
}

/// A simulated machine, and the state of its node.
struct Machine<S: Subject> {
    handle: NodeHandle,
    state: Arc<NodeState<S>>,
}

impl<S: Subject> Machine<S> {
    /// Whether the node's process runs.
    fn is_up(&self) -> bool {
        !Handle::current().is_exit(self.handle.id())
    }
}

struct NodeState<S: Subject> {
    id: u64,
    disk: MemoryDisk,
    runs: AtomicU64,
    /// Whether the node's machine exists already.
    exists: AtomicBool,
    /// If the node's log is empty at its start, this option selects what the node does.
    if_empty: Mutex<IfEmpty>,
    /// `incarnation`: the incarnation of the current disk. `previous_incarnation`: the incarnation of the previous disk. The value 0 means
    /// that the disk does not exist, or that no node has opened it yet.
    incarnation: AtomicU64,
    previous_incarnation: AtomicU64,
    /// `removal_requested`: an operator has requested the node's removal. `removed`: the node was told that it was removed.
    removal_requested: AtomicBool,
    removed: AtomicBool,
    /// The highest term that the node has reported, in all its runs. A node reports a term only after the term is durable. So the term on
    /// the node's disk must not be lower.
    term: AtomicU64,
    sync_latency: SyncLatency,
    /// Whether a disk fault is planned for the current run of the node. Such a fault may make the node stop by itself.
    has_disk_fault: AtomicBool,
    /// If this value is set, the machine loses power during the node's next start. The number selects the disk operation in which the power
    /// fails.
    crash_at_start: Mutex<Option<(u64, UnsyncedData)>>,
    /// Runs when the node next begins to erase a group.
    before_erase: groups::Trap,
    /// Whether the disk is full. A full disk may make the node stop by itself or refuse to start.
    full: AtomicBool,
    /// Whether the node's data is damaged or lost. Such a node may stop by itself or refuse to start, now and after every restart.
    data_lost: AtomicBool,
    /// Whether the node has stopped by itself, or has refused to start.
    ended: AtomicBool,
    /// Whether the node was stopped because it was not a member, and has not been started since.
    is_dismissed: AtomicBool,
    /// The disk handles of the current process, one for each run of the node.
    node_disks: Mutex<Vec<NodeDisk>>,
    /// Tells the node to shut down and to start again in the same process.
    restart_signal: Notify,
    /// The build of the service that the node uses after its next start.
    build: Mutex<Build>,
    /// Whether the node has ever run the newer build.
    was_newer: AtomicBool,
    running: Mutex<Option<Replica<S>>>,
}

/// The ways to end a node.
enum Crash<'a> {
    /// The process is killed. The disk keeps all written data. But a later power loss can still destroy the data that was not synced.
    Process,
    /// The machine loses power. The function says for each unsynced sector whether the disk keeps it.
    Machine(&'a mut dyn FnMut() -> bool),
}

/// One group on a running node.
pub(crate) struct Replica<S: Subject> {
    /// The node.
    pub(crate) node: Node<S::Service>,
    group: GroupId,
    /// The group's log.
    pub(crate) log: Arc<dyn LogStore>,
    /// `None` if the cluster has only one group.
    files: Option<groups::Files>,
}

impl<S: Subject> Clone for Replica<S> {
    fn clone(&self) -> Self {
        Replica {
            node: self.node.clone(),
            group: self.group,
            log: self.log.clone(),
            files: self.files.clone(),
        }
    }
}

impl<S: Subject> NodeState<S> {
    fn running(&self) -> MutexGuard<'_, Option<Replica<S>>> {
        lock(&self.running)
    }

    fn run(&self) -> u64 {
        self.runs.load(Ordering::Relaxed)
    }

    /// Opens the disk for a new run of the node.
    fn node_disk(&self) -> Arc<dyn Disk> {
        let node_disk = NodeDisk::new(Arc::new(self.disk.clone()), self.sync_latency.clone());
        lock(&self.node_disks).push(node_disk.clone());
        Arc::new(node_disk)
    }

    /// After this call, the current process cannot use the disk any more.
    fn revoke(&self) {
        lock(&self.node_disks).drain(..).for_each(|node_disk| node_disk.revoke());
    }

    fn new(id: u64, is_initial: bool) -> NodeState<S> {
        NodeState {
            id,
            disk: MemoryDisk::new(),
            runs: AtomicU64::new(0),
            exists: AtomicBool::new(is_initial),
            if_empty: Mutex::new(if is_initial { IfEmpty::Form } else { IfEmpty::Wait }),
            incarnation: AtomicU64::new(0),
            previous_incarnation: AtomicU64::new(0),
            removal_requested: AtomicBool::new(false),
            removed: AtomicBool::new(false),
            term: AtomicU64::new(0),
            sync_latency: SyncLatency::default(),
            has_disk_fault: AtomicBool::new(false),
            crash_at_start: Mutex::default(),
            before_erase: Arc::default(),
            full: AtomicBool::new(false),
            data_lost: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            is_dismissed: AtomicBool::new(false),
            node_disks: Mutex::default(),
            restart_signal: Notify::new(),
            build: Mutex::default(),
            was_newer: AtomicBool::new(false),
            running: Mutex::default(),
        }
    }

    fn expect_disk_fault(&self) {
        self.has_disk_fault.store(true, Ordering::Relaxed);
    }

    /// Returns `true` if the node's data is damaged, and the node has not opened its disk since the damage.
    fn has_undetected_damage(&self) -> bool {
        let opened = self.ended.load(Ordering::Relaxed) || self.running().is_some();
        self.data_lost.load(Ordering::Relaxed) && !opened
    }

    /// `found` says whether the node was told that it was removed. If an operator has also requested this removal, the function records the
    /// removal and returns `true`.
    fn is_removed(&self, found: bool) -> bool {
        let removed = found && self.removal_requested.load(Ordering::Relaxed);
        self.removed.fetch_or(removed, Ordering::Relaxed);
        removed
    }

    /// Installs a build of the service. The node uses this build after its next start.
    fn deploy(&self, node: NodeId, build: Build) {
        *lock(&self.build) = build;
        service::faults::deploy(node, build);
    }

    /// Returns `true` if the node was allowed to stop because of its older build. A node stops if its build does not support the cluster's
    /// version. But the cluster uses a new version only after all members support it. So the node must have run the newer build before.
    /// During a hold at the older version, a rollback must work.
    fn is_outdated(&self, reason: &Stopped, checker: &Checker) -> bool {
        let may_be = self.was_newer.load(Ordering::Relaxed) && *lock(&self.build) == Build::Older;
        may_be && !checker.is_held_at(Cluster::<S>::older_version()) && matches!(reason, Stopped::Outdated(_))
    }

    fn may_stop(&self) -> bool {
        [&self.has_disk_fault, &self.full, &self.data_lost]
            .iter()
            .any(|reason| reason.load(Ordering::Relaxed))
    }
}

/// Ends the processes of machines that have lost power.
async fn reap<S: Subject>(cluster: Weak<Cluster<S>>, mut power_losses: mpsc::UnboundedReceiver<u64>) {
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

impl<S: Subject> Cluster<S> {
    /// Starts all nodes of a plan. Must be called in the run's main task.
    pub(crate) fn start(plan: &Plan, checker: Checker, feeds: Option<Setup>) -> Arc<Cluster<S>> {
        let (seed, nodes) = (plan.seed, plan.nodes);
        let members = (1..=nodes).map(|id| (id, address(id))).collect();
        let links = if plan.has_small_windows() { Links::with_small_windows() } else { Links::new() };
        let network = MemoryNetwork::with_conditions(Arc::new(links.clone()));
        certify(&network, plan);
        let changes = plan.has_changes();
        let contacts = if changes { plan.all_nodes().into_iter().collect() } else { Vec::new() };
        let env = Arc::new(Environment {
            seed,
            links,
            network,
            members,
            contacts,
            groups: plan.groups,
            feeds,
            checker,
        });
        let machines = plan
            .all_nodes()
            .into_iter()
            .map(|id| {
                let state = Arc::new(NodeState::new(id, id <= nodes));
                let (env, node_state) = (env.clone(), state.clone());
                let handle = Handle::current()
                    .create_node()
                    .name(address(id))
                    .init(move || node_process::run_process(env.clone(), node_state.clone()))
                    .build();
                if plan.has_builds() && id <= nodes {
                    state.deploy(handle.id(), Build::Older);
                }
                if id > nodes {
                    // This node joins later.
                    Handle::current().kill(handle.id());
                }
                (id, Machine { handle, state })
            })
            .collect();
        let (power_losses, receiver) = mpsc::unbounded_channel();
        let operator = plan
            .has_operator()
            .then(|| Handle::current().create_node().name(address(members::OPERATOR)).build());
        let mut client_addresses = plan.client_addresses();
        client_addresses.extend(operator.iter().map(|_| members::OPERATOR));
        let cluster = Arc::new(Cluster { env, client_addresses, power_losses, machines, operator });
        runtime::spawn(reap(Arc::downgrade(&cluster), receiver));
        cluster
    }

    /// The newest version that the older build supports.
    fn older_version() -> u32 {
        Build::Older.newest::<<S::Load as Workload>::Machine>()
    }

    /// Creates a client of a group that knows these nodes. `from` is the client's own address. Must be called in the client's own task.
    pub(crate) fn client(
        &self,
        from: u64,
        group: GroupId,
        nodes: impl IntoIterator<Item = u64>,
    ) -> Client<S::Service> {
        let options = ClientOptions { group, ..ClientOptions::default() };
        Client::over_with(
            &self.env.network.transport(&address(from)),
            nodes.into_iter().map(address),
            options,
        )
    }

    /// The network, for tasks that have no access to the cluster.
    pub(crate) fn network(&self) -> MemoryNetwork {
        self.env.network.clone()
    }

    /// The links between nodes, and between nodes and clients.
    pub(crate) fn links(&self) -> &Links {
        &self.env.links
    }

    /// The nodes with undamaged data. After all faults are healed, all these nodes must answer requests, unless the plan changes the
    /// members.
    pub(crate) fn undamaged(&self) -> Vec<u64> {
        let undamaged =
            self.machines.iter().filter(|(_, machine)| !machine.state.data_lost.load(Ordering::Relaxed));
        undamaged.map(|(id, _)| *id).collect()
    }

    /// The ids of all nodes.
    pub(crate) fn ids(&self) -> Vec<u64> {
        self.machines.keys().copied().collect()
    }

    /// The running nodes that have opened their data.
    pub(crate) fn replicas(&self) -> Vec<(u64, Replica<S>)> {
        self.machines
            .iter()
            .filter_map(|(id, machine)| Some((*id, machine.state.running().clone()?)))
            .collect()
    }

    fn replica(&self, id: u64) -> Option<Replica<S>> {
        self.machines.get(&id)?.state.running().clone()
    }

    /// Records the term that the observer has read from a node's status.
    pub(crate) fn record_term(&self, id: u64, term: u64) {
        if let Some(machine) = self.machines.get(&id) {
            machine.state.term.fetch_max(term, Ordering::Relaxed);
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
            machine.state.sync_latency.observe(Arc::new(move |sync: &SyncEvent| {
                let duration_nanos = sync.took.as_nanos() as u64;
                checker.trace_event(|| EventKind::Sync { node, duration_nanos });
            }));
        }
    }

    /// Stops all nodes that are not members. One of these nodes may still become a member, because a leader may still execute an earlier
    /// request to add the node. Then [`Cluster::start_missing_members`] starts that node again.
    pub(crate) fn end_others(&self, members: &[u64]) {
        for (id, machine) in self.machines.iter().filter(|(id, _)| !members.contains(id)) {
            machine.state.is_dismissed.store(true, Ordering::Relaxed);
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
    fn kill(&self, id: u64, crash: Crash<'_>) {
        let Some(machine) = self.machines.get(&id) else { return };
        if !machine.is_up() {
            return;
        }
        self.env.checker.on_lifecycle(id, machine.state.run(), Transition::Killed, String::new);
        // When the node's tasks are dropped, they may try to write to the disk. So the access to the disk ends first.
        machine.state.revoke();
        match crash {
            // If a disk is damaged, the machine must not lose power before the node has opened the disk. When the node opens the disk, it
            // writes and syncs a proof that the last frame is damaged. If power failed before that, the damage would look like a torn
            // write.
            Crash::Machine(keep) if !machine.state.has_undetected_damage() => {
                machine.state.disk.crash_keeping(keep);
            }
            Crash::Process | Crash::Machine(_) => machine.state.disk.kill(),
        }
        // A paused node resumes first, so that its tasks end in the same way as the tasks of other nodes.
        Handle::current().resume(machine.handle.id());
        Handle::current().kill(machine.handle.id());
        self.env.network.unregister(&address(id));
        let replica = machine.state.running().take();
        drop(replica);
    }

    /// Starts a node that does not run, or that has stopped by itself.
    fn restart(&self, id: u64) {
        let Some(machine) =
            self.machines.get(&id).filter(|machine| machine.state.exists.load(Ordering::Relaxed))
        else {
            return;
        };
        if machine.state.ended.load(Ordering::Relaxed) {
            // The node may have stopped because a sync failed. In this case, the unsynced data is lost when the process ends.
            self.kill(id, Crash::Machine(&mut || false));
        }
        if !machine.is_up() {
            machine.state.is_dismissed.store(false, Ordering::Relaxed);
            // Disk faults are planned for one run of the node, and this run has ended.
            machine.state.ended.store(false, Ordering::Relaxed);
            machine.state.has_disk_fault.store(false, Ordering::Relaxed);
            let crash = lock(&machine.state.crash_at_start).take();
            if let Some((operation, unsynced)) = crash {
                self.schedule_crash(&machine.state, operation, unsynced);
            }
            Handle::current().restart(machine.handle.id());
        }
    }
}
