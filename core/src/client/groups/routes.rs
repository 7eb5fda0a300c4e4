//! Keeps the client of each group at the right node.
//!
//! The client of a group knows all nodes: first the leader that the directory names, then the other replicas, then the rest. If a node
//! fails or no longer holds the group, the client tries the next one. So an old directory costs only time. A task follows the directory,
//! and sends each client back to its first node when that node can serve it again.
//!
//! A restored cluster may give the ids of this name's groups to another name. So the client uses a cluster only after it has seen that
//! cluster's directory.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::client::nodes::{Home, KnownNode, NameCheck, Nodes, discover};
use crate::client::{ClientOptions, Core};
use crate::collections::{SharedSort, SmallMap};
use crate::error::GroupsError;
use crate::format::directory::{Directory, deleted_reason, tombstone};
use crate::format::identity::{ClusterId, GroupId, NodeId};
use crate::peers::pipeline::BusyGroups;
use crate::ports::runtime::{self, Instant, Spawner, join_all, lock};
use crate::ports::transport::{
    Endpoint, GroupsReport, GroupsRequest, ReplicaStatus, Role, Transport, TransportError, TransportResult,
};

/// Time within which a cluster must have created a name that its program declares.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause between two attempts to connect.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A new client waits this long to find all nodes. It finds the rest later.
const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(200);

/// A name counts as unknown after the nodes have said so for this time.
const UNKNOWN_AFTER: Duration = Duration::from_secs(1);

/// Pause between two requests for the directory.
const INTERVAL: Duration = Duration::from_secs(1);

/// The clients of all groups of one name.
pub(crate) struct NameClients {
    pub(super) name: String,
    pub(super) options: ClientOptions,
    routes: Arc<Routes>,
    /// The runtime in which this value was created. The client of a group starts its tasks there, whoever uses it first.
    spawner: Spawner,
    busy_groups: BusyGroups,
    cores: Vec<OnceLock<Core>>,
}

/// Knows where the groups are. It lives as long as any client or subscription of the name.
struct Routes {
    name: String,
    groups: Range<GroupId>,
    /// Id and key of the last cluster that had these groups under this name.
    checked: tokio::sync::Mutex<Option<(ClusterId, u64)>>,
    /// Whether the first such cluster is the only one that the clients may use.
    is_bound: AtomicBool,
    /// The nodes of the cluster.
    nodes: Arc<Nodes>,
    /// The node in whose process this client runs. It comes first for all groups that it holds.
    local: Option<NodeId>,
    directory: Mutex<Arc<Directory>>,
    /// The nodes of each group that is in use.
    of_groups: Mutex<SmallMap<GroupId, Weak<Nodes>>>,
}

impl NameClients {
    /// The future is boxed, so that the user's crate need not compile it.
    pub(crate) fn connect(
        transport: Arc<dyn Transport>,
        addresses: Vec<String>,
        name: String,
        options: ClientOptions,
        local: Option<NodeId>,
    ) -> BoxFuture<'static, Result<Arc<Self>, GroupsError>> {
        Box::pin(async move {
            let given = addresses.into_iter().map(|address| (address.clone(), transport.endpoint(&address)));
            let nodes = Arc::new(Nodes::new(given.collect(), &ClientOptions { group: 0, ..options }));
            let directory = look_up(&nodes, &name).await?;
            discover(&nodes, transport);
            let knows_all = async {
                let is_known = |address| nodes.all().iter().any(|(known, _)| known == address);
                while !directory.nodes.values().all(|node| is_known(&node.address)) {
                    runtime::sleep(RETRY_INTERVAL).await;
                }
            };
            // A timeout only means that a node does not answer.
            let _ = runtime::timeout(DISCOVERY_TIMEOUT, knows_all).await;
            let groups = directory.names[&name].groups();
            let cores = groups.clone().map(|_| OnceLock::new()).collect();
            let directory = Mutex::new(Arc::new(directory));
            let routes = Arc::new(Routes {
                name: name.clone(),
                groups,
                checked: Default::default(),
                is_bound: AtomicBool::new(false),
                nodes,
                local,
                directory,
                of_groups: Mutex::default(),
            });
            runtime::spawn(follow(Arc::downgrade(&routes)));
            Ok(Arc::new(NameClients {
                name,
                options,
                routes,
                spawner: Spawner::current(),
                busy_groups: BusyGroups::default(),
                cores,
            }))
        })
    }

    /// Call this before the first use.
    pub(crate) fn set_home(&self, home: Home) {
        self.routes.nodes.home.get_or_init(|| home);
    }

    pub(super) fn bind_to_cluster(&self) {
        self.routes.is_bound.store(true, Ordering::Relaxed);
    }

    pub(super) async fn cluster_id(&self) -> Option<ClusterId> {
        self.routes.checked.lock().await.map(|(id, _)| id)
    }

    /// Fails once this client has learned that the name is deleted.
    pub(crate) fn check_exists(&self) -> Result<(), GroupsError> {
        check_not_deleted(&self.directory(), &self.name)
    }

    pub(super) fn count(&self) -> u32 {
        self.cores.len() as u32
    }

    pub(super) fn directory(&self) -> Arc<Directory> {
        lock(&self.routes.directory).clone()
    }

    pub(super) fn core(&self, number: u32) -> Core {
        let count = self.count();
        assert!(number < count, "{} has the groups 0 to {}, but not {number}", self.name, count - 1);
        let group = self.routes.groups.start + number;
        let core = self.cores[number as usize].get_or_init(|| {
            let core = self.spawner.within(|| {
                Core::among(
                    self.busy_groups.clone(),
                    self.routes.route(group),
                    ClientOptions { group, ..self.options },
                )
            });
            if let Some(home) = self.routes.nodes.home.get() {
                core.set_home(home.clone());
            }
            core.nodes().belong_to(self.routes.clone());
            lock(&self.routes.of_groups).insert(group, Arc::downgrade(core.nodes()));
            core
        });
        if let Some(reason) = self.routes.nodes.ended() {
            core.close(reason);
        }
        core.clone()
    }

    /// Ends the clients of all groups.
    pub(crate) fn close(&self, reason: &str) {
        self.routes.nodes.end(reason);
        self.cores.iter().filter_map(OnceLock::get).for_each(|core| core.close(reason));
    }

    /// Whether this holds for the client of any group.
    pub(crate) fn any(&self, holds: fn(&Core) -> bool) -> bool {
        self.cores.iter().filter_map(OnceLock::get).any(holds)
    }
}

impl Routes {
    fn used(&self) -> SmallMap<GroupId, Arc<Nodes>> {
        lock(&self.of_groups).iter().filter_map(|(group, nodes)| Some((*group, nodes.upgrade()?))).collect()
    }

    /// All nodes, in the order in which the client of a group tries them.
    fn route(&self, group: GroupId) -> Vec<KnownNode> {
        let directory = lock(&self.directory).clone();
        let mut nodes = self.nodes.all();
        let Some(placement) = directory.placements.get(&group) else { return nodes };
        let rank = |address: &String| {
            let mut replicas = placement.voters.iter().chain(&placement.learners).map(|replica| replica.node);
            match replicas.find(|id| directory.nodes.get(id).is_some_and(|node| node.address == *address)) {
                Some(node) if Some(node) == self.local => 0,
                Some(node) if node == placement.leader => 1,
                Some(_) => 2,
                None => 3,
            }
        };
        nodes.shared_sort_by_key(|(address, _)| rank(address));
        nodes
    }

    /// Fetches a newer directory from the first node that answers. Returns whether there was one.
    async fn refresh_directory(&self) -> bool {
        let newer_than = lock(&self.directory).index;
        let request = GroupsRequest { cluster: self.nodes.cluster, newer_than, with_replicas: false };
        for (_, node) in self.nodes.all() {
            if let Ok(report) = self.nodes.open_timeout.limit(node.groups(request)).await {
                return report.directory.map(|newer| *lock(&self.directory) = Arc::new(newer)).is_some();
            }
        }
        false
    }

    /// Sends each client back to its first node, if that node leads the group. The local node need not lead.
    async fn return_to_first_nodes(&self) {
        let mut away: SmallMap<String, (Arc<dyn Endpoint>, BTreeSet<GroupId>)> = SmallMap::new();
        let used = &self.used();
        for (&group, nodes) in used {
            let (address, first) = self.route(group).swap_remove(0);
            if nodes.all()[0].0 != address {
                away.entry(address).or_insert((first, BTreeSet::new())).1.insert(group);
            }
        }
        let request =
            GroupsRequest { cluster: self.nodes.cluster, newer_than: u64::MAX, with_replicas: true };
        let returns = away.values().map(|(node, groups)| async move {
            let Ok(report) = self.nodes.open_timeout.limit(node.groups(request)).await else { return };
            let serves = |replica: &ReplicaStatus| {
                let is_local = Some(report.node) == self.local && replica.leader.is_some();
                (is_local || replica.role == Role::Leader) && replica.activity.why_not_running().is_none()
            };
            for replica in report.replicas.iter().filter(|at| groups.contains(&at.group) && serves(at)) {
                used[&replica.group].redirect(self.route(replica.group));
            }
        });
        join_all(returns).await;
    }
}

impl NameCheck for Routes {
    fn check<'a>(&'a self, node: &'a dyn Endpoint) -> BoxFuture<'a, TransportResult<()>> {
        Box::pin(async move {
            // A node's own clients end with their node, so they never meet a restored cluster.
            if self.local.is_some() {
                return Ok(());
            }
            let cluster = node.status(0).await?.cluster;
            // The lock lets the clients of all groups share one request for the directory.
            let mut checked = self.checked.lock().await;
            if *checked == Some((cluster.id, cluster.key)) {
                return Ok(());
            }
            let request = GroupsRequest { cluster: self.nodes.cluster, ..GroupsRequest::default() };
            let directory = node.groups(request).await?.directory.unwrap_or_default();
            let is_other =
                |(id, key)| id != cluster.id || (key != cluster.key && key != 0 && cluster.key != 0);
            let is_bound = self.is_bound.load(Ordering::Relaxed) && checked.is_some_and(is_other);
            match directory.names.get(&self.name) {
                Some(name) if name.groups() == self.groups && !is_bound => {
                    (*checked, *lock(&self.directory)) =
                        (Some((cluster.id, cluster.key)), Arc::new(directory));
                    Ok(())
                }
                None if directory.is_deleted(&self.name) => {
                    Err(TransportError::Denied(deleted_reason(&self.name)))
                }
                None if directory.name_of(self.groups.start).is_none() => Err(TransportError::refusal(
                    format!("this node does not know the name {:?} yet", self.name),
                )),
                _ => Err(TransportError::Denied(format!(
                    "the cluster was restored or formed anew, and no longer has the groups that this client knows as {:?}: connect again",
                    self.name
                ))),
            }
        })
    }
}

/// Follows the directory and the members, as long as a handle uses these routes.
async fn follow(routes: Weak<Routes>) {
    let mut known = BTreeSet::new();
    loop {
        runtime::sleep(INTERVAL).await;
        let Some(routes) = routes.upgrade().filter(|routes| routes.nodes.ended().is_none()) else {
            return;
        };
        let is_newer = routes.refresh_directory().await;
        let addresses: BTreeSet<String> =
            routes.nodes.all().into_iter().map(|(address, _)| address).collect();
        if is_newer || addresses != known {
            routes.used().into_iter().for_each(|(group, nodes)| nodes.replace(routes.route(group)));
        }
        known = addresses;
        routes.return_to_first_nodes().await;
    }
}

/// The error lists the tombstone among the names. So its text says that the name was deleted.
fn check_not_deleted(directory: &Directory, name: &str) -> Result<(), GroupsError> {
    if !directory.is_deleted(name) {
        return Ok(());
    }
    let known = [tombstone(name)].into_iter().chain(directory.live_names().map(|(text, _)| text.clone()));
    Err(GroupsError::UnknownName { name: name.to_owned(), known: known.collect() })
}

/// Returns a directory that contains `name`.
async fn look_up(nodes: &Nodes, name: &str) -> Result<Directory, GroupsError> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    let request = GroupsRequest { cluster: nodes.cluster, ..GroupsRequest::default() };
    let mut unknown_since = None;
    loop {
        let (mut reason, mut known, mut denials) = (String::new(), None, 0);
        let all = nodes.all();
        for (_, node) in &all {
            match nodes.open_timeout.limit(node.groups(request)).await {
                Ok(GroupsReport { directory: Some(found), .. })
                    if found.is_deleted(name) || found.live_names().any(|(text, _)| text == name) =>
                {
                    return check_not_deleted(&found, name).map(|()| found);
                }
                Ok(report) if report.machines.is_empty() => known = Some(Vec::new()),
                Ok(GroupsReport { directory: Some(found), machines, .. })
                    if !machines.iter().any(|machine| machine == name) =>
                {
                    known = Some(found.live_names().map(|(text, _)| text.clone()).collect());
                }
                Ok(_) => {
                    reason =
                        "the cluster has not created them yet. It needs an answer from each node".to_owned()
                }
                Err(error) => {
                    denials += usize::from(matches!(error, TransportError::Denied(_)));
                    reason = error.to_string();
                }
            }
        }
        let (now, name) = (Instant::now(), name.to_owned());
        // An operator may have created the name a moment ago, through another node.
        if let Some(known) = known
            && unknown_since.get_or_insert(now).until(now) >= UNKNOWN_AFTER
        {
            return Err(GroupsError::UnknownName { name, known });
        }
        if now >= deadline || 2 * denials > all.len() {
            return Err(GroupsError::Unavailable { name, reason });
        }
        runtime::sleep(RETRY_INTERVAL).await;
    }
}
