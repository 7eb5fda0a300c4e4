//! Many groups on one node.
//!
//! A node always has its *first group*, group 0. The members of that group are the nodes of the cluster. A node with [`Hosting`] also has
//! *further groups*: the [directory](crate::format::directory), and the groups that the directory places on it. All groups share the
//! node's log stream, its connections and a pool of threads. Each further group has its own consensus, replica and sessions.
//!
//! # Who does what
//!
//! | module | runs on | task |
//! |---|---|---|
//! | `endpoint` | each node | passes each message to the replica of its group |
//! | `replicas` | each node | starts, stops and erases replicas, as the directory says |
//! | `pulses` | each node | watches the other nodes |
//! | `sleep` | each replica | decides when the replica sends heartbeats, stands for election, or sleeps |
//! | `leading` | each group's leader | changes the members to match the directory; returns the leadership to the right node |
//! | `steward` | the directory's leader | copies the members of group 0, creates names, and decides on moves (`planner`) |
//! | `operating` | the node that an operator asks | moves the groups before a node leaves |
//! | `arranging` | the node that an operator asks | changes the directory |
//! | `survey` | each node | checks all replicas regularly, for their leaders' duties, the limits and the metrics |
//! | `readiness` | each node | decides when the node's groups have caught up after its start |
//!
//! # How a group moves
//!
//! 1. The steward writes the new placement into the directory. The old replica is now *leaving*, and its node keeps it.
//! 2. The new node lists the group in its metadata, and starts an empty replica.
//! 3. The group's leader adds that replica as a learner, waits until it has caught up, and swaps the voters by joint consensus.
//! 4. The leader reports that the placement is settled. The directory drops the leaving replica.
//! 5. The old node removes the group from its metadata, and then erases it.
//!
//! All progress is in the directory and in the group's own log. So after any crash, the move continues.
//!
//! # Invariants
//!
//! 1. A replica's id is never used again after the replica was erased ([`replica_id`](crate::format::directory::replica_id)). So no
//!    member forgets a vote or an entry.
//! 2. A node erases a replica only after the group has committed a membership without it, or after an operator has given the group up.
//! 3. A node never acts on an older directory than the one from which it last took its list of groups.
//! 4. A cluster founds at most one directory that gets followers (`steward`).
//! 5. A node leaves the cluster only after the directory shows that it holds no group and will get none.
//! 6. Pulses and sleep affect only when a group has a leader. Elections, commits and reads follow the same rules as in the first group.
//!
//! # What is not here
//!
//! There is no order and no transaction between groups. The number of groups of a name never changes, and a name cannot be deleted.

mod directory;
mod planner;
mod stores;
mod hosted;
mod replicas;
mod endpoint;
mod pulses;
mod sleep;
mod leading;
mod steward;
mod operating;
mod arranging;
mod survey;
mod readiness;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use tokio::sync::{Semaphore, oneshot};

use super::Options;
use super::handler::Handler;
use super::shutdown::Tasks;
use super::wiring::spawn_critical;
use crate::client::{Client, NameClients};
use crate::error::{GroupsError, StartError, Stopped};
use crate::format::directory::{DIRECTORY_GROUP, Directory, GROUPS_MAX, GroupLimits, check_name};
use crate::format::identity::{GroupId, RaftId};
use crate::peers::liveness::Liveness;
use crate::peers::metadata::NodeMetadata;
use crate::peers::shares::NodeShares;
use crate::ports::group_stores::GroupStores;
use crate::ports::runtime::{self, Signal, Spawner, WorkerPool, lock};
use crate::ports::transport::{Endpoint, Transport};
use crate::service::panics::UserValue;
use crate::service::{Erased, Model, Service};
pub use directory::read_directory;
use directory::{DirectoryMachine, LocalDirectory, Settled};
use endpoint::{LocalTransport, Router};
use hosted::{Hosted, SharedParts};
use replicas::Replicas;
pub(super) use stores::OpenStores;

/// Number of groups that a node starts, stops or hands over at the same time.
const GROUPS_AT_ONCE: usize = 32;

/// Lowest value of [`Options::move_bytes_per_second`]. At a lower rate, a transfer would seem to be stuck.
const MOVE_BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// A node that shuts down waits this long for the state machines of its further groups.
const END_TIMEOUT: Duration = Duration::from_secs(3);

/// Says for which group a state machine is created.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group {
    /// The name to which the group belongs.
    pub name: String,
    /// The number of the group, from 0.
    pub number: u32,
    /// Number of groups of this name.
    pub count: u32,
}

/// A state machine that a program registers under a name. The cluster creates the groups of this name when all nodes have registered it.
#[derive(Clone)]
pub struct GroupDefinition {
    /// The name.
    pub name: String,
    /// Number of groups. With 0, the cluster creates no groups, but an operator can create names that use this state machine.
    pub count: u32,
    /// Number of nodes that hold each group. `None` stands for all nodes. Counts only when the name is created.
    pub replicas: Option<u32>,
    /// The first limits. They count only when the name is created.
    pub limits: GroupLimits,
    model: Model,
    make: MakeForGroup,
    make_for_replay: MakeForGroup,
}

type MakeForGroup = Arc<dyn Fn(&Group) -> Erased + Send + Sync>;

impl GroupDefinition {
    /// Defines `count` groups on all nodes, without limits. `make` creates the initial state of one group.
    pub fn new<S: Service>(
        name: impl Into<String>,
        count: u32,
        make: impl Fn(&Group) -> S + Send + Sync + 'static,
    ) -> Self {
        let make = UserValue::new(make);
        let make = Arc::new(move |group: &Group| make(group).erase());
        GroupDefinition {
            name: name.into(),
            count,
            replicas: None,
            limits: GroupLimits::default(),
            model: S::MODEL,
            make_for_replay: make.clone(),
            make,
        }
    }

    /// Creates the services of replays with another function. So the simulator can tell them from the replicas.
    #[doc(hidden)]
    pub fn replay_with<S: Service>(&mut self, make: impl Fn(&Group) -> S + Send + Sync + 'static) {
        self.make_for_replay = Arc::new(move |group| make(group).erase());
    }
}

impl std::fmt::Debug for GroupDefinition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupDefinition")
            .field("name", &self.name)
            .field("count", &self.count)
            .finish_non_exhaustive()
    }
}

/// The parts that a node needs for further groups. Programs use `lovebird::NodeBuilder::groups` instead.
pub struct Hosting {
    /// The state machines. There must be at least one.
    pub definitions: Vec<GroupDefinition>,
    /// The logs and snapshots of the groups.
    pub stores: Arc<dyn GroupStores>,
    /// Whether the cluster rebalances without an operator. The setting of the directory's leader counts.
    pub rebalances: bool,
}

/// Checks the definitions. A node that has had groups must not start without them.
pub(super) fn check(
    hosting: Option<&Hosting>,
    first: GroupId,
    metadata: &NodeMetadata,
) -> Result<(), StartError> {
    let refuse = |text: &str| Err(StartError::Config(text.to_owned()));
    let Some(Hosting { definitions, .. }) = hosting else {
        let metadata = metadata.get();
        if metadata.directory_index > 0 || !metadata.replicas.is_empty() {
            return refuse(
                "this node belongs to a cluster with many groups: start it with `NodeBuilder::groups`",
            );
        }
        return Ok(());
    };
    if first != 0 || definitions.is_empty() {
        return refuse(
            "a node with further groups needs group 0 as its first group, and at least one definition",
        );
    }
    let mut names = BTreeSet::new();
    for GroupDefinition { name, count, replicas, .. } in definitions {
        check_name(name, (*count).max(1), *replicas).map_err(StartError::Config)?;
        if !names.insert(name) {
            return refuse(&format!("the groups of {name} are defined twice: remove one definition"));
        }
    }
    match definitions.iter().map(|definition| u64::from(definition.count)).sum::<u64>() {
        total if total > GROUPS_MAX.into() => {
            refuse(&format!("the names have {total} groups together; at most {GROUPS_MAX} are allowed"))
        }
        _ => Ok(()),
    }
}

/// The further groups of one node.
pub(super) struct Groups {
    parts: SharedParts,
    definitions: BTreeMap<String, GroupDefinition>,
    rebalances: bool,
    transport: Arc<dyn Transport>,
    /// The latest state of this node's replica of the directory.
    local: Arc<LocalDirectory>,
    directory_replica: Arc<Hosted>,
    directory_client: Client<DirectoryMachine>,
    replicas: Replicas,
    /// The reports that this node's leaders have for the directory.
    settled: Mutex<BTreeMap<GroupId, Settled>>,
    has_settled: Signal,
    /// Whether this node may be writing the first entry of the directory.
    is_founding: AtomicBool,
    is_leaving: AtomicBool,
    /// The groups that this node does not want to lead now.
    declined: Mutex<Vec<GroupId>>,
    /// The members that have failed to send pulses, and whether they have said that their program has no groups.
    silent: Mutex<BTreeMap<RaftId, bool>>,
    clients: Mutex<BTreeMap<String, Arc<NameClients>>>,
    /// The node's runtime.
    spawner: Spawner,
    tasks: Tasks,
}

impl Groups {
    /// Opens the directory's replica. No further group takes part before [`Groups::start`].
    pub(super) async fn open(
        first: Arc<Handler>,
        Hosting { definitions, rebalances, .. }: Hosting,
        stores: Arc<OpenStores>,
        metadata: Arc<NodeMetadata>,
        transport: Arc<dyn Transport>,
        options: Options,
    ) -> Result<Arc<Self>, StartError> {
        first.groups_are_ready.store(false, Ordering::Relaxed);
        let (liveness, workers) =
            (Arc::new(Liveness::new(first.identity.id)), WorkerPool::new("lovebird-apply"));
        let listed = metadata.get().replicas.keys().copied().chain([DIRECTORY_GROUP]).collect();
        let not_running = Arc::new(hosted::NotRunning::new(listed));
        let parts = SharedParts {
            first,
            options,
            stores,
            metadata,
            liveness,
            workers,
            shares: Arc::new(NodeShares::new(options.move_bytes_per_second.max(MOVE_BYTES_PER_SECOND_MIN))),
            not_running,
            leaderships: Arc::default(),
            election_turns: Arc::new(Semaphore::new(sleep::ELECTIONS_AT_ONCE)),
        };
        replicas::erase_leftovers(&parts).await.map_err(StartError::Storage)?;
        let local = Arc::new(LocalDirectory::default());
        let (directory_replica, client) = parts.open_directory(DirectoryMachine::new(local.clone())).await?;
        let groups = Arc::new(Groups {
            parts,
            definitions: definitions
                .into_iter()
                .map(|definition| (definition.name.clone(), definition))
                .collect(),
            rebalances,
            transport,
            local,
            directory_replica,
            directory_client: Client::of(client),
            replicas: Replicas::default(),
            settled: Mutex::default(),
            has_settled: Signal::default(),
            is_founding: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            declined: Mutex::default(),
            silent: Mutex::default(),
            clients: Mutex::default(),
            spawner: Spawner::current(),
            tasks: Tasks::default(),
        });
        if let Some(contradiction) = groups.contradiction(&groups.local.get()) {
            groups.close(&Stopped::Shutdown);
            groups.end().await;
            return Err(StartError::Config(contradiction));
        }
        let stopping = groups.clone();
        groups.spawn(async move { stopping.close(&stopping.first().stop.wait().await) });
        Ok(groups)
    }

    /// Lets the further groups take part in the cluster. The first group has checked that this node may do so.
    pub(super) fn start(self: &Arc<Self>) {
        let groups = self.clone();
        self.spawn(async move {
            groups.watch_nodes().await;
            groups.directory_replica.take_part(&groups.parts, None).await;
            groups.spawn(groups.clone().follow_directory());
            groups.spawn(groups.clone().survey());
            groups.spawn(groups.clone().report_settled());
            groups.spawn(groups.clone().return_leaderships());
            groups.spawn(groups.clone().run_steward());
        });
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.add(spawn_critical(&self.first().stop, task));
    }

    fn first(&self) -> &Handler {
        &self.parts.first
    }

    /// The id of this node's data directory.
    fn disk(&self) -> RaftId {
        self.first().identity.id
    }

    /// The latest directory, unless it is still empty or describes the cluster before a rescue.
    fn directory(&self) -> Option<Arc<Directory>> {
        Some(self.local.get()).filter(|directory| directory.cluster == self.first().identity.cluster)
    }

    /// Says how the program's definitions contradict the directory, if they do.
    fn contradiction(&self, directory: &Directory) -> Option<String> {
        directory.names.iter().find_map(|(text, name)| {
            if *text != name.machine && self.definitions.contains_key(text) {
                return Some(format!("an operator has created {text} with the state machine of {}: choose another name", name.machine));
            }
            let Some(definition) = self.definitions.get(&name.machine) else {
                let is_held = self.parts.metadata.get().replicas.range(name.groups()).next().is_some();
                return is_held.then(|| format!("this node holds groups of {text}, but the program does not define {}", name.machine));
            };
            if definition.model != name.model {
                return Some(format!("the groups of {text} use the {} model: define them in this model", name.model));
            }
            (*text == name.machine && ![0, name.count].contains(&definition.count)).then(|| {
                format!(
                    "{text} was created with {} groups, but this program asks for {}: the number cannot change, because \
                     each key would move to another group",
                    name.count, definition.count
                )
            })
        })
    }

    /// Returns the endpoint of all groups. `first` answers for the first group, and knows the caller.
    pub(super) fn endpoint(self: &Arc<Self>, first: Handler) -> Arc<dyn Endpoint> {
        Arc::new(Router { first, groups: self.clone() })
    }

    /// Returns this node's own clients for a name.
    pub(super) fn clients<'a>(
        self: &'a Arc<Self>,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<NameClients>, GroupsError>> {
        Box::pin(async move {
            if let Some(clients) = lock(&self.clients).get(name) {
                return Ok(clients.clone());
            }
            let first = self.first();
            let (address, own) = (first.peers.own_address(), self.endpoint(first.clone()));
            let transport =
                Arc::new(LocalTransport { address: address.clone(), own, others: self.transport.clone() });
            let (options, node) = (self.parts.options.client, Some(self.disk().node));
            let stopped = |reason: Stopped| GroupsError::Unavailable {
                name: name.to_owned(),
                reason: reason.summary().to_owned(),
            };
            let connecting = NameClients::connect(transport, vec![address], name.to_owned(), options, node);
            // The node keeps these clients. So their tasks must run in its runtime, not in the caller's.
            let (mut done, connected) = oneshot::channel();
            self.spawner.within(|| {
                runtime::spawn(async move {
                    tokio::select! {
                        biased;
                        () = done.closed() => {}
                        // An error means that the caller no longer waits.
                        connected = connecting => drop(done.send(connected)),
                    }
                })
            });
            let connected = tokio::select! {
                biased;
                reason = first.stop.wait() => return Err(stopped(reason)),
                connected = connected => connected.map_err(|_| GroupsError::Unavailable {
                    name: name.to_owned(),
                    reason: "the node's runtime has ended".to_owned(),
                })??,
            };
            let mut clients = lock(&self.clients);
            match first.stop.get() {
                Some(reason) => Err(stopped(reason)),
                None => Ok(clients.entry(name.to_owned()).or_insert(connected).clone()),
            }
        })
    }

    /// Whether a caller of this node's own clients waits for an outcome.
    pub(super) fn is_awaited(&self) -> bool {
        lock(&self.clients).values().any(|clients| clients.is_awaited())
    }

    /// All replicas that have started, the directory's first.
    fn all(&self) -> Vec<Arc<Hosted>> {
        [self.directory_replica.clone()].into_iter().chain(self.replicas.started()).collect()
    }

    pub(super) fn handlers(&self) -> Vec<Arc<Handler>> {
        self.all().iter().map(|hosted| hosted.handler.clone()).collect()
    }

    /// Hands over all groups that this node leads, before it shuts down. Gives up after a few seconds.
    pub(super) async fn hand_over_all(&self) {
        self.is_leaving.store(true, Ordering::SeqCst);
        self.parts.not_running.changes.raise();
        let led = self.all().into_iter().filter(|hosted| hosted.leads());
        let handing_over = stream::iter(led).for_each_concurrent(GROUPS_AT_ONCE, |hosted| async move {
            if let Err(refusal) = hosted.handler.changer.hand_over.run_briefly().await {
                tracing::debug!(
                    group = hosted.handler.group,
                    reason = refusal.reason,
                    "could not hand leadership over"
                );
            }
        });
        // The other nodes elect leaders for the remaining groups.
        let _ =
            runtime::timeout(self.parts.options.election * 10, Box::pin(handing_over) as BoxFuture<'_, ()>)
                .await;
    }

    /// Makes all further groups refuse their requests, because the node has stopped for this reason.
    pub(super) fn close(&self, reason: &Stopped) {
        drop(self.tasks.abort());
        self.replicas.close();
        std::mem::take(&mut *lock(&self.clients))
            .values()
            .for_each(|clients| clients.close(reason.summary()));
        self.all().iter().for_each(|hosted| hosted.close());
    }

    /// Waits until all further groups have ended. Call [`Groups::close`] first.
    pub(super) async fn end(&self) {
        let ending = stream::iter(self.all())
            .for_each_concurrent(GROUPS_AT_ONCE, |hosted| async move { hosted.end().await });
        if runtime::timeout(END_TIMEOUT, Box::pin(ending) as BoxFuture<'_, ()>).await.is_err() {
            tracing::warn!("the node shuts down while the state machines of some groups are still busy");
        }
        self.forget_replicas();
    }

    /// Frees the memory of the replicas, even if somebody still holds the node's endpoint.
    pub(super) fn forget_replicas(&self) {
        self.replicas.clear();
    }
}
