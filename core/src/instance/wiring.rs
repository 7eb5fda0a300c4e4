//! Connects the parts of an instance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::supervisor::{LeaderContact, Supervisor};
use super::{Instance, Options, Servers, Tasks, spawn_critical};
use crate::audit::{Audit, Audited, stored_suspension};
use crate::error::{StartError, Stopped};
use crate::format::directory::DIRECTORY_GROUP;
use crate::format::identity::{GroupId, Identity, NodeId};
use crate::format::versions::{KEYS_VERSION, SURVIVAL_VERSION, Versions};
use crate::formation::{Formation, IfEmpty, listen_time};
use crate::history::{History, KeepSettings, LivePast, MakeService, NodeHistory, Retention, origin_of};
use crate::members::changer::Changer;
use crate::members::hand_over::{HandOver, ProposalPause};
use crate::members::version_upgrade::VersionUpgrade;
use crate::peers::Peers;
use crate::peers::cluster::Cluster;
use crate::peers::liveness::Liveness;
use crate::peers::metadata::NodeMetadata;
use crate::peers::shares::Shares;
use crate::ports::log_store::LogStore;
use crate::ports::queue::Queue;
use crate::ports::room::{Room, Volume};
use crate::ports::runtime::{self, Worker};
use crate::ports::snapshot_store::SnapshotStore;
use crate::ports::transport::{Confirm, Transport};
use crate::raft::snapshots::{
    MeteredSnapshots, Provenance, SnapshotFetcher, SnapshotInstaller, SnapshotManager,
};
use crate::raft::{Consensus, ConsensusConfig};
use crate::read::other_logs::OtherLogs;
use crate::read::query_server::QueryServer;
use crate::read::read_index::{ReadRounds, ask_for_prompt_commits};
use crate::read::round::RoundRunner;
use crate::read::subscription_server::Source;
use crate::repair::files::ClosedReplica;
use crate::repair::{self, Mend, Upkeep};
use crate::replica::digests::Digests;
use crate::replica::guard::{Gate, Reload};
use crate::replica::stop::Stop;
use crate::replica::{Replica, SnapshotPolicy, Surroundings};
use crate::service::Erased;
use crate::service::on_disk::live::Setting;
use crate::write::door::Door;
use crate::write::planner::Planner;
use crate::write::proposer::{Proposer, Tokens};

/// The parts from which a node builds one of its groups.
pub(crate) struct Foundation {
    pub(crate) identity: Identity,
    pub(crate) group: GroupId,
    pub(crate) kind: GroupKind,
    pub(crate) options: Options,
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
    },
}

impl Foundation {
    /// Builds the parts, and starts their tasks. Returns when the replica has applied all records that it knows to be committed.
    pub(super) async fn start(self, Erased(machine): Erased, tasks: &Tasks) -> Result<Servers, StartError> {
        let Foundation {
            identity,
            group,
            kind,
            options,
            log,
            snapshots,
            metadata,
            shared_history,
            upkeep,
            mend,
            make,
        } = self;
        let Options { heartbeat, election, wall_clock, keep, keep_records, .. } = options;
        let is_further = matches!(kind, GroupKind::Further { .. });

        let (label, retention) = match &kind {
            GroupKind::First { .. } => ("0".to_owned(), None),
            GroupKind::Further { label, retention, .. } => (label.clone(), *retention),
        };
        let retention = retention.or(machine.is_topic().then(Retention::forever));

        let room = match (&kind, &upkeep) {
            (GroupKind::Further { first, .. }, _) => first.room.clone(),
            (_, Some(upkeep)) => Room::new(Some(upkeep.medium.volume())),
            (_, None) => {
                Room::new(snapshots.store_folders().map(|folders| Arc::new(folders) as Arc<dyn Volume>))
            }
        };

        // The replica and the peers come first, because consensus needs them.
        let (stop, surroundings) = match &kind {
            GroupKind::First { .. } => (Stop::default(), Surroundings::of_first_group(&identity)),
            GroupKind::Further { first, label, worker, .. } => {
                let (origin, telemetry) =
                    (origin_of(identity.origin(), group), first.replica.telemetry().for_group(label.clone()));
                (Stop::of_group(label.clone()), Surroundings { origin, worker: worker.clone(), telemetry })
            }
        };
        let (stop, policy) = (Arc::new(stop), snapshot_policy(&options));
        let digests = (options.audit != Audit::Off).then(|| Digests::new(options.audit_states_every));
        let mut replica =
            Replica::new(&identity, group, machine, policy, digests, stop.clone(), surroundings);
        replica.offers_links =
            shared_history.extension.as_ref().is_some_and(|extension| extension.uses_links());
        if shared_history.expects_keys {
            replica.need.raise(KEYS_VERSION);
        }
        // The directory and a topic run none of the user's code.
        let is_directory = is_further && group == DIRECTORY_GROUP;
        let failed_records = shared_history.failed_records.filter(|_| !is_directory && !replica.is_topic);
        if failed_records.is_some() {
            replica.need.raise(SURVIVAL_VERSION);
        }
        replica.guard(
            Gate::new(metadata.book.clone(), group, identity.id, failed_records, &log.state()),
            Reload { log: log.clone(), snapshots: snapshots.clone(), make, initial: Mutex::default() },
        );
        if failed_records.is_some() {
            let gate = replica.gate().clone();
            runtime::blocking(move || gate.write_first_mark()).await.map_err(StartError::Storage)?;
        }
        let replica = Arc::new(replica);
        let snapshots: Arc<dyn SnapshotStore> = Arc::new(MeteredSnapshots {
            inner: snapshots,
            room: room.clone(),
            has_store: replica.store().is_some(),
        });
        if let Some(store) = replica.store() {
            shared_history.migrations.add(&replica, log.state().last);
            let no_folders = || {
                StartError::Config(
                    "a state on disk needs the snapshot store of `lovebird-storage`".to_owned(),
                )
            };
            replica.need.raise(store.library_version());
            let stop = stop.clone();
            store.attach(Setting {
                origin: replica.origin(),
                folders: snapshots.store_folders().ok_or_else(no_folders)?,
                log: log.clone(),
                snapshots: snapshots.clone(),
                room: room.clone(),
                readers: shared_history.readers.clone(),
                stop: Box::new(move |reason| stop.set(reason)),
            });
        } else if options.applies_in_place {
            replica.allow_in_place();
        }
        let (peers, if_empty, door) = match kind {
            GroupKind::First { if_empty, transport, members, contacts } => {
                let cluster = Cluster::new(identity.cluster, replica.clone(), metadata.clone());
                let peers =
                    Peers::new(transport, group, &identity, cluster, metadata.clone(), members, contacts)
                        .with_room(room.clone());
                (
                    peers.sending_at(replica.store().map_or(u64::MAX, |_| options.move_bytes_per_second)),
                    if_empty,
                    None,
                )
            }
            GroupKind::Further { first, door, liveness, shares, .. } => {
                (first.peers.for_group(group, &identity, liveness, shares), IfEmpty::Wait, door)
            }
        };
        let peers = Arc::new(peers);

        // Mend the files, and tell the audit where the replica's state comes from.
        let incarnation = identity.id.incarnation;
        let provenance =
            Provenance { group, incarnation, replica: replica.clone(), metadata: metadata.clone() };
        let closed = upkeep.as_deref().map(|upkeep| ClosedReplica {
            upkeep,
            first: peers.first(),
            log: &log,
            snapshots: &snapshots,
            provenance: &provenance,
            retains: retention.is_some(),
        });
        if let Some(closed) = closed.as_ref().filter(|_| mend != Mend::Nothing) {
            closed.mend(mend).await.map_err(StartError::Storage)?;
        }
        if let Some(store) = replica.store() {
            repair::store::open(store, closed.as_ref(), replica.telemetry())
                .await
                .map_err(StartError::Storage)?;
        } else if !is_directory {
            repair::store::open_without(&*snapshots, &*log).await.map_err(StartError::Storage)?;
        }
        if let Some(upkeep) = &upkeep {
            let receipt = upkeep
                .receipts
                .get(&group)
                .filter(|receipt| receipt.incarnation == incarnation && mend != Mend::State);
            replica.digests().inspect(|digests| digests.expect(receipt.copied()));
        }
        let scrub =
            upkeep.as_ref().filter(|upkeep| upkeep.is_automatic).map(|upkeep| upkeep.failed_reads.clone());
        let suspension = stored_suspension(&metadata, group, identity.id, options.audit);
        if let Some(index) = suspension.filter(|_| scrub.is_none() && !is_further) {
            return Err(StartError::Stopped(Stopped::Diverged { index }));
        }
        stop.suspend(suspension);
        let loaded = snapshots.list().last().map(|newest| newest.index);
        provenance.recall(loaded, log.state().last_index).await.map_err(StartError::Storage)?;

        // Consensus restores the newest snapshot, and applies the committed entries after it.
        let past = LivePast { log: log.clone(), snapshots: snapshots.clone(), replica: replica.clone() };
        let (log_bytes, snapshot_records) = (options.history_log_bytes, options.snapshot_records);
        let keep = KeepSettings {
            group,
            label: label.clone(),
            keep: keep.filter(|_| retention.is_none()),
            retention,
            log_bytes,
            keep_records,
            snapshot_records,
            wall_clock,
        };
        let history = Arc::new(History::new(shared_history, past, keep));
        let name = identity.cluster_name.clone();
        let has_fast_failover = history.node.has_fast_failover;
        let config =
            ConsensusConfig { heartbeat, election, wall_clock, may_sleep: is_further, has_fast_failover };
        let starting = Consensus::start(
            (name, group),
            scrub,
            config,
            peers.clone(),
            log.clone(),
            snapshots.clone(),
            replica.clone(),
        );
        let consensus = starting.await.map_err(|error| stop.get().map_or(error, StartError::Stopped))?;

        // Nothing fails or waits from here on. So no task is left behind without an owner.
        consensus.send_held_snapshots(history.clone());
        let (cluster, versions) = (peers.cluster().clone(), Versions::followed(replica.supported().service));
        let listen_time = listen_time(&identity, election, options.listens_before_founding);
        let formation =
            Formation::new(identity.clone(), cluster, log.clone(), metadata, if_empty, versions, listen_time);
        let formation = Arc::new(if is_further { formation.further() } else { formation });
        let pause = Arc::new(ProposalPause::default());
        let hand_over = HandOver {
            consensus: consensus.clone(),
            peers: peers.clone(),
            log: log.clone(),
            pause,
            election,
        };
        let changer = Arc::new(Changer {
            model: identity.model,
            consensus: consensus.clone(),
            peers: peers.clone(),
            log: log.clone(),
            replica: replica.clone(),
            hand_over: Arc::new(hand_over),
            version_upgrade: Arc::new(VersionUpgrade::default()),
            migrations: history.node.migrations.clone(),
            election,
            current_change: Mutex::new(None),
        });
        let fetcher = options.snapshot_fetch_timeout.filter(|_| replica.store().is_none()).map(|timeout| {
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
        let (snapshot_manager, snapshots) =
            SnapshotManager::new(consensus.clone(), history.clone(), peers.clone(), keep_records, fetcher);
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
        });
        start_writes(&instance, door, receiving.provenance.clone(), election, tasks);
        tasks.add(spawn_critical(&instance.stop, snapshot_manager.run()));
        if let Some(store) = instance.replica.store() {
            tasks.add(spawn_critical(&instance.stop, instance.replica.clone().keep_syncing(store.clone())));
        }
        let servers = start_servers(instance, receiving, &options, tasks);
        super::healer::start(&servers, tasks);
        if let Some(index) = suspension {
            let command = format!("lovebird repair {} --group {label}", servers.instance.identity.id.node);
            servers.audit.suspend(index, format!("this node's replica has differed from a majority at record {index}, and does not serve: run `{command}`"));
        }
        Ok(servers)
    }
}

fn snapshot_policy(options: &Options) -> SnapshotPolicy {
    SnapshotPolicy {
        records: options.snapshot_records.max(1),
        bytes: options.snapshot_bytes.max(1),
        keep_bytes: options.keep_bytes,
        catch_up_bytes: options.catch_up_bytes,
    }
}

/// Starts the tasks that write to the log: the elections, the proposer and the supervisor.
fn start_writes(
    instance: &Arc<Instance>,
    door: Option<Arc<Door>>,
    provenance: Provenance,
    election: Duration,
    tasks: &Tasks,
) {
    let Instance { identity, group, consensus, peers, replica, queue, changer, stop, .. } = &**instance;
    let planner = Arc::new(Planner::new(replica.model(), stop.clone()));
    let proposer = Proposer {
        origin: replica.origin(),
        group: *group,
        consensus: consensus.clone(),
        replica: replica.clone(),
        planner: planner.clone(),
        peers: peers.clone(),
        queue: queue.clone(),
        pause: changer.hand_over.pause.clone(),
        backups: instance.history.node.backups.clone(),
        tokens: Tokens::new(identity.id),
        upgrade: changer.version_upgrade.clone(),
        door,
    };
    let (formation, candidate) = (instance.formation.clone(), consensus.clone());
    tasks.add(spawn_critical(stop, async move {
        formation.wait_to_take_part().await;
        candidate.enable_elections();
    }));
    tasks.add(spawn_critical(stop, proposer.run()));
    tasks.add(spawn_critical(
        stop,
        Supervisor { instance: instance.clone(), planner, provenance, election }.run(),
    ));
}

/// Builds the servers, and starts the tasks that find read indexes for them.
fn start_servers(
    instance: Arc<Instance>,
    receiving: SnapshotInstaller,
    options: &Options,
    tasks: &Tasks,
) -> Servers {
    let Instance { identity, group, consensus, peers, replica, reads, stop, .. } = &*instance;
    let (election, lease_reads) = (options.election, Arc::new(ReadRounds::default()));
    let own = instance.clone();
    let own_term = Box::new(move || {
        let vote = own.formation.takes_part().then(|| own.log.state().vote)??;
        // After this node has stopped, another run may vote from the same directory.
        own.stop.get().is_none().then_some(vote.term)
    });
    let rounds = Arc::new(RoundRunner::new(consensus.clone(), peers.clone(), own_term, election * 3 / 4));
    for (reads, confirm) in [(reads.clone(), Confirm::Quorum), (lease_reads.clone(), Confirm::Lease)] {
        let (rounds, patience) = (rounds.clone(), peers.patience().clone());
        tasks.add(spawn_critical(stop, async move {
            reads.run(patience, election, || rounds.run(confirm)).await
        }));
    }
    let prompt_commits = ask_for_prompt_commits(consensus.clone(), replica.clone(), lease_reads.clone());
    tasks.add(spawn_critical(stop, prompt_commits));
    let own = instance.clone();
    let trusts_leader = Box::new(move || {
        let Instance { consensus, peers, .. } = &*own;
        // A voter that this node cannot hear may have become the leader.
        let hears_all = || consensus.membership().voters.iter().flatten().all(|id| peers.seems_up(*id));
        consensus.is_asleep() && consensus.leadership().leader.is_some() && hears_all()
    });
    let source = Arc::new(Source {
        replica: replica.clone(),
        log: instance.log.clone(),
        snapshots: instance.snapshots.clone(),
        history: instance.history.clone(),
        others: OtherLogs::new(*group, consensus.clone(), peers.clone()),
        reads: lease_reads.clone(),
        trusts_leader,
    });
    let audit = Audited::new(*group, identity.id, options.build, consensus.clone(), &source, stop.clone());
    let query_server = QueryServer::new(replica.clone(), reads.clone(), lease_reads, stop.clone());
    Servers { instance, query_server, rounds, receiving: Arc::new(receiving), source, audit: Arc::new(audit) }
}
