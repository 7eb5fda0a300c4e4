//! Applies committed entries to the state, the sessions and the position, as the [interpreter](super::interpreter) says.
//!
//! The replica applies entries in short jobs of about [`JOB_TIME`]. Queries can run between two jobs, so they do not wait long. A
//! job may end in the middle of an entry. Queries then see the state after the last applied record.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::copy_for_leader::begin;
use super::digests::EntryDigest;
use super::guard::{Admission, Standpoint};
use super::interpreter::{Effect, Interpreter};
use super::replies::{ReplyCollector, session_time};
use super::{AppliedState, JobSize, lock, or_halt, or_halt_on_disk};
use crate::format::codec::{Bincode, Codec};
use crate::format::drain::Order;
use crate::format::entry::{Entry, EntryKind};
use crate::format::identity::Membership;
use crate::format::output::RawOutput;
use crate::format::record::records_in;
use crate::format::reply::push_reply;
use crate::format::skip::RecordId;
use crate::format::versions::VersionEntry;
use crate::monitoring::spans;
use crate::ports::runtime::TimeLimit;
use crate::service::events::audited;
use crate::service::machine::Machine;
use crate::session::{KeyBudgets, Opening, SessionTable, WhenFull};

/// The result of applying an entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct AppliedEntry {
    /// The log index of the entry's first record. An entry with session openings or versions has no records. For such an entry, this is the
    /// log index that the next record will get. `None` for all other kinds of entries, and for entries that are not valid (see
    /// [`crate::format::fence`]).
    pub(crate) first_index: Option<u64>,
    /// The replies to the entry's records or session openings. Replies that no caller waits for may be missing. If not all replies fit into
    /// one message, the last replies are missing.
    pub(crate) replies: Bytes,
}

/// Time limit of a job. The job always completes the current record, so a slow `apply` makes the job longer.
const JOB_TIME: Duration = Duration::from_millis(2);

/// Maximum number of entries and records in one job. In the simulator, no time passes during a job, so the job ends only at this limit.
const JOB_STEPS_MAX: u32 = if cfg!(madsim) { 8 } else { 1_000_000 };

/// A committed entry.
#[derive(Clone)]
pub(crate) struct CommittedEntry {
    pub(crate) entry: Entry,
    /// Whether a caller on this node waits for the replies.
    pub(crate) is_awaited: bool,
}

/// Committed entries that are not applied yet. Applying them takes one or more jobs.
pub(super) struct Backlog {
    /// The first entry may be partly applied.
    entries: VecDeque<CommittedEntry>,
    /// How the last job has ended.
    pub(super) end: StepEnd,
}

/// How far a job has come with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StepEnd {
    Complete,
    /// The next job continues within the entry.
    Paused,
    /// The gate holds the next record back.
    Stalled,
}

impl Backlog {
    pub(super) fn new(entries: Vec<CommittedEntry>) -> Self {
        Backlog { entries: entries.into(), end: StepEnd::Complete }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The size of the job that applies all entries, which have `bytes` bytes. A barrier is large, because it may clone the state.
    /// A wake is large, too, because any number of timers may be due. So are records that pass a mark, where the audit captures the state.
    pub(super) fn size(&self, bytes: u64, pass_mark: impl Fn(u64) -> bool) -> JobSize {
        let headers = || self.entries.iter().map(|committed| &committed.entry.header);
        let records = headers().map(|header| u64::from(header.record_count)).sum();
        match pass_mark(records)
            || headers().any(|header| matches!(header.kind, EntryKind::Barrier | EntryKind::Wake))
        {
            true => JobSize::Large,
            false => JobSize::of(records, bytes),
        }
    }

    /// Applies entries until the job's time is over. Returns the results of the entries that are complete. An entry has no
    /// result if the state had it already.
    pub(super) fn apply_some(
        &mut self,
        applying: &AppliedState,
        machine: &mut dyn Machine,
    ) -> Vec<Option<AppliedEntry>> {
        let mut job = Job { limit: TimeLimit::new(JOB_TIME), steps: 0 };
        let mut applied = Vec::new();
        let mut begun = lock(&applying.begun).take();
        self.end = StepEnd::Complete;
        while !job.is_over()
            && self.end != StepEnd::Stalled
            && let Some(next) = self.entries.front()
        {
            job.steps += 1;
            if applying.may_be_ahead.load(Ordering::Relaxed)
                && Some(next.entry.id()) <= lock(&applying.position).last
            {
                self.entries.pop_front();
                applied.push(None);
                continue;
            }
            let mut step = begun.take().unwrap_or_else(|| Step::begin(applying, machine, next.clone()));
            self.end = step.apply_records(applying, machine, &mut job);
            if self.end == StepEnd::Complete {
                self.entries.pop_front();
                applied.push(Some(step.finish(applying, machine)));
            } else {
                crate::sometimes!("queries run in the middle of an entry");
                begun = Some(step);
            }
        }
        *lock(&applying.begun) = begun;
        applied
    }
}

/// The time limit and the progress of one job.
struct Job {
    limit: TimeLimit,
    /// The number of steps in this job so far. Each entry that the job begins is a step, and so is each record that the job applies.
    steps: u32,
}

impl Job {
    fn is_over(&mut self) -> bool {
        self.steps >= JOB_STEPS_MAX || (self.steps > 0 && self.limit.is_over())
    }
}

/// One entry, and how far it has been applied.
pub(super) struct Step {
    standpoint: Standpoint,
    entry: Entry,
    interpreter: Interpreter,
    effect: Effect,
    replies: ReplyCollector,
    /// `None` if the audit is off, or if the entry has no valid records.
    digest: Option<EntryDigest>,
}

impl Step {
    /// Begins to apply the next entry. After that, [`Step::apply_records`] applies the records of the entry.
    fn begin(applying: &AppliedState, machine: &mut dyn Machine, committed: CommittedEntry) -> Step {
        let CommittedEntry { entry, is_awaited } = committed;
        let (last, numbering, before, standpoint) = {
            let position = lock(&applying.position);
            let standpoint = match entry.header.kind.holds_records() {
                true => {
                    applying.gate.standpoint(&position.membership, position.version_entry.versions.library)
                }
                false => Standpoint::Member,
            };
            (position.last, position.numbering, position.version_entry, standpoint)
        };
        if let Some(last) = last {
            assert!(
                entry.header.raft_index == last.raft_index + 1,
                "cannot apply entry {} after {last}: entries must be applied in order and without gaps",
                entry.id()
            );
        } else {
            applying.keep_initial_state(machine);
        }
        // The interpreter says what the entry does.
        let mut interpreter = Interpreter::after(numbering, before);
        let effect = or_halt(interpreter.begin(&entry, machine));
        let Interpreter { numbering: after, version_entry, .. } = interpreter;
        // The sessions follow. The replies to commands reach them later, in `apply_records`.
        let when_full = WhenFull::of(before.versions.library);
        let mut replies = ReplyCollector::new(is_awaited, when_full);
        match effect {
            Effect::None => {}
            Effect::Barrier => {
                if before.versions.library >= 1 {
                    lock(&applying.sessions).lead(after.token);
                }
                begin(applying, machine, after, version_entry);
            }
            Effect::Sessions => {
                let mut sessions = lock(&applying.sessions);
                open_sessions(&mut sessions, &entry, after.time, when_full, &mut replies.batch);
                *lock(&applying.drain) = sessions.sessions().drain;
            }
            Effect::Version => {
                or_halt(interpreter.commit(machine));
                announce_versions(applying, version_entry);
                if version_entry.versions.service > before.versions.service {
                    applying.telemetry.end_alarm(super::migration::ALARM);
                }
                lock(&applying.sessions).apply_versions(before, version_entry);
            }
            // A replay can apply the log in either model. But this replica may come to lead.
            Effect::Commands => assert!(
                entry.header.kind == machine.model().entry_kind(),
                "entry {} holds {:?}, which a service of the {} model cannot apply: start a service of the log's model",
                entry.id(),
                entry.header.kind,
                machine.model()
            ),
            Effect::Wake => crate::sometimes!("a replica applies a wake"),
        }
        let is_audited = applying.digests.is_some() && matches!(effect, Effect::Commands | Effect::Wake);
        Step {
            standpoint,
            entry,
            interpreter,
            effect,
            replies,
            digest: is_audited.then(EntryDigest::default),
        }
    }

    /// Applies records until the entry is complete, the job's time is over, or the gate holds a record back.
    fn apply_records(
        &mut self,
        applying: &AppliedState,
        machine: &mut dyn Machine,
        job: &mut Job,
    ) -> StepEnd {
        let Step { standpoint, entry, interpreter, effect, replies, digest } = self;
        let has_replies = match effect {
            Effect::Commands => true,
            Effect::Wake => false,
            _ => return StepEnd::Complete,
        };
        let (term, time, has_spans) = (entry.header.term, interpreter.numbering.time, spans::are_enabled());
        let enter_span = |number, index| {
            let span = has_spans.then(|| spans::apply(applying.telemetry.node, number, index));
            span.flatten().map(tracing::Span::entered)
        };
        let mut context = interpreter.context(applying.origin).emitting_to(&applying.events);
        let gate = &*applying.gate;
        if interpreter.numbering.token.is_restored() {
            gate.settle(interpreter.numbering.last_index);
        }
        let has_store = machine.store().is_some();
        let limited = machine.store().filter(|_| gate.settings.is_some());
        let disk_share = limited.map(|store| gate.allowance.share_disk(&store.setting().room));
        if disk_share.is_some() {
            context = context.with_allowance(gate.allowance.clone());
        }
        let mut tap = applying.tap.writer(interpreter.index + 1);
        let committed = *interpreter;
        let mut end = StepEnd::Paused;
        while interpreter.has_records() {
            let start = replies.batch.len();
            let id = RecordId::of(&entry.header, interpreter.index + 1);
            let outcome = match or_halt_on_disk(gate.admit(id, *standpoint)) {
                Admission::Apply => {
                    match interpreter.apply_next(entry, machine, &mut context, &mut replies.batch, enter_span)
                    {
                        Ok(record) if gate.finish(id) => Some(record),
                        failed => {
                            replies.batch.truncate(start);
                            *interpreter = applying.park(machine, entry, committed, id.index, failed.err());
                            None
                        }
                    }
                }
                Admission::Skip => {
                    applying.keep_record(entry, *interpreter);
                    Some(or_halt(interpreter.skip_next(entry, machine, &mut context, &mut replies.batch)))
                }
                Admission::Wait => None,
            };
            let Some(record) = outcome else {
                if gate.stall().is_some_and(|stall| stall.obstacle.failure().is_some()) {
                    applying.keep_record(entry, *interpreter);
                }
                end = StepEnd::Stalled;
                break;
            };
            // The audit and the subscribers get the record's output.
            let (index, events) = (interpreter.index, applying.events.take());
            if let (Some(digest), Some(events)) = (&mut *digest, &events) {
                match audited(events) {
                    Cow::Borrowed(_) => digest.add_events(index, events),
                    Cow::Owned(cut) => digest.add_events(index, &cut.into()),
                }
            }
            if let Some(tap) = &mut tap {
                let (command, reply, events) =
                    (record.payload, &replies.batch[start..], events.as_deref().unwrap_or_default());
                tap.push(&RawOutput { index, term, time, command, reply, events });
                if tap.is_full() {
                    or_halt_on_disk(gate.pass(index));
                    tap.flush();
                }
            }
            // The sessions get the replies in groups, so that their lock is taken rarely.
            if has_replies {
                replies.push(record.number);
                job.steps += 1;
            }
            if job.is_over() || (has_store && machine.wants_commit()) {
                break;
            }
            if replies.is_group_full() {
                or_halt_on_disk(gate.pass(index));
                store(replies, digest, applying, index + 1, time);
            }
        }
        if end == StepEnd::Stalled && interpreter.index == committed.index {
            return end;
        }
        or_halt_on_disk(gate.pass(interpreter.index));
        or_halt(interpreter.commit(machine));
        if has_replies {
            store(replies, digest, applying, interpreter.index + 1, time);
        }
        // Only now may queries and subscribers learn of the new records.
        drop(tap);
        applying.reach(interpreter.index, time);
        if interpreter.has_records() { end } else { StepEnd::Complete }
    }

    /// Moves the position to the end of the entry.
    fn finish(self, applying: &AppliedState, machine: &dyn Machine) -> AppliedEntry {
        let Step { entry, interpreter, effect, replies, digest, .. } = self;
        let Interpreter { numbering: after, version_entry, .. } = interpreter;
        applying.update_next_wake(&interpreter, machine);
        if let Some((digests, digest)) = applying.digests.as_ref().zip(digest) {
            // The mark comes first. Otherwise another replica could ask between the two steps, and hear that there is none.
            if digests.has_mark(entry.header.first_index - 1, after.last_index) {
                digests.mark(after.last_index, machine, version_entry.versions.service);
            }
            digests.add(after.last_index, digest);
        }
        let membership = Membership::of(&entry);
        let mut position = lock(&applying.position);
        if let Some(membership) = membership {
            position.membership = membership;
            position.membership_at = Some(entry.id());
        }
        position.last = Some(entry.id());
        position.numbering = after;
        position.version_entry = version_entry;
        drop(position);
        let first_index = match effect {
            Effect::None | Effect::Barrier => None,
            Effect::Sessions | Effect::Version => Some(after.last_index + 1),
            Effect::Commands | Effect::Wake => Some(entry.header.first_index),
        };
        AppliedEntry { first_index, replies: replies.finish() }
    }
}

/// Passes the latest replies to the digest of their entry, and to the sessions.
fn store(
    replies: &mut ReplyCollector,
    digest: &mut Option<EntryDigest>,
    applying: &AppliedState,
    next: u64,
    time: u64,
) {
    if let Some(digest) = digest {
        digest.add_replies(replies.group_bytes());
    }
    replies.enter(&applying.sessions, next, time);
}

fn announce_versions(applying: &AppliedState, VersionEntry { versions, hold, .. }: VersionEntry) {
    // A node may hold thousands of groups, and one line for each would flood the log.
    if applying.telemetry.is_of_first_group() {
        tracing::info!(
            library = versions.library,
            service = versions.service,
            hold,
            "these versions are in force from here on"
        );
    }
}

fn open_sessions(
    table: &mut SessionTable,
    entry: &Entry,
    time: u64,
    when_full: WhenFull,
    replies: &mut BytesMut,
) {
    table.advance(session_time(time));
    for record in records_in(&entry.body) {
        let record =
            record.unwrap_or_else(|e| panic!("invalid records in session entry {}: {e}", entry.id()));
        if record.number == KeyBudgets::NUMBER {
            let budgets = KeyBudgets::decode(record.payload);
            table.set_budgets(budgets.unwrap_or_else(|| panic!("invalid budgets in entry {}", entry.id())));
            continue;
        }
        if record.number == Order::NUMBER {
            let order = Bincode::decode(record.payload);
            table
                .drain_mut()
                .take(order.unwrap_or_else(|e| panic!("invalid order in entry {}: {e}", entry.id())));
            continue;
        }
        let opening = Bincode::decode::<Opening>(record.payload)
            .unwrap_or_else(|e| panic!("invalid session opening in entry {}: {e}", entry.id()));
        let opened = table.open(&opening, time, when_full);
        push_reply(replies, Ok(&Bincode::encode(&opened).expect("the result of an opening is plain data")));
    }
}
