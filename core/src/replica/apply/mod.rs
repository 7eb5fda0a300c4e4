//! Applies committed entries to the state, the sessions and the position, as the [interpreter](crate::replica::interpreter) says.
//!
//! The replica applies entries in short jobs of about [`JOB_TIME`]. Queries can run between two jobs, so they do not wait long. A
//! job may end in the middle of an entry. Queries then see the state after the last applied record.
//!
//! | module | task |
//! |---|---|
//! | this one | divides the committed entries into jobs |
//! | `entry` | begins and ends one entry |
//! | `records` | the loop over its records: admit, apply, commit, publish |
//! | `outputs` | brings their replies and events to the audit, the sessions and the subscribers |

mod entry;
mod records;
mod outputs;

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::format::entry::{Entry, EntryKind};
use crate::ports::runtime::TimeLimit;
use crate::replica::digests::Digests;
use crate::replica::{AppliedState, JobSize, lock};
use crate::service::machine::Machine;

pub(super) use entry::Step;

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

/// Maximum number of entries and records in one job. In the simulator, most jobs take no time, and end only at this limit.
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
    /// The gate holds the next record back, that record does not fit, or the replica waits for another store.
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
    pub(super) fn size(&self, bytes: u64, digests: Option<&Digests>, applied: u64) -> JobSize {
        let headers = || self.entries.iter().map(|committed| &committed.entry.header);
        let records: u64 = headers().map(|header| u64::from(header.record_count)).sum();
        match digests.is_some_and(|digests| digests.has_mark(applied, applied + records))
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
            if machine.store().is_some_and(|store| store.is_paused()) {
                self.end = StepEnd::Stalled;
                break;
            }
            job.steps += 1;
            // The replica may have restored a snapshot while it waited before a record.
            if applying.may_be_ahead.load(Ordering::Relaxed)
                && Some(next.entry.id()) <= lock(&applying.position).last
            {
                self.entries.pop_front();
                applied.push(None);
                continue;
            }
            if applying.holds_back(&next.entry, machine) {
                self.end = StepEnd::Stalled;
                break;
            }
            // Continue the entry in which the last job has ended, or begin the next one.
            let Some(mut step) = begun.take().or_else(|| Step::begin(applying, machine, next.clone())) else {
                self.end = StepEnd::Stalled;
                break;
            };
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
