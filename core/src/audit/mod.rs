//! The audit: replicas compare their replies and events while they serve.
//!
//! Twice in each election timeout, a node sends each other node one message. It asks for the digests of the records that have been
//! applied since the last message, for all groups together ([`crate::replica::digests`]). A node without new records sends nothing. If a
//! digest differs, the node finds the first record that differs, and asks all voters about it ([`inquiry`]).
//!
//! # Invariants
//!
//! 1. Only a replica stops itself. No message makes it stop.
//! 2. It stops only if a majority of the voters agrees on another digest, and all of them run the same program as this node. So an upgrade
//!    that changes a reply causes only warnings.
//! 3. The audit never takes the majority from a group. A replica first marks itself as *accused*, and then asks the voters again.
//!    Accused and stopped replicas do not count towards a stop. So a majority keeps running after each stop.
//!    A stop of the first group or of the directory ends the node. That node accuses all its replicas, and checks each group's majority.
//! 4. A replica may get its state from another one, through a snapshot. Then the two are not independent witnesses. So once a difference
//!    is known, a later majority must consist of replicas that cannot be copies ([`dispute`]). A restart does not change that.
//! 5. A replica that has stopped stays stopped after a restart, because its snapshot may contain the damage.

mod dispute;
mod inquiry;
mod verdict;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;

use crate::client::history::ask_node;
use crate::error::{StartError, Stopped};
use crate::format::directory::{GROUPS_MAX, is_on_disk};
use crate::format::identity::{ClusterName, GroupId, RaftId};
use crate::monitoring::metrics;
use crate::peers::Peers;
use crate::peers::metadata::NodeMetadata;
use crate::ports::log_store::LogStore;
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::transport::{
    Comparison, Divergence, HistoryReply, HistoryRequest, Probe, Proof, Question, Testimony,
};
use crate::raft::Consensus;
use crate::raft::snapshots::SnapshotManagerHandle;
use crate::read::subscription_server::Source;
use crate::replica::Replica;
use crate::replica::digests::Digests;
use crate::replica::stop::Stop;
use dispute::FirstDifference;

/// A replica keeps the replies and events of its records for this many election timeouts, to show how they differ.
const EVIDENCE_ELECTIONS: u32 = 8;

/// After this many rounds without progress, a replica no longer waits for another one. It skips the records that it has applied so far.
const ROUNDS_MAX: u32 = 12;

/// Maximum number of comparisons in one message.
pub(crate) const COMPARISONS_MAX: usize = 4 * (GROUPS_MAX as usize + 2);

/// What a node does about replicas that differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Audit {
    /// The node computes no digests, and compares nothing.
    Off,
    /// The node only warns.
    Warn,
    /// A replica that a majority outvotes stops serving. This is the default.
    #[default]
    Stop,
}

/// Returns all replicas of a node, that of its first group first. Empty after the node has ended.
pub(crate) type Replicas = Arc<dyn Fn() -> Vec<Arc<Audited>> + Send + Sync>;

/// One replica, and what the audit knows about it.
pub(crate) struct Audited {
    pub(crate) group: GroupId,
    id: RaftId,
    /// Identifies the node's program.
    pub(crate) build: u64,
    consensus: Consensus,
    replica: Arc<Replica>,
    log: Arc<dyn LogStore>,
    snapshots: SnapshotManagerHandle,
    stop: Arc<Stop>,
    is_accused: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    cursors: BTreeMap<RaftId, Cursor>,
    /// The replica's last record and last mark, at a time when nothing was left to compare.
    done_at: (u64, u64),
    findings: Vec<Finding>,
    /// `None` while the replica knows of no difference.
    first_difference: Option<FirstDifference>,
}

#[derive(Clone)]
struct Finding {
    /// The comparison that has shown the difference.
    comparison: Comparison,
    divergence: Divergence,
    /// Whether another poll may change the verdict.
    is_open: bool,
}

/// How far this replica has compared itself with another one.
#[derive(Clone, Copy, Default)]
struct Cursor {
    index: u64,
    mark: u64,
    /// The other replica's [`Testimony::received_at`] when the two last agreed. At most the last record of that comparison, because a
    /// replica notes a snapshot before it installs it.
    harmless_until: u64,
    rounds: u32,
    /// The time of the last inquiry that has come to an end.
    inquired: Option<Instant>,
}

impl Cursor {
    fn pass(&mut self, probe: Probe) {
        match probe {
            Probe::Outcomes { last, .. } => self.index = self.index.max(last),
            Probe::State(mark) => self.mark = self.mark.max(mark),
            Probe::Entry(_) => {}
        }
        self.rounds = 0;
    }
}

impl Audited {
    pub(crate) fn new(
        group: GroupId,
        id: RaftId,
        build: u64,
        consensus: Consensus,
        source: &Source,
        stop: Arc<Stop>,
    ) -> Self {
        let (replica, log, snapshots) =
            (source.replica.clone(), source.log.clone(), source.snapshots.clone());
        let (is_accused, state) = Default::default();
        Audited { group, id, build, consensus, replica, log, snapshots, stop, is_accused, state }
    }

    pub(crate) fn divergences(&self) -> Vec<Divergence> {
        lock(&self.state).findings.iter().map(|finding| finding.divergence.clone()).collect()
    }

    fn with_cursor<T>(&self, other: RaftId, change: impl FnOnce(&mut Cursor) -> T) -> T {
        change(lock(&self.state).cursors.entry(other).or_default())
    }
}

/// A replica's answer to another one. `audited` is `None` if this node does not hold the group.
pub(crate) fn testify(audited: Option<&Audited>, comparison: &Comparison) -> Testimony {
    let Some(audited) = audited.filter(|audited| audited.id == comparison.to) else {
        return Testimony { proof: Proof::Later, counts_for_stop: false, received_at: 0 };
    };
    Testimony {
        proof: audited.replica.digests().map_or(Proof::Never, |digests| digests.prove(comparison.probe)),
        counts_for_stop: !audited.is_accused.load(Ordering::SeqCst) && audited.stop.get().is_none(),
        received_at: audited.replica.digests().map_or(0, Digests::received_at),
    }
}

/// Refuses to start a replica that the audit has stopped in an earlier run.
pub(crate) fn check_not_diverged(
    metadata: &NodeMetadata,
    group: GroupId,
    id: RaftId,
    audit: Audit,
) -> Result<(), StartError> {
    match metadata.get().diverged.get(&group) {
        Some(&(incarnation, index)) if incarnation == id.incarnation && audit == Audit::Stop => {
            Err(StartError::Stopped(Stopped::Diverged { index }))
        }
        _ => Ok(()),
    }
}

fn alarm_subject(other: RaftId) -> String {
    format!("audit of {other}")
}

/// The task of one node.
pub(crate) struct Auditor {
    /// The replica of the first group, and its peers. They are the nodes of the cluster.
    first: Arc<Audited>,
    peers: Arc<Peers>,
    replicas: Replicas,
    metadata: Arc<NodeMetadata>,
    mode: Audit,
    election: Duration,
    /// For each other node, whether its last answer was a testimony.
    answers: Mutex<BTreeMap<RaftId, bool>>,
}

/// The comparisons for one other node, each with this node's replica.
type Batch = Vec<(Arc<Audited>, Comparison)>;

impl Auditor {
    pub(crate) fn new(
        first: Arc<Audited>,
        peers: Arc<Peers>,
        replicas: Replicas,
        metadata: Arc<NodeMetadata>,
        mode: Audit,
        election: Duration,
    ) -> Self {
        let labels = &first.replica.telemetry().labels;
        // An alert works only if its metric was exported as 0 before.
        labels.counter(metrics::AUDIT_MISMATCHES).increment(0);
        labels.counter(metrics::AUDITED_RECORDS).increment(0);
        labels.gauge(metrics::DIVERGED).set(0);
        Auditor { first, peers, replicas, metadata, mode, election, answers: Mutex::default() }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        for round in
            (0..usize::MAX).take_while(|_| self.mode != Audit::Off && self.first.stop.get().is_none())
        {
            runtime::sleep(self.election / 2).await;
            let mut open = Vec::new();
            let mut batches: BTreeMap<RaftId, Batch> = BTreeMap::new();
            for audited in (self.replicas)().into_iter().filter(|audited| audited.stop.get().is_none()) {
                self.review_disputes(&audited).await;
                if lock(&audited.state).findings.iter().any(|finding| finding.is_open) {
                    open.push(audited.clone());
                }
                for comparison in self.due_comparisons(&audited) {
                    match self.disk_of(comparison.to) {
                        Some(disk) => batches.entry(disk).or_default().push((audited.clone(), comparison)),
                        None => audited.with_cursor(comparison.to, |cursor| cursor.pass(comparison.probe)),
                    }
                }
            }
            let messages = batches.iter().flat_map(|(disk, batch)| {
                batch.chunks(COMPARISONS_MAX).map(|part| self.compare(*disk, part))
            });
            let mismatches = join_all(messages.collect::<Vec<_>>()).await;
            for (audited, comparison) in mismatches.into_iter().flatten() {
                self.inquire(&audited, comparison).await;
            }
            // A poll may wait for a dead node. So the groups take turns.
            if let Some(audited) =
                open.get(round % open.len().max(1)).filter(|audited| audited.stop.get().is_none())
            {
                self.reopen(audited).await;
            }
        }
    }

    /// The member of group 0 on which a replica lives.
    fn disk_of(&self, replica: RaftId) -> Option<RaftId> {
        self.first.consensus.membership().members.into_keys().find(|disk| is_on_disk(replica, *disk))
    }

    /// What a replica has not compared yet.
    fn due_comparisons(&self, audited: &Audited) -> Vec<Comparison> {
        let Some(digests) = audited.replica.digests() else { return Vec::new() };
        let (progress @ (last, last_mark), mut due) =
            (digests.progress(self.election * EVIDENCE_ELECTIONS), Vec::new());
        let mut state = lock(&audited.state);
        if state.done_at == progress {
            return due;
        }
        let members = audited.consensus.membership().members;
        state.cursors.retain(|id, _| members.contains_key(id));
        for to in members.into_keys().filter(|id| *id != audited.id) {
            let cursor = state.cursors.entry(to).or_default();
            if cursor.rounds >= ROUNDS_MAX {
                *cursor = Cursor { index: last, mark: last_mark, rounds: 0, ..*cursor };
            }
            // This replica may have begun later than the cursor, or have forgotten the oldest records by now.
            let outcomes = match digests.prove(Probe::Outcomes { after: cursor.index, last }) {
                Proof::Digest(known, _) => Some(known),
                _ => None,
            };
            let (before, probes) = (
                due.len(),
                outcomes.into_iter().chain(digests.marks_after(cursor.mark).into_iter().map(Probe::State)),
            );
            due.extend(probes.map(|probe| Comparison { group: audited.group, to, probe }));
            cursor.rounds += u32::from(due.len() > before);
        }
        if due.is_empty() {
            state.done_at = progress;
        }
        due
    }

    /// Sends a batch, and moves the cursors over everything that is equal. Returns the first comparison of each replica that differs.
    async fn compare(&self, disk: RaftId, batch: &[(Arc<Audited>, Comparison)]) -> Batch {
        let asked = self.ask(disk, batch.iter().map(|(_, comparison)| *comparison).collect()).await;
        let (mut mismatches, mut agreed_records) = (Batch::new(), 0);
        // The replica whose further marks must wait for the next round, because the cursor must not pass an earlier one.
        let mut halted = None;
        for ((audited, comparison), testimony) in
            batch.iter().zip(asked.map(|(_, all)| all).unwrap_or_default())
        {
            let pair = Some((comparison.group, comparison.to));
            let Some(digests) = audited.replica.digests().filter(|_| pair != halted) else { continue };
            let (passed, agreed) = match testimony.proof {
                Proof::Later => {
                    halted = pair.filter(|_| matches!(comparison.probe, Probe::State(_)));
                    continue;
                }
                Proof::Digest(probe, digest) => match (digests.digest(probe), probe) {
                    (Some(own), _) if own != digest => {
                        // A busy replica might forget a state before the inquiry has ended.
                        if matches!(probe, Probe::State(_)) {
                            digests.pin(probe);
                        }
                        mismatches.push((audited.clone(), Comparison { probe, ..*comparison }));
                        halted = pair;
                        continue;
                    }
                    (Some(_), Probe::Outcomes { after, last }) => {
                        crate::sometimes!("two replicas agree in an audit");
                        agreed_records += last - after;
                        (probe, last)
                    }
                    (Some(_), _) => (probe, 0),
                    (None, _) => continue,
                },
                Proof::Never | Proof::Entry(_) => (comparison.probe, 0),
            };
            audited.with_cursor(comparison.to, |cursor| {
                cursor.pass(passed);
                cursor.harmless_until = cursor.harmless_until.max(agreed.min(testimony.received_at));
            });
        }
        self.first.replica.telemetry().labels.counter(metrics::AUDITED_RECORDS).increment(agreed_records);
        mismatches
    }

    /// Returns the build of another node, and its testimonies.
    async fn ask(&self, disk: RaftId, comparisons: Vec<Comparison>) -> Option<(u64, Vec<Testimony>)> {
        let (peers, membership) = (&self.peers, self.first.consensus.membership());
        // An older build would count the unknown call as that of a broken client, and warn.
        if lock(&self.answers).get(&disk) != Some(&true) {
            peers.status(disk, &membership, self.election).await?.history?;
        }
        let question = Question::Compare { route: peers.route(disk), comparisons };
        let request = HistoryRequest { cluster: ClusterName::default(), group: self.first.group, question };
        let endpoint = peers.endpoint_of(disk, &membership);
        let answer = match runtime::timeout(self.election, ask_node(&*endpoint, request, &|_| {})).await {
            Ok(Ok(HistoryReply::Compared { build, testimonies })) => Some((build, testimonies)),
            _ => None,
        };
        let mut answers = lock(&self.answers);
        answers.retain(|other, _| membership.members.contains_key(other));
        answers.insert(disk, answer.is_some());
        answer
    }
}
