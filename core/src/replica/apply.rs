//! Applies committed entries to the state, the sessions and the position.
//!
//! The replica applies entries in short jobs of about [`JOB_TIME`]. Queries can run between two jobs, so they do not wait long. A
//! job may end in the middle of an entry. Queries then see the state after the last applied record.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::copy_for_leader::begin;
use super::digests::EntryDigest;
use super::replies::{ReplyCollector, session_time};
use super::{AppliedState, JobSize, give_up, halt, lock};
use crate::error::Stopped;
use crate::format::codec::{Bincode, Codec, CodecError};
use crate::format::entry::{Entry, EntryKind};
use crate::format::fence::{FenceState, count};
use crate::format::identity::Membership;
use crate::format::output::RawOutput;
use crate::format::record::{RECORD_HEADER_BYTES, records_in};
use crate::format::reply::push_reply;
use crate::format::versions::{VersionEntry, unsupported_reason};
use crate::monitoring::spans;
use crate::planted::{self, Bug};
use crate::ports::runtime::TimeLimit;
use crate::service::context::Context;
use crate::service::machine::Machine;
use crate::service::panics::contain;
use crate::session::{Opening, SessionTable, WhenFull};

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
pub(crate) struct CommittedEntry {
    pub(crate) entry: Entry,
    /// Whether a caller on this node waits for the replies.
    pub(crate) is_awaited: bool,
}

/// Committed entries that are not applied yet. Applying them takes one or more jobs.
pub(super) struct Backlog {
    entries: std::vec::IntoIter<CommittedEntry>,
    /// The entry that the previous job has applied only partly.
    begun: Option<Step>,
}

impl Backlog {
    pub(super) fn new(entries: Vec<CommittedEntry>) -> Self {
        Backlog { entries: entries.into_iter(), begun: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_within_entry() && self.entries.len() == 0
    }

    /// The size of the job that applies all entries, which have `bytes` bytes. A barrier is large, because it may clone the state.
    /// A wake is large, too, because any number of timers may be due. So are records that pass a mark, where the audit captures the state.
    pub(super) fn size(&self, bytes: u64, pass_mark: impl Fn(u64) -> bool) -> JobSize {
        let headers = || self.entries.as_slice().iter().map(|committed| &committed.entry.header);
        let records = headers().map(|header| u64::from(header.record_count)).sum();
        match pass_mark(records)
            || headers().any(|header| matches!(header.kind, EntryKind::Barrier | EntryKind::Wake))
        {
            true => JobSize::Large,
            false => JobSize::of(records, bytes),
        }
    }

    /// Whether an entry is partly applied.
    pub(super) fn is_within_entry(&self) -> bool {
        self.begun.is_some()
    }

    /// Applies entries until the job's time is over. Returns the results of the entries that are complete.
    pub(super) fn apply_some(
        &mut self,
        applying: &AppliedState,
        machine: &mut dyn Machine,
    ) -> Vec<AppliedEntry> {
        let mut job = Job { limit: TimeLimit::new(JOB_TIME), steps: 0 };
        let mut applied = Vec::new();
        while !job.is_over() {
            let begun = self.begun.take();
            let next = begun.or_else(|| Some(Step::begin(applying, machine, self.entries.next()?)));
            let Some(mut step) = next else { break };
            job.steps += 1;
            if step.apply_records(applying, machine, &mut job) {
                applied.push(step.finish(applying, machine));
            } else {
                crate::sometimes!("queries run in the middle of an entry");
                self.begun = Some(step);
            }
        }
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
struct Step {
    entry: Entry,
    /// The log index, the log time and the fence after the entry.
    after: FenceState,
    /// The versions for the records of this entry and for later entries.
    version_entry: VersionEntry,
    /// The value for [`AppliedEntry::first_index`].
    reply_index: Option<u64>,
    /// Whether the entry is valid and has commands. If `false`, [`Step::begin`] has already applied the whole entry.
    has_records: bool,
    /// Total size of the records that are already applied, in bytes.
    offset: usize,
    /// The log index of the next record.
    next: u64,
    replies: ReplyCollector,
    /// `None` if the audit is off, or if the entry has no valid records.
    digest: Option<EntryDigest>,
}

impl Step {
    /// Begins to apply the next entry. After that, [`Step::apply_records`] applies the records of the entry.
    fn begin(applying: &AppliedState, machine: &mut dyn Machine, committed: CommittedEntry) -> Step {
        let CommittedEntry { entry, is_awaited } = committed;
        let (last, before, mut version_entry) = {
            let position = lock(&applying.position);
            (position.last, position.numbering, position.version_entry)
        };
        let header = &entry.header;
        if let Some(last) = last {
            assert!(
                header.raft_index == last.raft_index + 1,
                "cannot apply entry {} after {last}: entries must be applied in order and without gaps",
                entry.id()
            );
        }
        let (after, first_index) = count(before, header);
        assert!(
            header.first_index == first_index.unwrap_or(0),
            "entry {} begins with log index {} in the log, but this replica counted {first_index:?}",
            entry.id(),
            header.first_index
        );
        let when_full = WhenFull::of(version_entry.versions.library);
        let mut replies = ReplyCollector::new(is_awaited, when_full);
        let mut reply_index = first_index;
        let mut has_records = false;
        let mut digest = applying.digests.as_ref().and(first_index).map(|_| EntryDigest::default());
        match header.kind {
            EntryKind::Blank | EntryKind::Membership => {}
            EntryKind::Barrier => {
                if version_entry.versions.library >= 1 {
                    lock(&applying.sessions).lead(after.token);
                }
                begin(applying, machine, after, version_entry);
            }
            EntryKind::Sessions => {
                if after.position > before.position {
                    let mut sessions = lock(&applying.sessions);
                    open_sessions(&mut sessions, &entry, after.time, when_full, &mut replies.batch);
                    reply_index = Some(after.last_index + 1);
                }
            }
            EntryKind::Version => {
                if after.position > before.position {
                    let before = version_entry;
                    version_entry = take_version(applying, &entry);
                    lock(&applying.sessions).apply_versions(before, version_entry);
                    reply_index = Some(after.last_index + 1);
                }
            }
            EntryKind::Wake => {
                if first_index.is_some() {
                    applying.apply_wake(machine, after, version_entry.versions.service, &mut digest);
                }
            }
            EntryKind::Commands | EntryKind::Outcomes => {
                if first_index.is_some() {
                    check_records(&entry, machine);
                    has_records = true;
                }
            }
        }
        let next = first_index.unwrap_or(0);
        Step { entry, after, version_entry, reply_index, has_records, offset: 0, next, replies, digest }
    }

    /// Applies records until the entry is complete or the job's time is over. Returns whether the entry is complete.
    fn apply_records(&mut self, applying: &AppliedState, machine: &mut dyn Machine, job: &mut Job) -> bool {
        if !self.has_records {
            return true;
        }
        let Step { entry, after, version_entry, offset, next, replies, digest, .. } = self;
        let (term, time, versions) =
            (entry.header.term, Duration::from_nanos(after.time), version_entry.versions);
        let has_spans = spans::are_enabled();
        let context = Context::new(applying.origin, *next, term, time).with_version(versions.service);
        let (mut context, mut tap) = (context.emitting_to(&applying.events), applying.tap.writer(*next));
        for record in records_in(&entry.body[*offset..]) {
            let record = record.unwrap_or_else(|e| panic!("invalid records in entry {}: {e}", entry.id()));
            context.set_index(*next);
            let start = replies.batch.len();
            let span = has_spans.then(|| spans::apply(applying.telemetry.node, record.number, *next));
            let _entered = span.flatten().map(tracing::Span::entered);
            match contain(|| machine.apply(&context, versions.library, record.payload, &mut replies.batch)) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => undecodable(versions.library, *next, &error, &mut replies.batch),
                Err(panic) => give_up(*next, panic),
            }
            let events = applying.take_events(*next, digest);
            if let Some(tap) = &mut tap {
                let (command, reply, events) =
                    (record.payload, &replies.batch[start..], events.as_deref().unwrap_or_default());
                tap.push(&RawOutput { index: *next, term, time: after.time, command, reply, events });
            }
            replies.push(record.number);
            *next += 1;
            *offset += RECORD_HEADER_BYTES + record.payload.len();
            job.steps += 1;
            if job.is_over() {
                break;
            }
            if replies.is_group_full() {
                store(replies, digest, applying, *next, after.time);
            }
        }
        store(replies, digest, applying, *next, after.time);
        drop(tap);
        applying.reach(*next - 1, after.time);
        if *offset < entry.body.len() {
            return false;
        }
        assert!(
            *next - 1 == after.last_index,
            "entry {} ends at log index {}, but its header gives {}",
            entry.id(),
            *next - 1,
            after.last_index
        );
        true
    }

    /// Moves the position to the end of the entry.
    fn finish(self, applying: &AppliedState, machine: &dyn Machine) -> AppliedEntry {
        let Step { entry, after, version_entry, reply_index, replies, digest, .. } = self;
        applying.update_next_wake(machine, after.last_index, version_entry.versions.service);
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
        AppliedEntry { first_index: reply_index, replies: replies.finish() }
    }
}

impl AppliedState {
    /// Takes the events of the record `index`, and adds them to the digest of its entry.
    #[inline]
    pub(super) fn take_events(&self, index: u64, digest: &mut Option<EntryDigest>) -> Option<Bytes> {
        let events = self.events.take()?;
        if let Some(digest) = digest {
            digest.add_events(index, &events);
        }
        Some(events)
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

/// Applies a version entry. Stops the node if this build does not support the new versions.
fn take_version(applying: &AppliedState, entry: &Entry) -> VersionEntry {
    let version_entry = VersionEntry::decode(&entry.body).unwrap_or_else(|e| {
        halt(Stopped::Outdated(format!("cannot decode version entry {} ({e})", entry.id())))
    });
    if let Some(reason) = unsupported_reason(applying.supported, version_entry.versions) {
        crate::sometimes!("a node meets a version that it does not support, and stops");
        halt(Stopped::Outdated(reason));
    }
    // A node may hold thousands of groups, and one line for each would flood the log.
    if applying.telemetry.is_of_first_group() {
        let VersionEntry { versions, hold, .. } = version_entry;
        tracing::info!(
            library = versions.library,
            service = versions.service,
            hold,
            "these versions are in force from here on"
        );
    }
    version_entry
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
        let opening = Bincode::decode::<Opening>(record.payload)
            .unwrap_or_else(|e| panic!("invalid session opening in entry {}: {e}", entry.id()));
        let opened = table.open(&opening, time, when_full);
        push_reply(replies, Ok(&Bincode::encode(&opened).expect("the result of an opening is plain data")));
    }
}

/// Stops the replica if this build cannot apply the records of an entry.
///
/// # Panics
/// Panics if the log was written for the other service model (see [`crate::format::model`]).
fn check_records(entry: &Entry, machine: &dyn Machine) {
    let header = &entry.header;
    if header.codec != Bincode::ID {
        let text =
            format!("entry {} uses codec {}, which this build does not support", entry.id(), header.codec);
        halt(Stopped::Outdated(text));
    }
    assert!(
        header.kind == machine.model().entry_kind(),
        "entry {} holds {:?}, which a service of the {} model cannot apply: start a service of the log's model",
        entry.id(),
        header.kind,
        machine.model()
    );
}

/// Handles a committed command that this build cannot decode. Other replicas may have applied the command, so this replica must stop.
/// Release 0.1 skipped a command that it could not decode, and told the client. In a log without a version entry, this build also skips the
/// command.
fn undecodable(library: u32, index: u64, error: &CodecError, replies: &mut BytesMut) {
    if library > 0 && !planted::is(Bug::SkipUnreadable) {
        crate::sometimes!("a node cannot decode a committed command, and stops");
        halt(Stopped::Outdated(format!("this build cannot decode record {index} ({error})")));
    }
    push_skipped(replies, error);
}

/// Appends the reply to a command that release 0.1 has skipped.
pub(crate) fn push_skipped(replies: &mut BytesMut, error: &CodecError) {
    push_reply(replies, Err(&format!("no replica can decode the command, which had no effect: {error}")));
}
