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
//! | `replicas` | each node | starts, stops and erases replicas, as the directory says |
//! | `pulses` | each node | watches the other nodes |
//! | `sleep` | each replica | decides when the replica sends heartbeats, stands for election, or sleeps |
//! | `inheritance` | a new group's leader | takes over the version and the hold of group 0 |
//! | `leading` | each group's leader | changes the members to match the directory; returns the leadership to the right node |
//! | `steward` | the directory's leader | copies the members of group 0, creates names, and decides on moves (`planner`) |
//! | `operating` | the node that an operator asks | moves the groups before a node leaves |
//! | `arranging` | the node that an operator asks | changes the directory |
//! | `deletion` | the same node | deletes a name |
//! | `revival` | the same node, or the leader of group 0 | lets a group that has lost its majority continue from its best replica |
//! | `survey` | each node | checks all replicas regularly, for their leaders' duties, the limits and the metrics |
//! | `budgets` | each node | limits the log and the audit's memory of all groups together |
//! | `open_files` | the node that creates a name | refuses a name whose stores would not fit the nodes' limits on open files |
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
//! 2. A node erases a replica only after the group has committed a membership without it, or after an operator has given the group up or
//!    deleted its name.
//! 3. A node never acts on an older directory than the one from which it last took its list of groups.
//! 4. A cluster founds at most one directory that gets followers (`steward`).
//! 5. A node leaves the cluster only after the directory shows that it holds no group and will get none.
//! 6. Pulses and sleep affect only when a group has a leader. Elections, commits and reads follow the same rules as in the first group.
//!
//! # What is not here
//!
//! There is no order and no transaction between groups. The number of groups of a name never changes within a cluster. A deleted name cannot be used again.

mod definition;
mod directory;
mod planner;
mod stores;
mod inheritance;
mod hosted;
mod replicas;
mod pulses;
mod sleep;
mod leading;
mod steward;
mod agreement;
mod operating;
mod arranging;
mod deletion;
mod revival;
mod survey;
mod budgets;
pub(crate) mod open_files;
mod readiness;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Weak};

use crate::client::{Client, Core};
use crate::collections::SmallMap;
use crate::error::StartError;
use crate::format::directory::{DIRECTORY_GROUP, Directory, GROUPS_MAX, check_name};
use crate::format::identity::{GroupId, RaftId};
use crate::instance::{Instance, Servers, Tasks, spawn_critical};
use crate::peers::metadata::NodeMetadata;
use crate::peers::preference::Preference;
use crate::ports::group_stores::GroupStores;
use crate::ports::runtime::Signal;
use crate::ports::transport::Transport;
pub use definition::{Group, GroupDefinition, LibraryGroup};
pub use directory::read_directory;
use directory::{DirectoryMachine, LocalDirectory, Settled};
pub(crate) use hosted::SharedParts;
pub(crate) use leading::{ANY_RUN, RETURN_ELECTIONS, ReturnPace};
use readiness::FoundingWait;
use replicas::Replicas;
pub(crate) use stores::OpenStores;

/// The parts that a node needs for further groups. Programs use `lovebird::NodeBuilder::groups` instead.
pub struct Hosting {
    /// The state machines.
    pub definitions: Vec<GroupDefinition>,
    /// Definitions that count only if the node's directory has their names already. So a node starts after its program has dropped a feed.
    pub spare: Vec<GroupDefinition>,
    /// The logs and snapshots of the groups.
    pub stores: Arc<dyn GroupStores>,
}

const NEEDS_GROUPS: &str =
    "this node belongs to a cluster with many groups: start it with `NodeBuilder::groups`, or with --groups";

/// Checks the definitions. A node that has had groups must not start without them.
pub(crate) fn check(
    hosting: Option<&Hosting>,
    first: GroupId,
    metadata: &NodeMetadata,
) -> Result<(), StartError> {
    let refuse = |text: &str| Err(StartError::Config(text.to_owned()));
    let Some(Hosting { definitions, spare, .. }) = hosting else {
        let metadata = metadata.get();
        if metadata.directory_index > 0 || !metadata.replicas.is_empty() {
            return refuse(NEEDS_GROUPS);
        }
        return Ok(());
    };
    if first != 0 || (definitions.is_empty() && spare.is_empty()) {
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

/// Creates a client that uses a group's servers without the network. Given a term, the client proposes only in that term.
pub(crate) type Connect = Box<dyn Fn(Arc<Servers>, Option<Weak<u64>>) -> Core + Send + Sync>;

/// The further groups of one node.
pub(crate) struct Groups {
    parts: SharedParts,
    definitions: Arc<SmallMap<String, GroupDefinition>>,
    transport: Arc<dyn Transport>,
    /// The latest state of this node's replica of the directory.
    local: Arc<LocalDirectory>,
    directory_client: Client<DirectoryMachine>,
    connect: Connect,
    pub(crate) replicas: Arc<Replicas>,
    /// The reports that this node's leaders have for the directory.
    settled: Mutex<SmallMap<GroupId, Settled>>,
    has_settled: Signal,
    /// Whether this node may be writing the first entry of the directory.
    is_founding: AtomicBool,
    /// The groups that this node does not want to lead now.
    declined: Mutex<Vec<GroupId>>,
    /// The members that have failed to send pulses, and whether they have said that their program has no groups.
    silent: Mutex<SmallMap<RaftId, bool>>,
    /// Whether the further groups have caught up since the node's start. The node's monitor reads this.
    are_ready: Arc<AtomicBool>,
    founding_wait: Mutex<FoundingWait>,
    /// Held from reading the limits of a name until their change is committed.
    changing_limits: tokio::sync::Mutex<()>,
    /// Held from counting the open files of a new name until that name is committed.
    admitting: tokio::sync::Mutex<()>,
    tasks: Tasks,
}

impl Groups {
    /// Opens the directory's replica. No further group takes part before [`Groups::start`].
    pub(crate) async fn open(
        parts: SharedParts,
        Hosting { mut definitions, mut spare, .. }: Hosting,
        transport: Arc<dyn Transport>,
        are_ready: Arc<AtomicBool>,
        connect: Connect,
    ) -> Result<Arc<Self>, StartError> {
        let local = parts.local.clone();
        let directory = Replicas::open_directory(&parts, &local).await?;
        let known = local.get();
        let holds_none = parts.metadata.get().replicas.keys().all(|group| *group == DIRECTORY_GROUP);
        // After a crash, the directory's replica may be older than the list of replicas. Any spare may then be needed.
        let is_behind = parts.metadata.get().replicas.keys().any(|group| *group >= known.next_group());
        spare.retain(|spare| definitions.iter().all(|own| own.name != spare.name));
        for spare in spare {
            if known.names.contains_key(&spare.name) {
                definitions.push(spare);
            } else if is_behind {
                definitions.push(GroupDefinition { count: 0, ..spare });
            } else if spare.is_optional() && definitions.is_empty() && known.names.is_empty() && holds_none {
                // The group was turned off after it had caused a directory, and before this node saw it there.
                definitions.push(GroupDefinition { count: 0, ..spare });
            }
        }
        let definitions = definitions.into_iter().map(|definition| (definition.name.clone(), definition));
        let definitions = Arc::new(SmallMap::from_iter(definitions));
        let replicas = Arc::new(Replicas::new(parts.clone(), definitions.clone(), local.clone(), directory));
        let client = connect(replicas.directory.life.servers.clone(), None);
        let groups = Arc::new(Groups {
            parts,
            definitions,
            transport,
            local,
            directory_client: Client::of(client),
            connect,
            replicas,
            settled: Mutex::default(),
            has_settled: Signal::default(),
            is_founding: AtomicBool::new(false),
            declined: Mutex::default(),
            silent: Mutex::default(),
            are_ready,
            founding_wait: Mutex::new(if holds_none { FoundingWait::NotBegun } else { FoundingWait::Over }),
            changing_limits: tokio::sync::Mutex::default(),
            admitting: tokio::sync::Mutex::default(),
            tasks: Tasks::default(),
        });
        if let Some(contradiction) = groups.reason_not_to_start().await {
            groups.close();
            groups.replicas.end().await;
            return Err(StartError::Config(contradiction));
        }
        let stopping = groups.clone();
        groups.spawn(async move {
            stopping.first().stop.wait().await;
            stopping.close();
        });
        Ok(groups)
    }

    /// Lets the further groups take part in the cluster. The first group has checked that this node may do so.
    pub(crate) fn start(self: &Arc<Self>) {
        let groups = self.clone();
        self.spawn(async move {
            groups.watch_nodes().await;
            groups.replicas.directory.take_part(&groups.parts, None).await;
            groups.spawn(groups.replicas.clone().follow_directory());
            groups.spawn(groups.clone().survey());
            groups.spawn(groups.clone().keep_budgets());
            groups.spawn(groups.clone().compact_when_tight());
            groups.spawn(groups.clone().report_settled());
            groups.spawn(groups.clone().return_leaderships());
            groups.spawn(groups.clone().run_steward());
            groups.spawn(groups.clone().revive_without_loss());
        });
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.add(spawn_critical(&self.first().stop, task));
    }

    fn first(&self) -> &Instance {
        &self.parts.first
    }

    /// This node's preference for the zone of the leaders, if it has one.
    fn preference(&self) -> Option<&Preference> {
        self.first().history.node.preference.as_deref()
    }

    /// The id of this node's data directory.
    fn disk(&self) -> RaftId {
        self.first().identity.id
    }

    /// The latest state of this node's replica of the directory, of whichever cluster.
    pub(crate) fn local_directory(&self) -> Arc<Directory> {
        self.local.get()
    }

    /// Whether this node's files show that the name exists, or has existed. The answer does not wait for any group to start. If the
    /// directory is not applied yet, a stored replica of any name counts.
    pub(crate) fn has_had(&self, name: &str) -> bool {
        let directory = self.local.get();
        match directory.index {
            0 => self.parts.metadata.get().replicas.keys().any(|group| *group != DIRECTORY_GROUP),
            _ => directory.names.contains_key(name) || directory.is_deleted(name),
        }
    }

    fn directory(&self) -> Option<Arc<Directory>> {
        self.local.of_cluster(self.first().identity.cluster)
    }

    /// The settings of a name in this node's program that cannot change later.
    pub(crate) fn lasting_settings(&self, name: &str) -> Option<agreement::Lasting> {
        self.definitions.get(name).map(|definition| (definition.count, definition.replicas, definition.model))
    }

    /// Says how the program's definitions contradict the directory, if they do.
    fn contradiction(&self, directory: &Directory) -> Option<String> {
        self.definitions.values().find_map(|definition| definition.contradiction(directory))
    }

    /// Names groups that this node holds, but cannot run.
    fn undefined(&self, directory: &Directory) -> Option<String> {
        let (text, name) = directory.live_names().find(|(_, name)| {
            !self.definitions.contains_key(&name.machine)
                && self.parts.metadata.get().replicas.range(name.groups()).next().is_some()
        })?;
        Some(format!("this node holds groups of {text}, but the program does not define {}", name.machine))
    }

    /// Stops the tasks, and makes all further groups refuse their requests, because the node has stopped.
    pub(crate) fn close(&self) {
        drop(self.tasks.abort());
        self.replicas.close();
    }
}
