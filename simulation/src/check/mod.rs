//! Checks the invariants during a run and at its end. Reports each broken invariant as a [`Violation`], which describes the problem and the
//! values that the checker found.
//!
//! The checker is not part of the simulated cluster, and does not influence the run. Replicas, clients, subscribers and the observer report
//! every event immediately. So the checker sees all events in the order in which they happen. The checker does not know the user's types.
//! The checker gets commands, replies and answers as bytes, and uses the functions in `Formatters` to print them.

mod invariant;
mod replicas;
mod commands;
mod reads;
mod subscribers;
mod members;
mod timers;
mod versions;
mod final_state;
pub(crate) mod logs;
mod replay;
pub(crate) mod diagnosis;
pub(crate) mod layout;
mod log_time;
mod groups;
mod history;
mod waiters;
mod feeds;
mod room;
mod shipped;
mod notes;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use lovebird_core::format::directory::Directory;
use lovebird_core::format::identity::GroupId;
use lovebird_core::service::context::Context;
use madsim::time::TimeHandle;
use serde::{Deserialize, Serialize};

use crate::lock;
use crate::service::{ApplyResult, Formatters, ProposalId};
use crate::trace::{Event, EventKind, Transition};

pub(crate) use commands::Result as ProposeResult;
pub use commands::{ProposeMode, Session, Wait};
pub(crate) use diagnosis::diagnose;
pub(crate) use feeds::{Destination, Promise};
pub(crate) use history::ReceivedOutput;
pub use invariant::{Invariant, Violation};
pub use reads::ReadRequest;
pub(crate) use replay::{final_state, replay};
pub(crate) use subscribers::SubscriberRecord;

/// A broken invariant, as a text for the user.
pub(crate) type Broken = Box<dyn std::error::Error + Send + Sync>;

use log_time::LogTime;

/// Maximum number of stored violations. Without this limit, a run with very many violations would fill the memory.
const VIOLATIONS_MAX: usize = 1000;

/// Collects the events of one run and checks them. Clones share their state.
#[derive(Clone)]
pub struct Checker {
    state: Arc<Mutex<State>>,
    group: GroupId,
}

/// Counts and violations of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// Hash of the events and their times. Messages, syncs and status changes are not part of this hash.
    pub trace: u64,
    /// Number of events in this hash.
    pub events: u64,
    /// The violations that were found.
    pub violations: Vec<Violation>,
    /// Number of faults of each kind.
    pub faults: BTreeMap<String, u64>,
    /// Number of operators' requests, for each kind and outcome.
    pub changes: BTreeMap<String, u64>,
    /// Commands that were acknowledged.
    pub acknowledged: u64,
    /// Commands that a caller sent again, and that were acknowledged again.
    pub repeated: u64,
    /// Commands whose outcome is unknown.
    pub unknown: u64,
    /// Commands that were certainly not committed.
    pub not_committed: u64,
    /// Commands whose session had expired.
    pub expired: u64,
    /// Answered reads of each kind.
    pub reads: BTreeMap<String, u64>,
    /// Reads that failed.
    pub reads_failed: u64,
    /// Records that subscribers received.
    #[serde(rename = "followed")]
    pub subscriber_records: u64,
    /// Number of times that a subscriber received the state instead of records, because these records were purged.
    #[serde(rename = "followed_states")]
    pub subscriber_states: u64,
    /// Number of times that a subscriber was told that records were purged.
    pub purged: u64,
    /// Requests that a primary executed. The resulting commands may be committed or not.
    pub executed: u64,
    /// Wakes in the log.
    pub wakes: u64,
    /// Number of records under each version of the user's service.
    pub versions: BTreeMap<u32, u64>,
    /// Terms that had a leader.
    pub terms: u64,
    /// Number of times that a replica restored a snapshot, at its start or from a leader.
    pub restores: u64,
    /// The highest log index that any replica applied.
    pub highest: u64,
    /// Number of times that a node stopped or refused to start because its disk had failed, its data was damaged, or it was removed.
    pub stops: u64,
}

impl Stats {
    /// Adds the counts and violations of another run. Sets `trace` to 0, because this hash belongs to a single run.
    pub fn add(&mut self, other: &Stats) {
        self.trace = 0;
        self.violations.extend(other.violations.iter().cloned());
        for (kind, count) in &other.faults {
            *self.faults.entry(kind.clone()).or_default() += count;
        }
        for (kind, count) in &other.changes {
            *self.changes.entry(kind.clone()).or_default() += count;
        }
        for (kind, count) in &other.reads {
            *self.reads.entry(kind.clone()).or_default() += count;
        }
        for (version, count) in &other.versions {
            *self.versions.entry(*version).or_default() += count;
        }
        self.wakes += other.wakes;
        self.events += other.events;
        self.acknowledged += other.acknowledged;
        self.repeated += other.repeated;
        self.unknown += other.unknown;
        self.not_committed += other.not_committed;
        self.expired += other.expired;
        self.reads_failed += other.reads_failed;
        self.subscriber_records += other.subscriber_records;
        self.subscriber_states += other.subscriber_states;
        self.purged += other.purged;
        self.executed += other.executed;
        self.terms += other.terms;
        self.restores += other.restores;
        self.highest = self.highest.max(other.highest);
        self.stops += other.stops;
    }
}

struct State {
    /// The group and the log index of each skip at a risk.
    risked: BTreeSet<(u32, u64)>,
    /// The groups in which a build has changed history on purpose.
    changed: BTreeSet<GroupId>,
    stats: Stats,
    /// Start of the run, measured in true time. The clocks of nodes may drift, so they cannot measure this time.
    start: Option<Duration>,
    trace: DefaultHasher,
    /// The time of the last event in `trace`.
    last_event_nanos: u64,
    /// All events, if the run keeps them.
    events: Option<Vec<Event>>,
    formatters: Formatters,
    /// The digest of a new state machine.
    initial_digest: u64,
    /// The record at each log index, as the first replica applied it.
    records: BTreeMap<u64, ApplyResult>,
    /// The first replica that applied each log index.
    first_replicas: BTreeMap<u64, u64>,
    /// The log index of each command.
    log_indexes: BTreeMap<ProposalId, u64>,
    /// Nodes whose state was different from the state of the first replica at the same log index.
    diverged: BTreeSet<u64>,
    odd_state: Option<diagnosis::OddState>,
    /// The last log index that each node has applied in each of its runs. The key has the node's id and the number of the run.
    last_applied: BTreeMap<(u64, u64), u64>,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The commands that clients sent, and the results that they got.
    commands: BTreeMap<ProposalId, commands::SentCommand>,
    /// Number of commands that clients sent, including commands that they sent again.
    commands_sent: u64,
    /// `sessions`: the number of sessions so far. `operations`: the number of operations so far.
    sessions: u64,
    operations: u64,
    /// The highest log index that any client or subscriber has seen.
    highest_observed: u64,
    answers: Vec<reads::ReadResult>,
    /// The first read whose answer differs from that of the replay.
    wrong_read: Option<reads::ReadResult>,
    /// The contexts of all queries that replicas have answered.
    query_contexts: Vec<Context>,
    versions: versions::KnownVersions,
    /// Membership changes that the cluster has reported as done.
    done: Vec<members::CompletedChange>,
    /// The last log index that each subscriber has received.
    subscribers: BTreeMap<u64, u64>,
    /// The task that waits until an invariant is broken, with the name of this invariant. If the name is `None`, the task waits for any
    /// broken invariant.
    waiter: Option<(Option<Invariant>, Waker)>,
    /// The check of log time, if it is possible in this run.
    log_time: Option<LogTime>,
    /// Data that the workload's own check stores between its calls.
    notes: Option<Box<dyn Any + Send>>,
    /// The checkers of the further groups. Their locks must not be taken while this state is locked.
    further: BTreeMap<GroupId, Checker>,
    /// In the checker of a further group: the id of this group, and the checker of group 0.
    whole_run: Option<(GroupId, Weak<Mutex<State>>)>,
    /// In the checker of the directory: its state at each index.
    directories: BTreeMap<u64, Directory>,
    /// In the checker of group 0: the clients that any group refuses for lack of room.
    refusals: room::Refusals,
}

impl State {
    fn now_nanos(&self) -> u64 {
        self.start.map_or(0, |start| (TimeHandle::current().elapsed() - start).as_nanos() as u64)
    }

    /// Calls `action` with the id of this further group and the state of the whole run.
    fn pass_on(&self, action: impl FnOnce(GroupId, &mut State)) {
        if let Some((group, whole_run)) = &self.whole_run
            && let Some(whole_run) = whole_run.upgrade()
        {
            action(*group, &mut lock(&whole_run));
        }
    }

    fn record_event(&mut self, kind: EventKind, detail: impl FnOnce(&State) -> String) {
        if self.whole_run.is_none() {
            return self.store_event(kind, detail);
        }
        self.pass_on(|group, run| run.store_event(kind, |_| format!("group {group}: {}", detail(self))));
    }

    fn store_event(&mut self, kind: EventKind, detail: impl FnOnce(&State) -> String) {
        let at_nanos = self.now_nanos();
        (at_nanos, &kind).hash(&mut self.trace);
        self.stats.events += 1;
        self.last_event_nanos = at_nanos;
        if self.events.is_some() {
            let detail = detail(self);
            self.events.get_or_insert_default().push(Event { at_nanos, kind, detail });
        }
    }

    fn require(&mut self, holds: bool, invariant: Invariant, message: impl FnOnce() -> String) {
        if !holds {
            self.report(invariant, Vec::new(), message());
        }
    }

    fn report(&mut self, invariant: Invariant, nodes: Vec<u64>, message: String) {
        if self.whole_run.is_some() {
            return self
                .pass_on(|group, run| run.report(invariant, nodes, format!("group {group}: {message}")));
        }
        if self.stats.violations.len() < VIOLATIONS_MAX {
            let at_nanos = self.now_nanos();
            let kind = EventKind::Violation { invariant: invariant.name().into(), nodes };
            self.record_event(kind, |_| message.clone());
            self.stats.violations.push(Violation { invariant, message, at_nanos });
        }
        if let Some((_, waker)) = self.waiter.take_if(|(waiter, _)| waiter.is_none_or(|it| it == invariant)) {
            waker.wake();
        }
    }

    /// Reports a violation when the simulated clock no longer exists. So the violation gets the time of the last event.
    fn report_after_run(&mut self, invariant: Invariant, message: String) {
        let at_nanos = self.last_event_nanos;
        self.stats.violations.push(Violation { invariant, message: message.clone(), at_nanos });
        if let Some(events) = &mut self.events {
            let at_nanos = events.last().map_or(at_nanos, |event| event.at_nanos);
            let kind = EventKind::Violation { invariant: invariant.name().into(), nodes: Vec::new() };
            events.push(Event { at_nanos, kind, detail: message });
        }
    }

    fn is_broken(&self, invariant: Option<Invariant>) -> bool {
        let mut violations = self.stats.violations.iter().map(|violation| violation.invariant);
        violations.any(|found| invariant.is_none_or(|invariant| found == invariant))
    }

    fn report_all(&mut self, violations: Vec<(Invariant, String)>) {
        for (invariant, message) in violations {
            self.report(invariant, Vec::new(), message);
        }
    }

    /// Records that a client or subscriber has seen the log index `index`. All operations that begin later must see the state at this log
    /// index or at a later one.
    fn observe_index(&mut self, index: u64) {
        self.highest_observed = self.highest_observed.max(index);
    }
}

impl Checker {
    /// Creates a checker. `keep` selects whether the checker stores all events.
    pub(crate) fn new(formatters: Formatters, initial_digest: u64, keep: Retention) -> Self {
        let state = State {
            risked: BTreeSet::new(),
            changed: BTreeSet::new(),
            stats: Stats::default(),
            start: None,
            trace: DefaultHasher::new(),
            last_event_nanos: 0,
            events: (keep == Retention::Events).then(Vec::new),
            formatters,
            initial_digest,
            records: BTreeMap::new(),
            first_replicas: BTreeMap::new(),
            log_indexes: BTreeMap::new(),
            diverged: BTreeSet::new(),
            odd_state: None,
            last_applied: BTreeMap::new(),
            leaders: BTreeMap::new(),
            commands: BTreeMap::new(),
            commands_sent: 0,
            sessions: 0,
            operations: 0,
            highest_observed: 0,
            answers: Vec::new(),
            wrong_read: None,
            query_contexts: Vec::new(),
            versions: versions::KnownVersions::default(),
            done: Vec::new(),
            subscribers: BTreeMap::new(),
            waiter: None,
            log_time: None,
            notes: None,
            further: BTreeMap::new(),
            whole_run: None,
            directories: BTreeMap::new(),
            refusals: room::Refusals::default(),
        };
        Checker { state: Arc::new(Mutex::new(state)), group: 0 }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Starts the clock of the run.
    pub fn start(&self) {
        self.state().start = Some(TimeHandle::current().elapsed());
    }

    /// Reports a violation that the caller has found.
    pub fn violation(&self, invariant: Invariant, message: String) {
        self.state().report(invariant, Vec::new(), message);
    }

    /// Calls the workload's own check. This check gets the data that it stored in its last call. It also gets the time when the command
    /// `name` was sent, and the current time. Both times are measured from the start of the run. A wake has no name.
    pub(crate) fn with_notes<N: Default + Send + 'static, T>(
        &self,
        name: Option<ProposalId>,
        check: impl FnOnce(&mut N, Duration, Duration) -> T,
    ) -> T {
        let (mut notes, sent, now) = {
            let mut state = self.state();
            let now = state.now_nanos();
            let sent = name.and_then(|name| state.commands.get(&name)).map_or(now, |sent| sent.at_nanos);
            let notes = state.notes.take().and_then(|notes| notes.downcast::<N>().ok());
            (notes.unwrap_or_default(), Duration::from_nanos(sent), Duration::from_nanos(now))
        };
        // This call runs the user's code, so the checker's lock is not held during the call.
        let answer = check(&mut notes, sent, now);
        self.state().notes = Some(notes);
        answer
    }

    /// Reports that the workload's own invariant does not hold at a log index.
    pub(crate) fn workload_violation(&self, node: u64, index: u64, message: &str) {
        let message = format!("at log index {index} on node {node}: {message}");
        self.state().report(Invariant::Workload, vec![node], message);
    }

    /// Waits until this invariant is broken. With `None`, waits until any invariant is broken. Until then, nothing wakes the waiting task.
    /// Each wake-up uses a random number of the simulation, so additional wake-ups would change the run.
    pub(crate) async fn wait_for_violation(&self, invariant: Option<Invariant>) {
        let violations = std::future::poll_fn(|task| {
            let mut state = self.state();
            if state.is_broken(invariant) {
                return Poll::Ready(());
            }
            state.waiter = Some((invariant, task.waker().clone()));
            Poll::Pending
        });
        violations.await;
    }

    /// Records a fault that affects these nodes.
    pub fn on_fault(&self, kind: &'static str, nodes: Vec<u64>, detail: impl FnOnce() -> String) {
        let mut state = self.state();
        state.record_event(EventKind::Fault { kind: kind.into(), nodes }, |_| detail());
        *state.stats.faults.entry(kind.to_owned()).or_default() += 1;
    }

    /// Records that a node starts, is ready to answer requests, or ends.
    pub fn on_lifecycle(&self, node: u64, run: u64, transition: Transition, detail: impl FnOnce() -> String) {
        let mut state = self.state();
        state.record_event(EventKind::Lifecycle { node, run, transition }, |_| detail());
        if matches!(transition, Transition::Stopped | Transition::Refused) {
            state.stats.stops += 1;
        }
        let now = state.now_nanos();
        drop(state);
        for checker in self.further().iter().chain([self]) {
            if let (Transition::Start, Some(log_time)) = (transition, &mut checker.state().log_time) {
                log_time.on_start(node, now);
            }
        }
    }

    /// Whether the checker stores all events.
    pub fn keeps_events(&self) -> bool {
        self.state().events.is_some()
    }

    /// Stores an event, if the checker stores all events. This event is not part of the hash.
    pub fn trace_event(&self, kind: impl FnOnce() -> EventKind) {
        let mut state = self.state();
        if state.events.is_some() {
            let (at_nanos, kind) = (state.now_nanos(), kind());
            state.events.get_or_insert_default().push(Event { at_nanos, kind, detail: String::new() });
        }
    }

    /// Records that the run panicked.
    pub(crate) fn on_panic(&self, text: String) {
        self.state().report_after_run(Invariant::NoPanic, format!("the run panicked: {text}"));
    }

    /// The time since the start of the run.
    pub fn now_nanos(&self) -> u64 {
        self.state().now_nanos()
    }

    /// The highest log index that any client or subscriber has seen.
    pub fn highest_observed(&self) -> u64 {
        self.state().highest_observed
    }

    /// The counts and violations so far, of all groups together.
    pub fn stats(&self) -> Stats {
        let mut stats = self.state().stats.clone();
        self.further().iter().for_each(|checker| stats.add(&checker.state().stats));
        Stats { trace: self.state().trace.finish(), ..stats }
    }

    /// Returns all events, if they were stored, and removes them from the checker.
    pub fn take_events(&self) -> Vec<Event> {
        self.state().events.take().unwrap_or_default()
    }
}

/// Selects the data that the checker stores about a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Stores only the counts, the violations and a hash.
    Stats,
    /// Also all events.
    Events,
}
