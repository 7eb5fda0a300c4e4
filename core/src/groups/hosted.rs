//! One replica of a further group. It has the same [`Lifecycle`] as the replica of the first group.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Semaphore;

use super::budgets::default_log_bytes;
use super::directory::{DirectoryMachine, LocalDirectory};
use super::inheritance;
use super::leading::ReturnPace;
use super::sleep::{ELECTIONS_AT_ONCE, Founding, Sleeper};
use super::stores::OpenStores;
use crate::collections::SmallMap;
use crate::error::{StartError, Stopped};
use crate::format::directory::DIRECTORY_GROUP;
use crate::format::identity::{GroupId, Identity, RaftId};
use crate::history::{MakeService, Retention};
use crate::instance::{Config, Foundation, GroupKind, Instance, Lifecycle, spawn_critical};
use crate::members::activation::{ACTIVATIONS_AT_ONCE, FurtherGroup};
use crate::monitoring::journal::Severity;
use crate::monitoring::troubles::Trouble;
use crate::peers::liveness::Liveness;
use crate::peers::metadata::NodeMetadata;
use crate::peers::shares::{NodeShares, Shares};
use crate::ports::room::{Purpose, Reservation};
use crate::ports::runtime::{self, Signal, WorkerPool, lock};
use crate::ports::store_folders::StoreFolders;
use crate::raft::write_first_entry;
use crate::repair::Mend;
use crate::service::{Erased, Service};
use crate::write::door::Door;

/// The directory takes a snapshot after at most this many records.
const DIRECTORY_SNAPSHOT_RECORDS: u64 = 200;

/// The room for an empty store. One of SQLite takes about half of it, with its WAL.
const FIRST_STORE_BYTES: u64 = 256 << 10;

/// A replica that waits for that room looks at the disk at this interval.
const ROOM_INTERVAL: Duration = Duration::from_secs(1);

/// The parts that all further groups of a node share.
#[derive(Clone)]
pub(crate) struct SharedParts {
    pub(super) first: Arc<Instance>,
    pub(super) config: Arc<Config>,
    /// The budget for the logs of all named groups.
    pub(super) log_bytes: u64,
    pub(super) stores: Arc<OpenStores>,
    pub(super) metadata: Arc<NodeMetadata>,
    pub(super) liveness: Arc<Liveness>,
    pub(super) workers: WorkerPool,
    pub(super) shares: Arc<NodeShares>,
    pub(super) not_running: Arc<NotRunning>,
    /// Raised when the leader or the members of any further group have changed.
    pub(super) leaderships: Arc<Signal>,
    /// A replica needs one of these permits to stand for election.
    pub(super) election_turns: Arc<Semaphore>,
    /// A leader needs one of these permits to put newer versions into force.
    activation_turns: Arc<Semaphore>,
    /// The latest state of this node's replica of the directory.
    pub(super) local: Arc<LocalDirectory>,
    /// What to mend before the directory opens.
    mend: Mend,
}

/// The groups that have stopped on this node, or have not started since the node's own start. The node's pulses list them.
pub(super) struct NotRunning {
    /// Each with whether it has failed.
    groups: Mutex<SmallMap<GroupId, bool>>,
    /// The groups that have failed because of their files, until a repair begins.
    pub(super) damaged: Mutex<BTreeSet<GroupId>>,
    /// Raised when the node should send a pulse at once.
    pub(super) changes: Signal,
}

impl NotRunning {
    pub(super) fn new(groups: BTreeSet<GroupId>) -> Self {
        NotRunning {
            groups: Mutex::new(groups.into_iter().map(|group| (group, false)).collect()),
            damaged: Mutex::default(),
            changes: Signal::default(),
        }
    }

    pub(super) fn fail(&self, group: GroupId) {
        lock(&self.groups).insert(group, true);
        self.changes.raise();
    }

    /// The next regular pulse announces this change, unless it is the last one. Each announcement wakes all groups of the other nodes.
    pub(super) fn remove(&self, group: GroupId) {
        let mut groups = lock(&self.groups);
        if groups.remove(&group).is_some() && groups.is_empty() {
            self.changes.raise();
        }
    }

    pub(super) fn list(&self) -> Vec<GroupId> {
        lock(&self.groups).keys().copied().collect()
    }

    pub(super) fn failed(&self) -> Vec<GroupId> {
        lock(&self.groups).iter().filter(|(_, has_failed)| **has_failed).map(|(group, _)| *group).collect()
    }
}

/// Describes a replica that should start.
pub(super) struct NewReplica {
    pub(super) group: GroupId,
    pub(super) id: RaftId,
    pub(super) label: String,
    pub(super) door: Option<Arc<Door>>,
    pub(super) shares: Arc<Shares>,
    /// The voters of the first entry, if the replica should write it before it starts.
    pub(super) first_voters: Option<BTreeSet<RaftId>>,
    pub(super) mend: Mend,
}

impl SharedParts {
    pub(crate) fn new(
        first: Arc<Instance>,
        config: Arc<Config>,
        stores: Arc<OpenStores>,
        metadata: Arc<NodeMetadata>,
        mend: Mend,
    ) -> Self {
        let listed = metadata.get().replicas.keys().copied().chain([DIRECTORY_GROUP]).collect();
        SharedParts {
            liveness: Arc::new(Liveness::new(first.identity.id)),
            workers: WorkerPool::new("lovebird-apply"),
            shares: Arc::new(NodeShares::new(config.move_bytes_per_second)),
            not_running: Arc::new(NotRunning::new(listed)),
            log_bytes: config.log_bytes.unwrap_or_else(|| default_log_bytes(&config)),
            leaderships: Arc::default(),
            election_turns: Arc::new(Semaphore::new(ELECTIONS_AT_ONCE)),
            activation_turns: Arc::new(Semaphore::new(ACTIVATIONS_AT_ONCE)),
            local: Arc::default(),
            first,
            config,
            stores,
            metadata,
            mend,
        }
    }

    /// Opens the replica of the directory.
    pub(super) async fn open_directory(&self, machine: DirectoryMachine) -> Result<Arc<Hosted>, StartError> {
        let (id, label) = (self.first.identity.id, "directory".to_owned());
        // Each record of the directory takes time in proportion to the number of groups. So a start must replay only a few.
        let config = Config {
            snapshot_records: self.config.snapshot_records.min(DIRECTORY_SNAPSHOT_RECORDS),
            keep_records: self.config.keep_records.min(DIRECTORY_SNAPSHOT_RECORDS),
            snapshot_fetch_timeout: None,
            keep: None,
            audit_states_every: None,
            applies_in_place: false,
            waits_for_members: Some(self.config.snapshot_policy().waits_for_members),
            ..Config::clone(&self.config)
        };
        let shares = self.shares.of_lone_group();
        let parts = SharedParts { config: Arc::new(config), ..self.clone() };
        parts
            .open(
                NewReplica {
                    group: DIRECTORY_GROUP,
                    id,
                    label,
                    door: None,
                    shares,
                    first_voters: None,
                    mend: self.mend,
                },
                machine.erase(),
                None,
                None,
            )
            .await
    }

    /// Opens a replica. Returns when it has applied all records that it knows to be committed.
    pub(super) async fn open(
        &self,
        NewReplica { group, id, label, door, shares, first_voters, mend }: NewReplica,
        service: Erased,
        make: Option<MakeService>,
        retention: Option<Retention>,
    ) -> Result<Arc<Hosted>, StartError> {
        let upkeep = self.first.upkeep.clone();
        if let Some(upkeep) = upkeep.as_ref().filter(|_| mend != Mend::Nothing) {
            let damaged = upkeep.on_disk(move |medium| medium.set_aside_damaged_snapshots(group)).await;
            for damage in damaged.map_err(StartError::Storage)? {
                self.first.replica.telemetry().repaired(&format!("{damage}; moved it aside"));
            }
        }
        let (log, snapshots) = self.stores.open(group).await.map_err(StartError::Storage)?;
        let _room = match snapshots.store_folders().filter(|_| service.0.store().is_some()) {
            Some(folders) => self.room_for_first_store(folders, &label).await.map_err(StartError::Storage)?,
            None => None,
        };
        if let Some(voters) = first_voters {
            write_first_entry(&*log, group, voters).await.map_err(StartError::Storage)?;
        }
        let (first, worker, liveness) = (self.first.clone(), self.workers.worker(), self.liveness.clone());
        let identity = Identity { id, model: service.0.model(), ..first.identity.clone() };
        let (config, metadata, shared_history) =
            (self.config.clone(), self.metadata.clone(), first.history.node.clone());
        let inheritance = inheritance::of(group, service.0.version(), first.clone(), self.local.clone());
        let kind = GroupKind::Further {
            activation: Arc::new(FurtherGroup::new(self.activation_turns.clone(), inheritance)),
            first,
            label: label.clone(),
            door: door.clone(),
            worker,
            liveness,
            shares,
            retention,
        };
        let foundation = Foundation {
            identity,
            group,
            kind,
            config,
            log,
            snapshots,
            metadata,
            shared_history,
            upkeep,
            mend,
            make,
        };
        // The stores stay open until the node erases the group, or ends.
        let (life, parts) = (Lifecycle::open(foundation, service, ()).await?, self.clone());
        let store = life.instance.replica.store().cloned();
        life.watch(move |reason| {
            parts.on_stop(group, &label, reason, store.is_none_or(|store| !store.has_disk_failed()))
        });
        let (instance, (is_settling, is_measuring, returns)) = (life.instance.clone(), Default::default());
        Ok(Arc::new(Hosted { instance, life, door, is_settling, is_measuring, returns }))
    }

    /// Waits until a replica that has no store yet can create one, and still leave room for the replicas that run.
    async fn room_for_first_store(
        &self,
        folders: Arc<dyn StoreFolders>,
        label: &str,
    ) -> io::Result<Option<Reservation>> {
        loop {
            let (folders, room) = (folders.clone(), self.first.room.clone());
            let reserve = move || match folders.current()? {
                Some(_) => Ok(None),
                None => room.reserve_for(Purpose::Upkeep, FIRST_STORE_BYTES).map(Some),
            };
            match runtime::blocking(reserve).await {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
                reserved => return reserved,
            }
            crate::sometimes!("a new replica waits for room for its store");
            let text = format!("the group {label} cannot create its store on this node: free some space");
            let telemetry = self.first.replica.telemetry();
            telemetry.raise(Trouble::LowRoom, &format!("first store of {label}"), text, 3 * ROOM_INTERVAL);
            runtime::sleep(ROOM_INTERVAL).await;
        }
    }

    /// Called when a group has stopped or could not start. The others go on, unless the disk fails. `may_be_damage` says that a failure of
    /// the storage may concern only this group's files.
    pub(super) fn on_stop(&self, group: GroupId, label: &str, reason: Stopped, may_be_damage: bool) {
        match reason {
            Stopped::Shutdown => {}
            Stopped::Storage(_)
                if may_be_damage && group != DIRECTORY_GROUP && self.first.log.failure().is_none() =>
            {
                lock(&self.not_running.damaged).insert(group);
                self.not_running.fail(group);
                let command = format!("lovebird repair {} --group {label}", self.first.identity.id.node);
                let text =
                    format!("the files of the group {label} are damaged on this node: run `{command}`");
                self.first.replica.telemetry().raise(
                    Trouble::Damaged,
                    &damage_subject(group),
                    text,
                    Duration::MAX,
                );
            }
            Stopped::Storage(cause) => {
                self.first.stop.set(Stopped::Storage(format!("in the group {label}: {cause}")))
            }
            Stopped::Refused(_) => self.first.stop.set(reason),
            _ if group == DIRECTORY_GROUP => self.first.stop.set(reason),
            _ => {
                crate::sometimes!("one group stops, and its node goes on");
                self.not_running.fail(group);
                let text = format!("the group {label} has stopped on this node; the node's log says why");
                self.first.replica.telemetry().keep(Severity::Warning, text);
            }
        }
    }
}

pub(super) fn damage_subject(group: GroupId) -> String {
    format!("damage in {group}")
}

/// One replica of a further group on this node.
pub(super) struct Hosted {
    pub(super) instance: Arc<Instance>,
    pub(super) life: Lifecycle,
    pub(super) door: Option<Arc<Door>>,
    /// Whether a task is changing the members.
    pub(super) is_settling: AtomicBool,
    /// Whether a task is taking a snapshot to measure the state.
    pub(super) is_measuring: AtomicBool,
    pub(super) returns: Mutex<ReturnPace>,
}

impl Hosted {
    /// Lets the replica vote, stand for election and follow a leader.
    pub(super) async fn take_part(&self, parts: &SharedParts, founding: Option<Founding>) {
        let Instance { stop, group, .. } = &*self.instance;
        parts.first.replica.telemetry().end_alarm(&damage_subject(*group));
        match self.life.take_part().await {
            Ok(()) => parts.not_running.remove(*group),
            Err(error @ StartError::OldCopy { .. }) => return stop.set(Stopped::Refused(error.to_string())),
            Err(error) => return stop.set(Stopped::Internal(error.to_string())),
        }
        if stop.get().is_some() {
            return parts.not_running.fail(*group);
        }
        self.life.tasks.add(spawn_critical(stop, Sleeper::new(self.instance.clone(), parts, founding).run()));
    }
}
