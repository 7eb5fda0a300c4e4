//! The audit: replicas compare their replies and events while they serve.
//!
//! Twice in each election timeout, a node sends each other node one message. It asks for the digests of the records that have been
//! applied since the last message, for all groups together ([`crate::replica::digests`]). A node without new records sends nothing. If a
//! digest differs, the node finds the first record that differs, and asks all voters about it ([`inquiry`]).
//!
//! A replica that a serving majority outvotes replays the disputed records from its snapshot, and so does a node of the majority:
//!
//! | the replays | meaning | action |
//! |---|---|---|
//! | differ among themselves, or from what they should repeat | the program is not deterministic | all go on, and warn |
//! | agree with the majority | this replica's memory was damaged | it is [suspended](crate::replica::stop), and may repair itself |
//! | are impossible on disk, and the stored outputs differ only in their order | a `HashMap` or the like | all go on, and warn |
//! | agree with this replica, or are impossible | another build, or a wrong snapshot, here or there | it is suspended if the majority has its build, and needs no *copy* |
//!
//! A snapshot copies damage. So a replica that has received one is a *copy*, until it agrees with this replica at a time when no serving
//! replica of this build has differed for an hour.
//!
//! # Invariants
//!
//! 1. Only a replica suspends itself. No message makes it do so.
//! 2. A suspension takes no vote and no data from a group. It lasts through restarts, until a repair or an operator ends it.

mod trial;
mod inquiry;
mod verdict;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::client::history::ask_node;
use crate::collections::SmallMap;
use crate::format::directory::{GROUPS_MAX, is_on_disk};
use crate::format::identity::{ClusterName, GroupId, NodeId, RaftId};
use crate::history::History;
use crate::monitoring::metrics;
use crate::monitoring::troubles::Trouble;
use crate::peers::Peers;
use crate::peers::metadata::NodeMetadata;
use crate::ports::log_store::LogStore;
use crate::ports::medium::Receipt;
use crate::ports::runtime::{self, Instant, join_all, lock};
use crate::ports::transport::{
    Comparison, Divergence, HistoryReply, HistoryRequest, Probe, Proof, Question, Testimony,
};
use crate::raft::Consensus;
use crate::raft::snapshots::SnapshotManagerHandle;
use crate::read::subscription_server::Source;
use crate::replica::Replica;
use crate::replica::digests::Digests;
use crate::replica::stop::Stop;
use inquiry::WARNING_TIME;
use verdict::Verdict;

/// A replica keeps the replies and events of its records for this many election timeouts, to show how they differ.
const EVIDENCE_ELECTIONS: u32 = 8;

/// After this many rounds without progress, a replica no longer waits for another one. It skips the records that it has applied so far.
const ROUNDS_MAX: u32 = 12;

/// Maximum number of comparisons in one message.
pub(crate) const COMPARISONS_MAX: usize = 4 * (GROUPS_MAX as usize + 2);

/// What a node does about replicas that differ.
///
/// A `HashMap` or `HashSet` in a reply causes false warnings. It can stop a healthy replica only if the audit cannot examine the
/// disputed records: they have been purged, replays are off or too slow, or the state is on disk and the other nodes run an older
/// release. Conversely, damage to a state on disk that only swaps bytes within a reply causes a warning, and the replica stops at a
/// later difference.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Audit {
    /// The node computes no digests, and compares nothing.
    Off,
    /// The node only warns.
    Warn,
    /// A replica that a majority outvotes stops serving, unless replays show that the program is not deterministic. This is the default.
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
    history: Arc<History>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    cursors: SmallMap<RaftId, Cursor>,
    /// The replica's last record and last mark, at a time when nothing was left to compare.
    done_at: (u64, u64),
    findings: Vec<Finding>,
    /// Whether an operator has overruled the audit. It then only warns.
    is_pardoned: bool,
    /// The last time at which the node has begun to repair this replica by itself.
    repaired: Option<Instant>,
}

#[derive(Clone)]
struct Finding {
    /// The comparison that has shown the difference.
    comparison: Comparison,
    divergence: Divergence,
    /// Whether another poll may change the verdict.
    is_open: bool,
    /// The verdict on this replica, if it was outvoted.
    verdict: Option<Verdict>,
}

/// How far this replica has compared itself with another one.
#[derive(Clone, Copy, Default)]
struct Cursor {
    index: u64,
    mark: u64,
    /// The other replica's [`Testimony::received_at`] when the two last agreed. At most the last record of that comparison, because a
    /// replica notes a snapshot before it installs it.
    harmless_until: u64,
    /// The log index at which the two last agreed.
    agreed: u64,
    /// The last time at which the other replica has differed, while it served with this build.
    differed: Option<Instant>,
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
        let (history, state) = (source.history.clone(), Mutex::default());
        Audited { group, id, build, consensus, replica, log, snapshots, stop, history, state }
    }

    pub(crate) fn divergences(&self) -> Vec<Divergence> {
        lock(&self.state).findings.iter().map(|finding| finding.divergence.clone()).collect()
    }

    /// The nodes that a majority has outvoted.
    pub(crate) fn outvoted(&self) -> Vec<NodeId> {
        self.divergences().into_iter().flat_map(|found| found.outvoted).collect()
    }

    /// Whether a majority has outvoted this replica, and no operator has overruled that.
    pub(crate) fn is_outvoted(&self) -> bool {
        self.outvoted().contains(&self.id.node) && !lock(&self.state).is_pardoned
    }

    /// Whether the audit has stopped this replica, and replays have shown that only its memory is to blame.
    pub(crate) fn has_damaged_memory(&self) -> bool {
        let is_damaged =
            |found: &Finding| found.divergence.has_stopped && found.verdict == Some(Verdict::DamagedMemory);
        lock(&self.state).findings.iter().any(is_damaged)
    }

    /// Whether the node may repair this replica by itself. One that diverges twice in an hour needs an operator.
    pub(crate) fn may_repair(&self) -> bool {
        !is_recent(lock(&self.state).repaired)
    }

    pub(crate) fn note_repair(&self) {
        lock(&self.state).repaired = Some(Instant::now());
    }

    /// Suspends the replica, and tells the operator.
    pub(crate) fn suspend(&self, index: u64, text: String) {
        self.stop.suspend(Some(index));
        self.replica.telemetry().labels.gauge(metrics::DIVERGED).set(1);
        self.replica.telemetry().raise(Trouble::Diverged, "audit", text, Duration::MAX);
        // A leader that sleeps must hand over, too.
        self.consensus.wake();
    }

    /// Lets the replica serve again, and forgets its differences. `is_pardoned` says that it keeps its state.
    pub(crate) fn resume(&self, is_pardoned: bool) {
        self.forget(|_| true);
        let mut state = lock(&self.state);
        (state.cursors, state.is_pardoned) = (SmallMap::new(), is_pardoned);
        drop(state);
        ["audit", "receipt"].iter().for_each(|subject| self.replica.telemetry().end_alarm(subject));
        self.stop.suspend(None);
        self.replica.check_next_wake();
    }

    fn forget(&self, is_over: impl Fn(&Finding) -> bool) {
        for finding in lock(&self.state).findings.extract_if(.., |finding| is_over(finding)) {
            self.replica.telemetry().end_alarm(&alarm_subject(finding.comparison.to));
        }
    }

    /// Forgets differences with replicas that have left the group. Warns if the log has given other replies than in the last run.
    fn review(&self) {
        self.forget(|finding| !self.consensus.membership().members.contains_key(&finding.comparison.to));
        let telemetry = self.replica.telemetry();
        if let Some(Receipt { after, last, .. }) = self.replica.digests().and_then(Digests::doubted)
            && !telemetry.prolong_alarm("receipt", WARNING_TIME)
        {
            telemetry.labels.counter(metrics::AUDIT_MISMATCHES).increment(1);
            let text = format!(
                "the records {} to {last} give other replies or events than before this start. If this build has changed what a command \
                 does, go back to the old build at once, and make the change under a new `VERSION`. If the old build then warns, too, a snapshot \
                 has kept the wrong state: restore a backup",
                after + 1
            );
            telemetry.raise_alarm("receipt", text, WARNING_TIME);
        }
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
        counts_for_stop: audited.stop.refusal().is_none(),
        received_at: audited.replica.digests().map_or(0, Digests::received_at),
    }
}

/// The log index for which the audit has suspended a replica in an earlier run.
pub(crate) fn stored_suspension(
    metadata: &NodeMetadata,
    group: GroupId,
    id: RaftId,
    audit: Audit,
) -> Option<u64> {
    let (incarnation, index) = *metadata.get().diverged.get(&group)?;
    (incarnation == id.incarnation && audit == Audit::Stop).then_some(index)
}

fn is_recent(time: Option<Instant>) -> bool {
    time.is_some_and(|time| time.until(Instant::now()) < WARNING_TIME)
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
        Auditor { first, peers, replicas, metadata, mode, election }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let diverged = self.first.replica.telemetry().labels.gauge(metrics::DIVERGED);
        for round in
            (0..usize::MAX).take_while(|_| self.mode != Audit::Off && self.first.stop.get().is_none())
        {
            runtime::sleep(self.election / 2).await;
            let (mut open, mut differing) = (Vec::new(), Vec::new());
            let mut batches: SmallMap<RaftId, Batch> = SmallMap::new();
            let replicas = (self.replicas)();
            let has_diverged = replicas.iter().any(|audited| audited.stop.divergence().is_some());
            diverged.set(u8::from(has_diverged));
            for audited in replicas.into_iter().filter(|audited| audited.stop.refusal().is_none()) {
                audited.review();
                if lock(&audited.state).findings.iter().any(|finding| finding.is_open) {
                    open.push(audited.clone());
                }
                differing.extend(
                    lock(&audited.state).findings.iter().map(|finding| (audited.clone(), finding.comparison)),
                );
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
                open.get(round % open.len().max(1)).filter(|audited| audited.stop.refusal().is_none())
            {
                self.reopen(audited).await;
            }
            if let Some((audited, found)) = differing.get(round % differing.len().max(1)) {
                self.forget_if_repaired(audited, *found).await;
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
        let (build, testimonies) = asked.unwrap_or_default();
        for ((audited, comparison), testimony) in batch.iter().zip(testimonies) {
            let pair = Some((comparison.group, comparison.to));
            let Some(digests) = audited.replica.digests().filter(|_| pair != halted) else { continue };
            let (passed, agreed) = match testimony.proof {
                Proof::Later => {
                    halted = pair.filter(|_| matches!(comparison.probe, Probe::State(_)));
                    continue;
                }
                Proof::Digest(probe, digest) => match (digests.digest(probe), probe) {
                    (Some(own), _) if own != digest => {
                        let differed =
                            (build == audited.build && testimony.counts_for_stop).then(Instant::now);
                        audited.with_cursor(comparison.to, |cursor| cursor.differed = differed);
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
            let is_calm = !lock(&audited.state).cursors.values().any(|cursor| is_recent(cursor.differed));
            audited.with_cursor(comparison.to, |cursor| {
                cursor.pass(passed);
                if is_calm {
                    cursor.agreed = cursor.agreed.max(agreed);
                    cursor.harmless_until = cursor.harmless_until.max(agreed.min(testimony.received_at));
                }
            });
        }
        self.first.replica.telemetry().labels.counter(metrics::AUDITED_RECORDS).increment(agreed_records);
        mismatches
    }

    /// Returns the build of another node, and its testimonies.
    async fn ask(&self, disk: RaftId, comparisons: Vec<Comparison>) -> Option<(u64, Vec<Testimony>)> {
        let (peers, membership) = (&self.peers, self.first.consensus.membership());
        let question = Question::Compare { route: peers.route(disk), comparisons };
        let request = HistoryRequest { cluster: ClusterName::default(), group: self.first.group, question };
        let endpoint = peers.endpoint_of(disk, &membership);
        match peers.in_time(disk, self.election, ask_node(&*endpoint, request, &|_| {})).await {
            Ok(Ok(HistoryReply::Compared { build, testimonies })) => Some((build, testimonies)),
            _ => None,
        }
    }
}
