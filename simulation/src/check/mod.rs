//! Checks the invariants during a run and at its end. Reports each broken invariant as a [`Violation`], which describes the problem and the
//! values that the checker found.
//!
//! The checker is not part of the simulated cluster, and does not influence the run. Replicas, clients, subscribers and the observer report
//! every event immediately. So the checker sees all events in the order in which they happen. The checker does not know the user's types.
//! The checker gets commands, replies and answers as bytes, and uses the functions in `Shown` to print them.

mod invariant;
mod replicas;
mod commands;
mod reads;
mod subscribers;
mod members;
mod final_state;
pub(crate) mod logs;
mod replay;
mod log_time;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use madsim::time::TimeHandle;
use serde::{Deserialize, Serialize};

use crate::service::{Applied, Name, Shown};
use crate::trace::{Event, Turn, What};

pub(crate) use commands::Result as Told;
pub use commands::{Line, Wait, Way};
pub use invariant::{Invariant, Violation};
pub use reads::Asked;
pub(crate) use replay::replay;
pub(crate) use subscribers::Given;

use log_time::LogTime;

/// Maximum number of stored violations. Without this limit, a run with very many violations would fill the memory.
const KEPT_MAX: usize = 1000;

/// Collects the events of one run and checks them. Clones share their state.
#[derive(Clone)]
pub struct Checker(Arc<Mutex<Seen>>);

/// Counts and violations of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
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
    pub followed: u64,
    /// Number of times that a subscriber received the state instead of records, because these records were purged.
    pub followed_states: u64,
    /// Number of times that a subscriber was told that records were purged.
    pub purged: u64,
    /// Requests that a primary executed. The resulting commands may be committed or not.
    pub executed: u64,
    /// Terms that had a leader.
    pub terms: u64,
    /// Number of times that a replica restored a snapshot, at its start or from a leader.
    pub restores: u64,
    /// The highest log index that any replica applied.
    pub highest: u64,
    /// Number of times that a node stopped or refused to start because its disk had failed, its data was damaged, or it was removed.
    pub stops: u64,
}

impl Tally {
    /// Adds the counts and violations of another run. Sets `trace` to 0, because this hash belongs to a single run.
    pub fn add(&mut self, other: &Tally) {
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
        self.events += other.events;
        self.acknowledged += other.acknowledged;
        self.repeated += other.repeated;
        self.unknown += other.unknown;
        self.not_committed += other.not_committed;
        self.expired += other.expired;
        self.reads_failed += other.reads_failed;
        self.followed += other.followed;
        self.followed_states += other.followed_states;
        self.purged += other.purged;
        self.executed += other.executed;
        self.terms += other.terms;
        self.restores += other.restores;
        self.highest = self.highest.max(other.highest);
        self.stops += other.stops;
    }
}

struct Seen {
    tally: Tally,
    /// Start of the run, measured in true time. The clocks of nodes may drift, so they cannot measure this time.
    start: Option<Duration>,
    trace: DefaultHasher,
    /// All events, if the run keeps them.
    story: Option<Vec<Event>>,
    shown: Shown,
    /// The digest of a new state machine.
    born: u64,
    /// The command at each log index, as the first replica applied it.
    records: BTreeMap<u64, Applied>,
    /// The first replica that applied each log index.
    first_at: BTreeMap<u64, u64>,
    /// The log index of each command.
    log_indexes: BTreeMap<Name, u64>,
    /// Nodes whose state was different from the state of the first replica at the same log index.
    diverged: BTreeSet<u64>,
    /// The last log index that each node has applied in each of its runs. The key has the node's id and the number of the run.
    lives: BTreeMap<(u64, u64), u64>,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The commands that clients sent, and the results that they got.
    commands: BTreeMap<Name, commands::Sent>,
    /// Number of commands that clients sent, including commands that they sent again.
    commands_sent: u64,
    /// `lines`: the number of `Line` values so far. `operations`: the number of operations so far.
    lines: u64,
    operations: u64,
    /// The highest log index that any client or subscriber has seen.
    highest_told: u64,
    answers: Vec<reads::Answered>,
    /// Membership changes that the cluster has reported as done.
    done: Vec<members::Done>,
    /// The last log index that each subscriber has received.
    subscribers: BTreeMap<u64, u64>,
    /// The task that waits until an invariant is broken, with the name of this invariant. If the name is `None`, the task waits for any
    /// broken invariant.
    awaited: Option<(Option<Invariant>, Waker)>,
    /// The check of log time, if it is possible in this run.
    log_time: Option<LogTime>,
    /// Data that the workload's own check stores between its calls.
    notes: Option<Box<dyn Any + Send>>,
}

impl Seen {
    fn now_nanos(&self) -> u64 {
        self.start.map_or(0, |start| (TimeHandle::current().elapsed() - start).as_nanos() as u64)
    }

    fn note(&mut self, what: What, detail: impl FnOnce(&Seen) -> String) {
        let at_nanos = self.now_nanos();
        (at_nanos, &what).hash(&mut self.trace);
        self.tally.events += 1;
        if self.story.is_some() {
            let detail = detail(self);
            self.story.get_or_insert_default().push(Event { at_nanos, what, detail });
        }
    }

    fn demand(&mut self, holds: bool, invariant: Invariant, sentence: impl FnOnce() -> String) {
        if !holds {
            self.broken(invariant, Vec::new(), sentence());
        }
    }

    fn broken(&mut self, invariant: Invariant, nodes: Vec<u64>, sentence: String) {
        if self.tally.violations.len() < KEPT_MAX {
            let at_nanos = self.now_nanos();
            let what = What::Violation { invariant: invariant.name().into(), nodes };
            self.note(what, |_| sentence.clone());
            self.tally.violations.push(Violation { invariant, sentence, at_nanos });
        }
        if let Some((_, waker)) =
            self.awaited.take_if(|(awaited, _)| awaited.is_none_or(|it| it == invariant))
        {
            waker.wake();
        }
    }

    fn is_broken(&self, invariant: Option<Invariant>) -> bool {
        let mut broken = self.tally.violations.iter().map(|violation| violation.invariant);
        broken.any(|broken| invariant.is_none_or(|invariant| broken == invariant))
    }

    fn demand_all(&mut self, broken: Vec<(Invariant, String)>) {
        for (invariant, sentence) in broken {
            self.broken(invariant, Vec::new(), sentence);
        }
    }

    /// Records that a client or subscriber has seen the log index `index`. All operations that begin later must see the state at this log
    /// index or at a later one.
    fn note_index(&mut self, index: u64) {
        self.highest_told = self.highest_told.max(index);
    }
}

impl Checker {
    /// Creates a checker. `keep` selects whether the checker stores all events.
    pub(crate) fn new(shown: Shown, born: u64, keep: Keep) -> Self {
        Checker(Arc::new(Mutex::new(Seen {
            tally: Tally::default(),
            start: None,
            trace: DefaultHasher::new(),
            story: (keep == Keep::Story).then(Vec::new),
            shown,
            born,
            records: BTreeMap::new(),
            first_at: BTreeMap::new(),
            log_indexes: BTreeMap::new(),
            diverged: BTreeSet::new(),
            lives: BTreeMap::new(),
            leaders: BTreeMap::new(),
            commands: BTreeMap::new(),
            commands_sent: 0,
            lines: 0,
            operations: 0,
            highest_told: 0,
            answers: Vec::new(),
            done: Vec::new(),
            subscribers: BTreeMap::new(),
            awaited: None,
            log_time: None,
            notes: None,
        })))
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        // A panic may have poisoned this lock. But the report of the run still needs the data.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the clock of the run.
    pub fn start(&self) {
        self.seen().start = Some(TimeHandle::current().elapsed());
    }

    /// Reports a violation that the caller has found.
    pub fn violation(&self, invariant: Invariant, sentence: String) {
        self.seen().broken(invariant, Vec::new(), sentence);
    }

    /// Calls the workload's own check. This check gets the data that it stored in its last call. It also gets the time when the command
    /// `name` was sent, and the current time. Both times are measured from the start of the run.
    pub(crate) fn with_notes<N: Default + Send + 'static, T>(
        &self,
        name: Name,
        ask: impl FnOnce(&mut N, Duration, Duration) -> T,
    ) -> T {
        let (mut notes, sent, now) = {
            let mut seen = self.seen();
            let now = seen.now_nanos();
            let sent = seen.commands.get(&name).map_or(now, |sent| sent.at_nanos);
            let notes = seen.notes.take().and_then(|notes| notes.downcast::<N>().ok());
            (notes.unwrap_or_default(), Duration::from_nanos(sent), Duration::from_nanos(now))
        };
        // This call runs the user's code, so the checker's lock is not held during the call.
        let answer = ask(&mut notes, sent, now);
        self.seen().notes = Some(notes);
        answer
    }

    /// Reports that the workload's own invariant does not hold at a log index.
    pub(crate) fn users(&self, node: u64, index: u64, sentence: &str) {
        let sentence = format!("at log index {index} on node {node}: {sentence}");
        self.seen().broken(Invariant::Users, vec![node], sentence);
    }

    /// Waits until this invariant is broken. With `None`, waits until any invariant is broken. Until then, nothing wakes the waiting task.
    /// Each wake-up uses a random number of the simulation, so additional wake-ups would change the run.
    pub(crate) async fn broken(&self, invariant: Option<Invariant>) {
        let broken = std::future::poll_fn(|task| {
            let mut seen = self.seen();
            if seen.is_broken(invariant) {
                return Poll::Ready(());
            }
            seen.awaited = Some((invariant, task.waker().clone()));
            Poll::Pending
        });
        broken.await;
    }

    /// Records a fault that affects these nodes.
    pub fn fault(&self, kind: &'static str, nodes: Vec<u64>, detail: impl FnOnce() -> String) {
        let mut seen = self.seen();
        seen.note(What::Fault { kind: kind.into(), nodes }, |_| detail());
        *seen.tally.faults.entry(kind.to_owned()).or_default() += 1;
    }

    /// Records that a node starts, is ready to answer requests, or ends.
    pub fn life(&self, node: u64, life: u64, turn: Turn, detail: impl FnOnce() -> String) {
        let mut seen = self.seen();
        seen.note(What::Life { node, life, turn }, |_| detail());
        if matches!(turn, Turn::Stopped | Turn::Refused) {
            seen.tally.stops += 1;
        }
        let now = seen.now_nanos();
        if let (Turn::Starts, Some(log_time)) = (turn, &mut seen.log_time) {
            log_time.starts(node, now);
        }
    }

    /// Whether the checker stores all events.
    pub fn keeps_story(&self) -> bool {
        self.seen().story.is_some()
    }

    /// Stores an event, if the checker stores all events. This event is not part of the hash.
    pub fn happens(&self, what: impl FnOnce() -> What) {
        let mut seen = self.seen();
        if seen.story.is_some() {
            let (at_nanos, what) = (seen.now_nanos(), what());
            seen.story.get_or_insert_default().push(Event { at_nanos, what, detail: String::new() });
        }
    }

    /// Records that the run panicked. After a panic, the simulated clock stands still. So the violation gets the time of the last event.
    pub(crate) fn panicked(&self, text: String) {
        let mut seen = self.seen();
        let at_nanos = seen.story.as_ref().and_then(|story| story.last()).map_or(0, |event| event.at_nanos);
        let (invariant, sentence) = (Invariant::NoPanic, format!("the run panicked: {text}"));
        seen.tally.violations.push(Violation { invariant, sentence: sentence.clone(), at_nanos });
        let what = What::Violation { invariant: invariant.name().into(), nodes: Vec::new() };
        if let Some(story) = &mut seen.story {
            story.push(Event { at_nanos, what, detail: sentence });
        }
    }

    /// The time since the start of the run.
    pub fn now_nanos(&self) -> u64 {
        self.seen().now_nanos()
    }

    /// The highest log index that any client or subscriber has seen.
    pub fn highest_told(&self) -> u64 {
        self.seen().highest_told
    }

    /// The counts and violations so far.
    pub fn tally(&self) -> Tally {
        let seen = self.seen();
        Tally { trace: seen.trace.finish(), ..seen.tally.clone() }
    }

    /// Returns all events, if they were stored, and removes them from the checker.
    pub fn story(&self) -> Vec<Event> {
        self.seen().story.take().unwrap_or_default()
    }
}

/// Selects the data that the checker stores about a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Stores only the counts, the violations and a hash.
    Tally,
    /// Also all events.
    Story,
}
