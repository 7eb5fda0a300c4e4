//! Starts one group on one node. [`Foundation::start`] has the steps.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use super::serving::{start_servers, start_writes};
use super::supervisor::LeaderContact;
use super::{Config, Instance, Servers, Tasks, spawn_critical};
use crate::audit::{Audit, stored_suspension};
use crate::error::StartError;
use crate::format::directory::DIRECTORY_GROUP;
use crate::format::identity::{GroupId, Identity, NodeId};
use crate::formation::{Formation, IfEmpty, listen_time};
use crate::history::{History, KeepSettings, LivePast, MakeService, NodeHistory, Retention, origin_of};
use crate::members::activation::FurtherGroup;
use crate::members::changer::Changer;
use crate::members::hand_over::HandOver;
use crate::peers::Peers;
use crate::peers::cluster::Cluster;
use crate::peers::liveness::Liveness;
use crate::peers::metadata::NodeMetadata;
use crate::peers::shares::Shares;
use crate::ports::log_store::LogStore;
use crate::ports::medium::Receipt;
use crate::ports::queue::Queue;
use crate::ports::room::{Room, Volume};
use crate::ports::runtime::{self, Signal, Worker};
use crate::ports::snapshot_store::SnapshotStore;
use crate::ports::transport::Transport;
use crate::raft::snapshots::{
    MeteredSnapshots, Provenance, SnapshotFetcher, SnapshotInstaller, SnapshotManager,
};
use crate::raft::{Consensus, ConsensusConfig};
use crate::read::read_index::ReadRounds;
use crate::repair::files::ClosedReplica;
use crate::repair::{self, Mend, Upkeep};
use crate::replica::digests::Digests;
use crate::replica::guard::{Gate, Reload};
use crate::replica::receipt_check::ReceiptCheck;
use crate::replica::stop::Stop;
use crate::replica::{Replica, Surroundings};
use crate::service::Erased;
use crate::service::machine::Machine;
use crate::service::on_disk::live::Setting;
use crate::write::door::Door;

/// The parts from which a node builds one of its groups.
pub(crate) struct Foundation {
    pub(crate) identity: Identity,
    pub(crate) group: GroupId,
    pub(crate) kind: GroupKind,
    pub(crate) config: Arc<Config>,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) snapshots: Arc<dyn SnapshotStore>,
    pub(crate) metadata: Arc<NodeMetadata>,
    pub(crate) shared_history: Arc<NodeHistory>,
    pub(crate) upkeep: Option<Arc<Upkeep>>,
    pub(crate) mend: Mend,
    /// Creates the service again, after a panic has spoilt it.
    pub(crate) make: Option<MakeService>,
}

/// All that differs between the node's first group and its further groups.
pub(crate) enum GroupKind {
    /// The fields are those of [`Parts`](crate::node::Parts).
    First {
        if_empty: IfEmpty,
        transport: Arc<dyn Transport>,
        members: BTreeMap<NodeId, String>,
        contacts: Vec<String>,
    },
    /// One of the [further groups](crate::groups). It uses the connections and the metrics of the first group. The directory has no door.
    Further {
        first: Arc<Instance>,
        label: String,
        door: Option<Arc<Door>>,
        worker: Worker,
        liveness: Arc<Liveness>,
        shares: Arc<Shares>,
        retention: Option<Retention>,
        activation: Arc<FurtherGroup>,
    },
}

/// The parts of a group that consensus needs.
struct Base {
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    stop: Arc<Stop>,
    room: Room,
    provenance: Provenance,
    retention: Option<Retention>,
}

impl Foundation {
    /// Builds the parts, and starts their tasks. Returns when the replica has applied all records that it knows to be committed.
    pub(super) async fn start(
        mut self,
        Erased(machine): Erased,
        tasks: &Tasks,
    ) -> Result<Servers, StartError> {
        // 1. Build the replica in its initial state, and the connections to its peers.
        let base = self.build_base(machine).await?;

        // 2. Mend the files with copies from the peers, and open the store. Nothing else uses the files yet.
        self.open_files(&base).await.map_err(StartError::Storage)?;

        // 3. Tell the audit what earlier runs have found.
        let diverged_at = self.recall_audit(&base).await?;

        // 4. Start consensus, which restores the newest snapshot, and applies the committed entries after it.
        let history = self.build_history(&base);
        let consensus = self.start_consensus(&base).await?;
        consensus.send_held_snapshots(history.clone());

        // 5. Start the tasks. Nothing fails or waits from here on, so no task is left behind without an owner.
        let command = format!("lovebird repair {} --group {}", self.identity.id.node, self.label());
        let servers = self.start_tasks(base, history, consensus, tasks);
        if let Some(index) = diverged_at {
            let text = format!(
                "this node's replica has differed from a majority at record {index}, and does not serve: run `{command}`"
            );
            servers.audit.suspend(index, text);
        }
        // Only a leader can tell a parked replica that the rest of its log is committed.
        if servers.instance.stop.parking().is_some() {
            servers.instance.consensus.wake();
        }
        Ok(servers)
    }

    fn is_further(&self) -> bool {
        matches!(self.kind, GroupKind::Further { .. })
    }

    fn is_directory(&self) -> bool {
        self.is_further() && self.group == DIRECTORY_GROUP
    }

    fn label(&self) -> &str {
        match &self.kind {
            GroupKind::First { .. } => "0",
            GroupKind::Further { label, .. } => label,
        }
    }

    /// Starts a check of the node's files. `None` unless the node repairs itself.
    fn scrub_signal(&self) -> Option<Arc<Signal>> {
        self.upkeep.as_ref().filter(|upkeep| upkeep.is_automatic).map(|upkeep| upkeep.failed_reads.clone())
    }

    async fn build_base(&mut self, machine: Box<dyn Machine>) -> Result<Base, StartError> {
        // All groups of a node share the room on its disk, but a further group stops alone.
        let (room, stop, retention) = match &self.kind {
            GroupKind::First { .. } => (Room::new(self.volume()), Stop::default(), None),
            GroupKind::Further { first, label, retention, .. } => {
                (first.room.clone(), Stop::of_group(label.clone()), *retention)
            }
        };
        let stop = Arc::new(stop);
        let retention = retention.or(machine.is_topic().then(Retention::forever));

        let replica = Arc::new(self.build_replica(machine, stop.clone()));
        if replica.gate().settings.is_some() {
            let gate = replica.gate().clone();
            runtime::blocking(move || gate.write_first_mark()).await.map_err(StartError::Storage)?;
        }

        // From here on, each snapshot asks for its room first.
        self.snapshots = Arc::new(MeteredSnapshots {
            inner: self.snapshots.clone(),
            room: room.clone(),
            has_store: replica.store().is_some(),
        });
        self.attach_store(&replica, &room, stop.clone())?;
        if self.config.applies_in_place && replica.store().is_none() {
            replica.allow_in_place();
        }

        let peers = Arc::new(self.build_peers(&replica, &room));
        let provenance = Provenance {
            group: self.group,
            incarnation: self.identity.id.incarnation,
            replica: replica.clone(),
            metadata: self.metadata.clone(),
            outvoted: Arc::default(),
        };
        Ok(Base { replica, peers, stop, room, provenance, retention })
    }

    fn volume(&self) -> Option<Arc<dyn Volume>> {
        match &self.upkeep {
            Some(upkeep) => Some(upkeep.medium.volume()),
            None => Some(Arc::new(self.snapshots.store_folders()?)),
        }
    }

    fn build_replica(&self, machine: Box<dyn Machine>, stop: Arc<Stop>) -> Replica {
        let Foundation { identity, group, config, log, .. } = self;
        let surroundings = match &self.kind {
            GroupKind::First { .. } => Surroundings::of_first_group(identity),
            GroupKind::Further { first, label, worker, .. } => Surroundings {
                origin: origin_of(identity.origin(), *group),
                worker: worker.clone(),
                telemetry: first.replica.telemetry().for_group(label.clone()),
            },
        };
        let digests = (config.audit != Audit::Off).then(|| Digests::new(config.audit_states_every));
        let mut replica =
            Replica::new(identity, *group, machine, config.snapshot_policy(), digests, stop, surroundings);
        replica.library_version = config.library_version;
        // The nodes of a test cluster have no build, so their receipts bind no later run.
        if let Some(upkeep) = self.upkeep.as_ref().filter(|_| config.build != 0) {
            replica.note_receipts_in(upkeep.medium.clone(), identity.id.incarnation, config.build);
        }

        // The directory and a topic run none of the user's code, so no record can fail there.
        let failed_records = config.failed_records.filter(|_| !self.is_directory() && !replica.is_topic);
        replica.guard(
            Gate::new(self.metadata.book.clone(), *group, identity.id, failed_records, &log.state()),
            Reload {
                log: log.clone(),
                snapshots: self.snapshots.clone(),
                make: self.make.clone(),
                initial: Mutex::default(),
            },
        );
        replica
    }

    /// Tells a state on disk where it lives. This does not open it yet.
    fn attach_store(&self, replica: &Arc<Replica>, room: &Room, stop: Arc<Stop>) -> Result<(), StartError> {
        let Some(store) = replica.store() else { return Ok(()) };
        let folders = self.snapshots.store_folders().ok_or_else(|| {
            StartError::Config("a state on disk needs the snapshot store of `lovebird-storage`".to_owned())
        })?;
        self.shared_history.migrations.add(replica, self.log.state().last);
        let owner = Arc::downgrade(replica);
        let damaged = stop.clone();
        store.attach(Setting {
            origin: replica.origin(),
            folders,
            log: self.log.clone(),
            snapshots: self.snapshots.clone(),
            room: room.clone(),
            load: replica.telemetry().load.clone(),
            streams_freely: self.config.streams_freely(),
            gets_healer: self.upkeep.as_ref().is_some_and(|upkeep| upkeep.is_automatic),
            readers: self.shared_history.readers.clone(),
            stop: Box::new(move |reason| stop.set(reason)),
            stop_for_damage: Box::new(move |cause: String| damaged.set_for_damage(&cause)),
            release: Box::new(move || {
                owner.upgrade().iter().for_each(|replica| replica.release_transaction())
            }),
        });
        Ok(())
    }

    fn build_peers(&self, replica: &Arc<Replica>, room: &Room) -> Peers {
        let Foundation { identity, group, metadata, .. } = self;
        match &self.kind {
            GroupKind::First { transport, members, contacts, .. } => {
                let cluster = Cluster::new(identity.cluster, replica.clone(), metadata.clone());
                Peers::new(
                    transport.clone(),
                    *group,
                    identity,
                    cluster,
                    metadata.clone(),
                    members.clone(),
                    contacts.clone(),
                )
                .with_room(room.clone(), self.config.small_commands_use_reserve)
                .sending_at(replica.store().map_or(u64::MAX, |_| self.config.move_bytes_per_second))
            }
            GroupKind::Further { first, liveness, shares, .. } => {
                first.peers.for_group(*group, identity, liveness.clone(), shares.clone())
            }
        }
    }

    async fn open_files(&self, base: &Base) -> io::Result<()> {
        let closed = self.upkeep.as_deref().map(|upkeep| ClosedReplica {
            upkeep,
            first: base.peers.first(),
            log: &self.log,
            snapshots: &self.snapshots,
            provenance: &base.provenance,
            retains: base.retention.is_some(),
        });
        if let Some(closed) = closed.as_ref().filter(|_| self.mend != Mend::Nothing) {
            closed.mend(self.mend).await?;
        }
        match base.replica.store() {
            Some(store) => repair::store::open(store, closed.as_ref(), base.replica.telemetry()).await,
            None if self.is_directory() => Ok(()),
            None => repair::store::open_without(&*self.snapshots, &*self.log).await,
        }
    }

    /// Returns the log index at which this replica has differed from a majority, if it has. It must not serve then.
    async fn recall_audit(&self, base: &Base) -> Result<Option<u64>, StartError> {
        let expected = base.replica.expect(self.receipt_check()).await;
        expected.map_err(|error| base.stop.get().map_or(StartError::Storage(error), StartError::Stopped))?;
        let diverged_at = stored_suspension(&self.metadata, self.group, self.identity.id, self.config.audit);
        base.stop.suspend(diverged_at);
        // A state that was copied from another replica is no independent witness.
        let loaded = self.snapshots.list().last().map(|newest| newest.index);
        base.provenance.recall(loaded, self.log.state().last_index).await.map_err(StartError::Storage)?;
        Ok(diverged_at)
    }

    /// The replay must give the replies of the last run, unless a repair has just replaced the state.
    fn receipt_check(&self) -> ReceiptCheck {
        let Some(upkeep) = self.upkeep.as_ref().filter(|_| self.mend != Mend::State) else {
            return ReceiptCheck::Done;
        };
        let snapshot_index = self.snapshots.list().last().map_or(0, |newest| newest.index);
        let last_index = self.log.state().last_index;
        // A parked replica takes no commands. So it could wait for ever for records that its log has lost.
        let can_replay = |receipt: &Receipt| receipt.after == snapshot_index && receipt.last <= last_index;
        // After the end of a process, the latest receipt covers more. After a power loss, the saved one may.
        let longest = [&upkeep.latest_receipts, &upkeep.receipts]
            .into_iter()
            .filter_map(|receipts| receipts.get(&self.group).copied())
            .filter(|receipt| receipt.incarnation == self.identity.id.incarnation)
            .max_by_key(|receipt| (can_replay(receipt), receipt.last));
        let Some(receipt) = longest else { return ReceiptCheck::Done };
        let former_build =
            receipt.origin.map(|origin| origin.build).filter(|build| *build != self.config.build);
        match former_build {
            Some(_) if former_build == self.config.accepts_changed_history => ReceiptCheck::Done,
            Some(_) if can_replay(&receipt) && self.config.audit == Audit::Stop => {
                ReceiptCheck::Binding(receipt)
            }
            _ => ReceiptCheck::Pending(receipt),
        }
    }

    fn build_history(&self, base: &Base) -> Arc<History> {
        let Config { keep, history_log_bytes: log_bytes, keep_records, snapshot_records, wall_clock, .. } =
            *self.config;
        let past = LivePast {
            log: self.log.clone(),
            snapshots: self.snapshots.clone(),
            replica: base.replica.clone(),
        };
        let settings = KeepSettings {
            group: self.group,
            label: self.label().to_owned(),
            keep: keep.filter(|_| base.retention.is_none()),
            retention: base.retention,
            log_bytes,
            keep_records,
            snapshot_records,
            wall_clock,
        };
        Arc::new(History::new(self.shared_history.clone(), past, settings))
    }

    async fn start_consensus(&self, base: &Base) -> Result<Consensus, StartError> {
        let Config { heartbeat, election, wall_clock, .. } = *self.config;
        let config = ConsensusConfig {
            heartbeat,
            election,
            wall_clock,
            may_sleep: self.is_further(),
            has_fast_failover: self.config.has_fast_failover,
        };
        let starting = Consensus::start(
            (self.identity.cluster_name.clone(), self.group),
            self.scrub_signal(),
            config,
            base.peers.clone(),
            self.log.clone(),
            self.snapshots.clone(),
            base.replica.clone(),
        );
        // If the replica has stopped at a record, it knows the reason better than consensus does.
        starting.await.map_err(|error| base.stop.get().map_or(error, StartError::Stopped))
    }

    /// Builds the part that decides when this node may take part in the group.
    fn build_formation(&self, base: &Base) -> Formation {
        let if_empty = match self.kind {
            GroupKind::First { if_empty, .. } => if_empty,
            GroupKind::Further { .. } => IfEmpty::Wait,
        };
        let formation = Formation::new(
            self.identity.clone(),
            base.peers.cluster().clone(),
            self.log.clone(),
            self.metadata.clone(),
            if_empty,
            base.replica.supported(),
            listen_time(&self.identity, self.config.election, self.config.listens_before_founding),
        );
        if self.is_further() { formation.further() } else { formation }
    }

    /// Builds the part that changes the members, the versions and the leader.
    fn build_changer(&self, base: &Base, consensus: &Consensus) -> Changer {
        let election = self.config.election;
        let hand_over = HandOver {
            consensus: consensus.clone(),
            peers: base.peers.clone(),
            log: self.log.clone(),
            pause: Arc::default(),
            election,
            preference: self.shared_history.preference.clone().filter(|_| !self.is_further()),
            declines_until: Mutex::default(),
            last_failure: Mutex::default(),
        };
        Changer {
            model: self.identity.model,
            initial_members: self.identity.initial_members.clone(),
            consensus: consensus.clone(),
            peers: base.peers.clone(),
            log: self.log.clone(),
            replica: base.replica.clone(),
            hand_over: Arc::new(hand_over),
            version_upgrade: Arc::default(),
            migrations: self.shared_history.migrations.clone(),
            further: match &self.kind {
                GroupKind::First { .. } => None,
                GroupKind::Further { activation, .. } => Some(activation.clone()),
            },
            election,
            current_change: Mutex::new(None),
        }
    }

    fn start_tasks(self, base: Base, history: Arc<History>, consensus: Consensus, tasks: &Tasks) -> Servers {
        // Complete the instance with the parts that need consensus.
        let formation = Arc::new(self.build_formation(&base));
        let changer = Arc::new(self.build_changer(&base, &consensus));
        let Foundation { identity, group, kind, config, log, snapshots, upkeep, .. } = self;
        let Base { replica, peers, stop, room, provenance, .. } = base;
        let fetcher = config.snapshot_fetch_timeout.filter(|_| replica.store().is_none()).map(|timeout| {
            SnapshotFetcher {
                consensus: consensus.clone(),
                replica: replica.clone(),
                log: log.clone(),
                snapshots: snapshots.clone(),
                peers: peers.clone(),
                provenance: provenance.clone(),
                timeout,
                failed: BTreeSet::new(),
            }
        });
        let receiving = SnapshotInstaller { snapshots, provenance, transfers: AtomicU64::new(0) };
        let (snapshot_manager, snapshots) = SnapshotManager::new(
            consensus.clone(),
            history.clone(),
            peers.clone(),
            config.keep_records,
            fetcher,
            room.clone(),
        );
        // The directory's records are slow to apply, so a start must find few of them.
        snapshots.holds.needs_regular_snapshots.store(group == DIRECTORY_GROUP, Ordering::Relaxed);
        let instance = Arc::new(Instance {
            identity,
            group,
            formation,
            consensus,
            peers,
            replica,
            log,
            snapshots,
            history,
            changer,
            stop,
            upkeep,
            room,
            queue: Arc::new(Queue::default()),
            leader_contact: Arc::new(LeaderContact::default()),
            reads: Arc::new(ReadRounds::default()),
            task_skips: Arc::default(),
        });

        // Start the writes, the upkeep of the files, and then the reads.
        let door = match kind {
            GroupKind::First { .. } => None,
            GroupKind::Further { door, .. } => door,
        };
        start_writes(&instance, door, receiving.provenance.clone(), config.election, tasks);
        tasks.add(spawn_critical(&instance.stop, snapshot_manager.run()));
        if let Some(store) = instance.replica.store() {
            tasks.add(spawn_critical(&instance.stop, instance.replica.clone().keep_syncing(store.clone())));
        }
        let servers = start_servers(instance, receiving, &config, tasks);
        super::healer::start(&servers, tasks);
        super::refill::start(&servers, tasks);
        servers
    }
}
