//! The handle through which the rest of the crate uses openraft.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use openraft::alias::OneshotReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, ForwardReason};
use openraft::impls::ProgressResponder;
use openraft::vote::leader_id_std::CommittedLeaderId;

use openraft::raft::{
    AppendEntriesRequest, AppendError, ClientWriteResult, TransferLeaderRequest, VoteRequest,
};
use openraft::{Config, Raft, SnapshotPolicy};

use super::failed_reads::FailedReads;
use super::leadership::elections::Timer;
use super::leadership::followers::Followers;
use super::leadership::promise::{LEASE_MAX, SHORT_LEASES_PER_ELECTION, Succession};
use super::leadership::{Leadership, LeadershipWatch, leadership_of};
use super::log::LogAdapter;
use super::machine::{MachineAdapter, SnapshotHandle, to_raft_snapshot};
use super::network::Network;
use super::on_demand::Probes;
use super::patient_runtime::on_clock;
use super::reconcile::reconcile;
use super::types::{
    Draft, LogEntry, MemberNode, Types, from_log_id, from_raft_vote, to_log_id, to_raft_vote,
};
use super::{OnDemand, terms};
use crate::collections::CollectMap;
use crate::error::StartError;
use crate::format::entry::{Entry, EntryId};
use crate::format::identity::{GroupId, RaftId};
use crate::history::History;
use crate::peers::Peers;
use crate::planted::{self, Bug};
use crate::ports::log_store::{LogStore, Vote};
use crate::ports::runtime::trace::{self, Point};
use crate::ports::runtime::{self, Patience, Signal};
use crate::ports::snapshot_store::SnapshotStore;
use crate::ports::transport::{
    AppendReply, AppendRequest, Replies, TransferRequest, TransportError, TransportResult,
};
use crate::raft::log_time::LogClock;
use crate::replica::{AppliedEntry, Replica};

/// The error text that other machines get after consensus has stopped. The text omits the actual reason, because the reason may contain
/// file names.
pub(crate) const STOPPED: &str = "consensus has stopped on this node";

/// Pause between two attempts to register a snapshot.
const TRIGGER_PAUSE: Duration = Duration::from_millis(50);

/// While a replica is parked, this many commits can queue up for it. Its node still stores entries and votes until then.
const PARKED_COMMITS_MAX: u64 = 1 << 20;

/// The time settings of consensus.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConsensusConfig {
    /// Interval of the leader's heartbeats.
    pub(crate) heartbeat: Duration,
    /// The election timeout, as [`crate::node::Config::election`] describes it. A leader's lease has the same length.
    pub(crate) election: Duration,
    /// The wall clock, as [`crate::node::Config::wall_clock`] describes it.
    pub(crate) wall_clock: fn() -> u64,
    /// Whether the group runs without regular heartbeats ([`super::on_demand`]).
    pub(crate) may_sleep: bool,
    /// Whether leases are short, so that followers can waive them sooner ([`super::leadership::promise`]).
    pub(crate) has_fast_failover: bool,
}

impl ConsensusConfig {
    /// A stream fails if no reply arrives within this time.
    pub(super) fn stall(&self) -> Duration {
        (self.election * 2).max(Duration::from_secs(1))
    }

    fn read_lease(&self) -> Duration {
        let leases = if self.has_fast_failover { SHORT_LEASES_PER_ELECTION } else { 1 };
        let lease = self.election / leases;
        if planted::is(Bug::TrustOwnTimeout) { lease } else { LEASE_MAX.min(lease) }
    }

    fn to_raft(self, cluster: String) -> Result<Config, StartError> {
        let millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
        let (heartbeat, election) = (millis(self.heartbeat), millis(self.election));
        // Without regular heartbeats, the interval is only the timeout of a heartbeat. Many groups may wake at once, so it is long.
        let heartbeat =
            if self.may_sleep { heartbeat.max((election / 2).saturating_sub(1)) } else { heartbeat };
        let config = Config {
            cluster_name: cluster,
            heartbeat_interval: heartbeat,
            // In openraft, a follower first waits until the lease of its leader has ended. This lease lasts `election_timeout_max`. Then
            // the follower waits for a random time between `election_timeout_min` and `election_timeout_max`. In total, the follower waits
            // one and a half to two times `election`. openraft also uses `election_timeout_min` as the timeout of a vote request. Within
            // this timeout, the other node must sync its disk and reply.
            election_timeout_min: (election / 2).max(heartbeat + 1),
            election_timeout_max: election,
            enable_pre_vote: Some(true),
            enable_leader_restore: Some(false),
            enable_tick: !self.may_sleep,
            enable_elect: false,
            // The beginning of a read round then wakes no task of openraft.
            enable_local_lease_read: Some(true),
            // Lovebird does not read these statistics.
            log_stage_capacity: Some(1),
            install_snapshot_timeout: millis(self.stall()),
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            // This maximum number of entries matters little, because the log adapter already limits the size of a message in bytes.
            max_payload_entries: 1024,
            backoff: Some("20ms 40ms 80ms ...320ms".to_owned()),
            ..Config::default()
        };
        config.validate().map_err(|e| {
            StartError::Config(format!("heartbeat interval and election timeout do not fit together: {e}"))
        })
    }
}

/// Why a proposal failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProposeFailure {
    /// The leader refused the entry before appending it.
    Refused(String),
    /// The leader refused the entry for now. A new leader first needs replies from a quorum, so a retry may soon succeed.
    NotYet,
    /// The entry was appended, and then discarded from this node's log. The outcome of the entry is unknown.
    Discarded(String),
    /// Consensus has stopped.
    Stopped,
}

/// A handle for awaiting a proposal's result.
pub(crate) struct ProposalHandle(OneshotReceiverOf<Types, ClientWriteResult<Types>>);

impl ProposalHandle {
    pub(crate) async fn outcome(self) -> Result<AppliedEntry, ProposeFailure> {
        match self.0.await {
            Ok(Ok(response)) => Ok(response.data),
            Ok(Err(ClientWriteError::ForwardToLeader(forward)))
                if forward.reason == ForwardReason::LeaseExpired =>
            {
                Err(ProposeFailure::NotYet)
            }
            Ok(Err(error @ ClientWriteError::LogEntryDiscarded(_))) => {
                Err(ProposeFailure::Discarded(error.to_string()))
            }
            Ok(Err(error)) => Err(ProposeFailure::Refused(error.to_string())),
            Err(_) => Err(ProposeFailure::Stopped),
        }
    }
}

/// A running openraft instance.
#[derive(Clone)]
pub(crate) struct Consensus {
    raft: Raft<Types, MachineAdapter>,
    machine: MachineAdapter,
    watch: LeadershipWatch,
    pub(super) election_timer: Arc<Mutex<Timer>>,
    clock: Arc<LogClock>,
    pub(super) followers: Followers,
    /// Duration of a leader's lease. It never grows: the leader cannot know how patient its followers are.
    pub(super) lease: Duration,
    /// The part of the lease on which this node's reads rely.
    pub(super) read_lease: Duration,
    pub(super) has_fast_failover: bool,
    pub(crate) succession: Arc<Succession>,
    pub(super) patience: Arc<Patience>,
    pub(super) peers: Arc<Peers>,
    pub(super) on_demand: Option<Arc<OnDemand>>,
    pub(super) probes: Arc<Mutex<Probes>>,
}

impl Consensus {
    /// Starts consensus from the stored log and snapshots. A failed read raises `scrub`.
    pub(crate) async fn start(
        (cluster_name, group): (String, GroupId),
        scrub: Option<Arc<Signal>>,
        config: ConsensusConfig,
        peers: Arc<Peers>,
        log: Arc<dyn LogStore>,
        snapshots: Arc<dyn SnapshotStore>,
        replica: Arc<Replica>,
    ) -> Result<Self, StartError> {
        reconcile(&log, &snapshots).await.map_err(StartError::Storage)?;
        let id = peers.local();
        let stored = log.state();
        let clock = LogClock::new(config.wall_clock, config.heartbeat, &peers);
        let mut log = LogAdapter::new(log, group, replica.telemetry().clone());
        log.failed_reads = Arc::new(FailedReads::new(scrub));
        log.unsynced = replica.store().map(|_| Arc::default());
        let machine = MachineAdapter::new(replica, snapshots, log.clone());
        let (followers, lease, patience) = (Followers::default(), config.election, peers.patience().clone());
        let on_demand = config.may_sleep.then(Arc::default);
        let mut raft_config = config.to_raft(cluster_name)?;
        if machine.replica.gate().settings.is_some() {
            raft_config.state_machine_channel_size = Some(PARKED_COMMITS_MAX);
        }
        let followed =
            stored.vote.filter(|vote| vote.committed && vote.node != id && !planted::is(Bug::ForgetLease));
        let succession = Arc::new(Succession::new(
            config.election,
            peers.patience().now(),
            followed.map(|vote| vote.term),
        ));
        let start = |log: LogAdapter| {
            let network = Network::new(
                peers.clone(),
                machine.clone(),
                clock.clone(),
                log.durable(),
                config,
                followers.clone(),
                succession.clone(),
            );
            let starting = Raft::new(id, Arc::new(raft_config.clone()), network, log, machine.clone());
            on_clock(patience.clone(), Box::pin(starting))
        };
        machine.replica.is_starting.store(true, Ordering::SeqCst);
        let mut started = start(log.clone()).await;
        if !machine.replica.is_starting.swap(false, Ordering::SeqCst) {
            // The replica has stalled, and needs the other members. So consensus starts where the replica stands.
            crate::sometimes!("a replica stalls while its node starts");
            log.applies_at_start = false;
            started = start(log).await;
        }
        let raft = started.map_err(|error| {
            tracing::debug!(%error, "consensus cannot start");
            let unknown = || {
                io::Error::other(
                    "the log cannot be written, or contradicts the snapshots: see `lovebird-log verify`",
                )
            };
            StartError::Storage(machine.reader.failed_reads.first().unwrap_or_else(unknown))
        })?;
        if planted::is(Bug::RestoreLeader)
            && let Some(vote) = stored.vote.filter(|vote| vote.committed && vote.node == id)
        {
            let _ = raft.vote(VoteRequest::new(to_raft_vote(vote), stored.last.map(to_log_id))).await;
        }
        Ok(Consensus {
            watch: LeadershipWatch::start(raft.server_metrics()),
            election_timer: Arc::default(),
            raft,
            machine,
            clock,
            followers,
            lease,
            read_lease: config.read_lease(),
            has_fast_failover: config.has_fast_failover,
            succession,
            patience,
            peers,
            on_demand,
            probes: Arc::default(),
        })
    }

    /// From now on, a follower that needs a snapshot gets the oldest one that feeds hold.
    pub(crate) fn send_held_snapshots(&self, history: Arc<History>) {
        self.machine.history.get_or_init(|| history);
    }

    /// The clock for log time.
    pub(crate) fn clock(&self) -> &Arc<LogClock> {
        &self.clock
    }

    pub(super) fn raft(&self) -> &Raft<Types, MachineAdapter> {
        &self.raft
    }

    /// Stops consensus, and waits until it has stopped.
    pub(crate) async fn shutdown(&self) {
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::debug!(%error, "consensus has ended with a failure");
        }
    }

    /// The reason why consensus has stopped. `None` if consensus still runs.
    pub(crate) fn fatal(&self) -> Option<String> {
        self.raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string)
    }

    /// The failed read that has stopped consensus.
    pub(crate) fn failed_read(&self) -> Option<String> {
        self.machine.reader.failed_reads.first().map(|error| error.to_string())
    }

    /// Waits until consensus has stopped, and returns the reason.
    pub(crate) async fn stopped(&self) -> String {
        // openraft's full metrics change several times for each write. The leadership changes rarely, and its watch ends with consensus.
        let mut watch = self.watch();
        while watch.changed().await {}
        self.fatal().unwrap_or_else(|| Fatal::<Types>::Stopped.to_string())
    }

    // ----- the cluster -----

    /// Writes the first membership. Only allowed if the log is empty.
    pub(crate) async fn initialize(&self, members: BTreeMap<RaftId, String>) -> Result<(), String> {
        let members: BTreeMap<_, _> =
            members.into_iter().map(|(id, address)| (id, MemberNode::at(address))).collect_map();
        self.raft.initialize(members).await.map_err(|e| e.to_string())
    }

    pub(crate) fn leadership(&self) -> Leadership {
        leadership_of(&self.raft.server_metrics().borrow_watched())
    }

    /// This node's vote, even if it is not durable yet.
    pub(super) fn latest_vote(&self) -> Option<Vote> {
        self.machine.reader.log.state().vote
    }

    /// Whether this node follows the leader that was elected with `vote`.
    pub(crate) fn follows(&self, vote: Vote) -> bool {
        let Leadership { leader, term, .. } = self.leadership();
        leader == Some(vote.node) && term == vote.term
    }

    /// Returns this node's vote if it rules out the leader with `vote`: it has a later term, or names another leader of the same term.
    pub(crate) fn overruling_vote(&self, vote: Vote) -> Option<Vote> {
        let own = from_raft_vote(&self.raft.server_metrics().borrow_watched().vote);
        let is_other_leader = own.term == vote.term && own.committed && own.node != vote.node;
        (own.term > vote.term || is_other_leader).then_some(own)
    }

    /// Returns a watch that reports changes of the leadership.
    pub(crate) fn watch(&self) -> LeadershipWatch {
        self.watch.clone()
    }

    /// The last entry that this node knows to be committed.
    pub(crate) fn committed(&self) -> Option<EntryId> {
        self.raft.metrics().borrow_watched().local_committed.map(from_log_id)
    }

    // ----- the leader -----

    /// Proposes an entry as the leader of `term`. Fails if this node no longer leads in `term`. Entries enter the log in the order of the
    /// calls.
    pub(crate) async fn propose(&self, term: u64, entry: Entry) -> Result<ProposalHandle, ProposeFailure> {
        self.renew_lease().await;
        let (responder, outcome) = ProgressResponder::complete_only();
        let write =
            self.raft.write(Draft(entry)).with_leader(CommittedLeaderId::new(term)).responder(responder);
        match write.await {
            Ok(()) => Ok(ProposalHandle(outcome)),
            Err(_) => Err(ProposeFailure::Stopped),
        }
    }

    // ----- snapshots -----

    /// Writes a snapshot of the current state.
    ///
    /// # Errors
    /// Fails if the state could not be captured or written. The node continues to work after such an error.
    pub(crate) async fn write_snapshot(&self) -> io::Result<SnapshotHandle> {
        self.machine.write_snapshot().await
    }

    /// Tells consensus about a snapshot that this node has written or fetched. Returns the snapshot's last entry, or `None` if consensus
    /// has stopped.
    pub(crate) async fn register_snapshot(&self, file: SnapshotHandle) -> Option<EntryId> {
        let last = file.meta().last_entry();
        let mut metrics = self.raft.metrics();
        *self.machine.written() = Some(file);
        while self.snapshot() < Some(last) {
            // openraft ignores a trigger while it registers an earlier snapshot. So this loop repeats the trigger until openraft has taken
            // the new snapshot file. Each trigger changes the metrics, so a mere change must not cause the next one.
            if self.machine.written().is_some() {
                self.raft.trigger().snapshot().await.ok()?;
            }
            let registered = async {
                while self.snapshot() < Some(last) {
                    if self.fatal().is_some() || metrics.changed().await.is_err() {
                        return None;
                    }
                }
                Some(last)
            };
            if let Ok(outcome) = runtime::timeout(TRIGGER_PAUSE, registered).await {
                return outcome;
            }
        }
        Some(last)
    }

    pub(crate) async fn purge(&self, raft_index: u64) -> Result<(), ProposeFailure> {
        self.raft.trigger().purge_log(raft_index).await.map_err(|_| ProposeFailure::Stopped)
    }

    /// The last entry that the newest registered snapshot covers.
    pub(crate) fn snapshot(&self) -> Option<EntryId> {
        self.raft.metrics().borrow_watched().snapshot.map(from_log_id)
    }

    /// Checks the newest snapshot file, and replaces a damaged file with a new snapshot. Call this function when the snapshot could not be
    /// read.
    pub(crate) async fn replace_damaged_snapshot(&self) {
        self.machine.replace_damaged_snapshot().await;
    }

    /// Installs a snapshot that a leader has sent. `vote` is the vote of that leader. Returns this node's own vote.
    pub(crate) async fn install(&self, vote: Vote, file: SnapshotHandle) -> Result<Vote, String> {
        self.raft
            .install_full_snapshot(to_raft_vote(vote), to_raft_snapshot(file))
            .await
            .map(|response| from_raft_vote(&response.vote))
            .map_err(|_| STOPPED.to_owned())
    }

    // ----- messages from peers -----

    /// Refuses a message if its term is too high to come from an honest node. Call this function for every message from a peer, before
    /// openraft gets the message.
    pub(crate) fn check_terms(
        &self,
        vote: Vote,
        entries: impl IntoIterator<Item = EntryId>,
    ) -> TransportResult<()> {
        terms::check(self.leadership().term, vote, entries).map_err(|reason| {
            crate::throttled!(warn, node = vote.node.node, reason, "refused a message");
            TransportError::refusal(reason)
        })
    }

    pub(crate) fn append(&self, requests: BoxStream<'static, AppendRequest>) -> Replies<AppendReply> {
        self.raft
            .stream_append(requests.map(to_raft_append))
            .map(|reply| match reply {
                Ok(Ok(accepted)) => {
                    trace::mark(Point::AcknowledgementSent, accepted.map_or(0, |last| last.index));
                    Ok(AppendReply::Accepted(accepted.map(from_log_id)))
                }
                Ok(Err(AppendError::Conflict { log_id: id, .. })) if planted::is(Bug::AcceptConflict) => {
                    Ok(AppendReply::Accepted(Some(from_log_id(id))))
                }
                Ok(Err(AppendError::Conflict { log_id: id, .. })) => {
                    crate::sometimes!("a follower lacks the previous entry of an append");
                    Ok(AppendReply::Conflict(from_log_id(id)))
                }
                Ok(Err(AppendError::HigherVote(vote))) => {
                    crate::sometimes!("a leader that was deposed is told of a higher vote");
                    Ok(AppendReply::HigherVote(from_raft_vote(&vote)))
                }
                Err(fatal) => Err(stopped(fatal)),
            })
            .boxed()
    }

    pub(crate) async fn transfer(&self, request: TransferRequest) -> TransportResult<()> {
        if self.follows(request.from_leader) {
            self.make_way_for(request.to, request.from_leader.term);
        }
        let request = TransferLeaderRequest::<Types>::new(
            to_raft_vote(request.from_leader),
            request.to,
            request.last.map(to_log_id),
        );
        match on_clock(self.patience.clone(), self.raft.handle_transfer_leader(request)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(TransportError::refusal(error.to_string())),
            Err(fatal) => Err(stopped(fatal)),
        }
    }
}

pub(super) fn stopped(error: impl std::fmt::Display) -> TransportError {
    // The node itself logs the reason when it stops.
    tracing::debug!(%error, "refuses a call");
    TransportError::refusal(STOPPED)
}

fn to_raft_append(mut request: AppendRequest) -> AppendEntriesRequest<Types> {
    if let Some(entry) = request.entries.last() {
        trace::mark(Point::AppendReceived, entry.header.raft_index);
    }
    if planted::is(Bug::ApplyBeforeCommit) {
        request.committed = request.entries.last().map(Entry::id).or(request.committed);
    }
    AppendEntriesRequest {
        vote: to_raft_vote(request.vote),
        prev_log_id: request.previous.map(to_log_id),
        entries: request.entries.into_iter().map(LogEntry::new).collect(),
        leader_commit: request.committed.map(to_log_id),
    }
}
