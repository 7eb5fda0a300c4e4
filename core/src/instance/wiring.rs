//! Connects the parts of an instance.

use std::collections::BTreeSet;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;

use super::shutdown::Tasks;
use super::supervisor::{LeaderContact, Supervisor};
use super::{Instance, Options, Servers};
use crate::audit::{Audited, check_not_diverged};
use crate::error::{StartError, Stopped};
use crate::format::identity::{GroupId, Identity};
use crate::formation::{Formation, IfEmpty, listen_time};
use crate::history::{History, KeepSettings, LivePast, NodeHistory};
use crate::members::changer::Changer;
use crate::members::hand_over::{HandOver, ProposalPause};
use crate::members::version_upgrade::VersionUpgrade;
use crate::peers::Peers;
use crate::peers::metadata::NodeMetadata;
use crate::ports::log_store::LogStore;
use crate::ports::queue::Queue;
use crate::ports::runtime::{self, Task};
use crate::ports::snapshot_store::SnapshotStore;
use crate::ports::transport::Confirm;
use crate::raft::snapshots::{Provenance, SnapshotFetcher, SnapshotInstaller, SnapshotManager};
use crate::raft::{Consensus, ConsensusConfig};
use crate::read::other_logs::OtherLogs;
use crate::read::query_server::QueryServer;
use crate::read::read_index::{ReadRounds, ask_for_prompt_commits};
use crate::read::round::RoundRunner;
use crate::read::subscription_server::Source;
use crate::replica::Replica;
use crate::replica::stop::Stop;
use crate::service::Model;
use crate::service::panics::panic_text;
use crate::write::door::Door;
use crate::write::planner::Planner;
use crate::write::proposal::Proposal;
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
    pub(crate) peers: Arc<Peers>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) stop: Arc<Stop>,
}

/// Says whether a group is the node's first one.
pub(crate) enum GroupKind {
    First(IfEmpty),
    /// One of the [further groups](crate::groups). The directory has no door.
    Further(Option<Arc<Door>>),
}

impl Foundation {
    /// Starts consensus and the group's tasks. Returns when the replica has applied all records that it knows to be committed.
    pub(crate) async fn start(self, tasks: &Tasks) -> Result<Arc<Servers>, StartError> {
        let provenance = self.prepare_audit().await?;
        let Foundation {
            identity,
            group,
            kind,
            options,
            log,
            snapshots,
            metadata,
            shared_history,
            peers,
            replica,
            stop,
        } = self;
        let (if_empty, door, is_further) = match kind {
            GroupKind::First(if_empty) => (if_empty, None, false),
            GroupKind::Further(door) => (IfEmpty::Wait, door, true),
        };
        let Options { heartbeat, election, wall_clock, .. } = options;
        let config = ConsensusConfig { heartbeat, election, wall_clock, may_sleep: is_further };
        let past = LivePast { log: log.clone(), snapshots: snapshots.clone(), replica: replica.clone() };
        let Options { keep, keep_records, history_log_bytes: log_bytes, .. } = options;
        let keep = KeepSettings { group, keep, log_bytes, keep_records, wall_clock };
        let history = Arc::new(History::new(shared_history, past, keep));
        let name = identity.cluster_name.clone();
        let consensus = Consensus::start(
            name,
            group,
            config,
            peers.clone(),
            log.clone(),
            snapshots.clone(),
            replica.clone(),
        )
        .await
        .map_err(|error| stop.get().map_or(error, StartError::Stopped))?;
        let (cluster, versions) = (peers.cluster().clone(), replica.supported());
        let listen_time = listen_time(&identity, election, options.listens_before_founding);
        let formation =
            Formation::new(identity.clone(), cluster, log.clone(), metadata, if_empty, versions, listen_time);
        let formation = Arc::new(if is_further { formation.further() } else { formation });
        let model = replica.model();
        let wiring = Wiring {
            identity,
            group,
            options,
            log,
            snapshots,
            peers,
            consensus,
            formation,
            replica,
            stop,
            door,
            history,
            provenance,
        };
        Ok(wiring.start(model, tasks))
    }

    /// Refuses a replica that the audit has stopped. Otherwise tells the audit where the replica's state comes from.
    async fn prepare_audit(&self) -> Result<Provenance, StartError> {
        let Foundation { identity, group, options, log, snapshots, metadata, replica, .. } = self;
        check_not_diverged(metadata, *group, identity.id, options.audit)?;
        let (incarnation, replica, metadata) = (identity.id.incarnation, replica.clone(), metadata.clone());
        let provenance = Provenance { group: *group, incarnation, replica, metadata };
        let loaded = snapshots.list().last().map(|newest| newest.index);
        provenance.recall(loaded, log.state().last_index).await.map_err(StartError::Storage)?;
        Ok(provenance)
    }
}

/// The first parts of a group. [`Wiring::start`] builds the other parts from these.
struct Wiring {
    identity: Identity,
    group: GroupId,
    options: Options,
    log: Arc<dyn LogStore>,
    snapshots: Arc<dyn SnapshotStore>,
    peers: Arc<Peers>,
    consensus: Consensus,
    formation: Arc<Formation>,
    replica: Arc<Replica>,
    stop: Arc<Stop>,
    door: Option<Arc<Door>>,
    history: Arc<History>,
    provenance: Provenance,
}

impl Wiring {
    /// Starts the instance's tasks.
    fn start(self, model: Model, tasks: &Tasks) -> Arc<Servers> {
        let election = self.options.election;
        let queue = Arc::new(Queue::default());
        let planner = Arc::new(Planner::new(model, self.stop.clone()));
        let pause = Arc::new(ProposalPause::default());
        let version_upgrade = Arc::new(VersionUpgrade::default());
        let changer = self.changer(pause.clone(), version_upgrade.clone());
        let proposer = self.proposer(&queue, &planner, pause, version_upgrade);
        let (reads, lease_reads) = (Arc::new(ReadRounds::default()), Arc::new(ReadRounds::default()));
        let (snapshot_manager, source) = self.source(lease_reads.clone());
        let stop = self.stop.clone();
        let formation = self.formation.clone();
        let takes_part = async move { formation.wait_to_take_part().await };
        tasks.add(spawn_critical(&stop, self.consensus.clone().enable_elections(takes_part, election / 2)));
        tasks.add(spawn_critical(&stop, proposer.run()));
        let rounds = self.serve_reads(&reads, &lease_reads, tasks);
        let (id, build) = (self.identity.id, self.options.build);
        let audit =
            Arc::new(Audited::new(self.group, id, build, self.consensus.clone(), &source, stop.clone()));
        let query_server = QueryServer::new(self.replica.clone(), reads.clone(), lease_reads, stop.clone());
        let (snapshots, provenance) = (self.snapshots, self.provenance);
        let receiving = Arc::new(SnapshotInstaller { snapshots, provenance, transfers: AtomicU64::new(0) });
        let instance = Arc::new(Instance {
            identity: self.identity,
            group: self.group,
            formation: self.formation,
            consensus: self.consensus,
            peers: self.peers,
            replica: self.replica,
            log: self.log,
            snapshots: source.snapshots.clone(),
            history: self.history,
            queue,
            changer,
            leader_contact: Arc::new(LeaderContact::default()),
            stop: self.stop,
            reads,
        });
        tasks.add(spawn_critical(&stop, snapshot_manager.run()));
        tasks.add(spawn_critical(&stop, supervisor(&instance, planner, election).run()));
        Arc::new(Servers { instance, query_server, rounds, receiving, source, audit })
    }

    fn proposer(
        &self,
        queue: &Arc<Queue<Proposal>>,
        planner: &Arc<Planner>,
        pause: Arc<ProposalPause>,
        version_upgrade: Arc<VersionUpgrade>,
    ) -> Proposer {
        Proposer {
            origin: self.replica.origin(),
            group: self.group,
            consensus: self.consensus.clone(),
            replica: self.replica.clone(),
            planner: planner.clone(),
            peers: self.peers.clone(),
            queue: queue.clone(),
            pause,
            tokens: Tokens::new(&self.identity),
            upgrade: version_upgrade,
            door: self.door.clone(),
        }
    }

    /// Starts the tasks that find read indexes.
    fn serve_reads(
        &self,
        reads: &Arc<ReadRounds>,
        lease_reads: &Arc<ReadRounds>,
        tasks: &Tasks,
    ) -> Arc<RoundRunner> {
        let (log, formation, stop) = (self.log.clone(), self.formation.clone(), self.stop.clone());
        let own_term = Box::new(move || {
            let vote = formation.takes_part().then(|| log.state().vote)??;
            // After this node has stopped, another run may vote from the same directory.
            stop.get().is_none().then_some(vote.term)
        });
        let election = self.options.election;
        let rounds = Arc::new(RoundRunner::new(
            self.consensus.clone(),
            self.peers.clone(),
            own_term,
            election * 3 / 4,
        ));
        for (reads, confirm) in [(reads.clone(), Confirm::Quorum), (lease_reads.clone(), Confirm::Lease)] {
            let rounds = rounds.clone();
            tasks.add(spawn_critical(&self.stop, async move {
                reads.run(election, || rounds.run(confirm)).await
            }));
        }
        tasks.add(spawn_critical(
            &self.stop,
            ask_for_prompt_commits(self.consensus.clone(), self.replica.clone(), lease_reads.clone()),
        ));
        rounds
    }

    /// Creates the [`Changer`], which handles members, handovers and version upgrades.
    fn changer(&self, pause: Arc<ProposalPause>, version_upgrade: Arc<VersionUpgrade>) -> Arc<Changer> {
        let election = self.options.election;
        let hand_over = Arc::new(HandOver {
            consensus: self.consensus.clone(),
            peers: self.peers.clone(),
            log: self.log.clone(),
            pause,
            election,
        });
        Arc::new(Changer {
            model: self.identity.model,
            consensus: self.consensus.clone(),
            peers: self.peers.clone(),
            log: self.log.clone(),
            replica: self.replica.clone(),
            hand_over,
            version_upgrade,
            election,
            current_change: Mutex::new(None),
        })
    }

    /// Creates the snapshot manager, and the source from which the node serves subscribers.
    fn source(&self, reads: Arc<ReadRounds>) -> (SnapshotManager, Arc<Source>) {
        let fetcher = self.options.snapshot_fetch_timeout.map(|timeout| SnapshotFetcher {
            consensus: self.consensus.clone(),
            replica: self.replica.clone(),
            log: self.log.clone(),
            snapshots: self.snapshots.clone(),
            peers: self.peers.clone(),
            provenance: self.provenance.clone(),
            timeout,
            failed: BTreeSet::new(),
        });
        let (snapshot_manager, handle) = SnapshotManager::new(
            self.consensus.clone(),
            self.history.clone(),
            self.peers.clone(),
            self.options.keep_records,
            fetcher,
        );
        let others =
            OtherLogs { group: self.group, consensus: self.consensus.clone(), peers: self.peers.clone() };
        let (consensus, peers) = (self.consensus.clone(), self.peers.clone());
        let trusts_leader = Box::new(move || {
            // A voter that this node cannot hear may have become the leader.
            let hears_all = || consensus.membership().voters.iter().flatten().all(|id| peers.seems_up(*id));
            consensus.is_asleep() && consensus.leadership().leader.is_some() && hears_all()
        });
        let (replica, log) = (self.replica.clone(), self.log.clone());
        let source = Source {
            replica,
            log,
            snapshots: handle,
            history: self.history.clone(),
            others,
            reads,
            trusts_leader,
        };
        (snapshot_manager, Arc::new(source))
    }
}

fn supervisor(instance: &Instance, planner: Arc<Planner>, election: Duration) -> Supervisor {
    let Instance { group, consensus, peers, changer, formation, leader_contact, stop, .. } = instance;
    Supervisor {
        group: *group,
        consensus: consensus.clone(),
        peers: peers.clone(),
        changer: changer.clone(),
        formation: formation.clone(),
        leader_contact: leader_contact.clone(),
        stop: stop.clone(),
        planner,
        election,
    }
}

/// Starts a task that is necessary for the node. If the task panics, the node stops.
pub(crate) fn spawn_critical(stop: &Arc<Stop>, task: impl Future<Output = ()> + Send + 'static) -> Task {
    let stop = stop.clone();
    runtime::spawn(async move {
        if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
            stop.set(Stopped::Internal(format!("one of the node's tasks panicked: {}", panic_text(&*panic))));
        }
    })
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn node_stops_if_one_of_its_tasks_panics() {
        let stop = Arc::new(Stop::default());
        spawn_critical(&stop, async { panic!("out of luck") });
        let reason = stop.wait().await;
        assert!(reason.to_string().contains("out of luck"), "{reason}");
    }
}
