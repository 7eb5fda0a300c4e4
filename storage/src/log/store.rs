//! Implements [`LogStore`] for one group. Uses the group's state, the queue and the segments.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::format::fence::FenceState;
use lovebird_core::ports::log_store::{Completion, LogState, LogStore, Vote};
use lovebird_core::ports::medium::ADVICE;

use super::Inner;
use super::format::operation::Operation;
use super::group::{Group, GroupState};
use super::read::ReadError;
use super::write::queue::QueuedOperation;
use crate::sync::{lock, read};

/// The log of one group. All clones share the group's state.
pub(super) struct GroupLog {
    pub(super) inner: Arc<Inner>,
    pub(super) group: Arc<Group>,
    /// Whether this handle is closed. `None` if [`LogStore::close`] closes the whole log.
    pub(super) is_closed: Option<AtomicBool>,
}

impl GroupLog {
    /// Makes the group empty. Writes nothing if the group is durably empty.
    pub(super) fn erase(&self, done: Completion) {
        let Some(number) = lock(&self.group.state).next_erase() else {
            return done(self.inner.shared.check_writable());
        };
        let group = self.group.clone();
        let done = move |result: io::Result<()>| {
            if result.is_ok() {
                lock(&group.state).mark_erased(number);
            }
            done(result);
        };
        // The completion gets the error, too.
        self.change(Some(Box::new(done)), |_| Ok(Some(Operation::Erase))).ok();
    }

    fn check_open(&self) -> io::Result<()> {
        if self.is_closed.as_ref().is_some_and(|is_closed| is_closed.load(Ordering::Acquire)) {
            return Err(io::Error::other(format!("the log is closed for group {}", self.group.id)));
        }
        Ok(())
    }

    /// Makes one change under the group's lock. `decide` returns the operation for this change. This method queues the operation and then
    /// applies it to the state in memory. If there is an error, this method calls `done` with the error.
    fn change(
        &self,
        done: Option<Completion>,
        decide: impl FnOnce(&mut GroupState) -> io::Result<Option<Operation>>,
    ) -> io::Result<()> {
        let shared = &self.inner.shared;
        let outcome = {
            let mut state = lock(&self.group.state);
            match self.check_open().and_then(|()| shared.check_writable()).and_then(|()| decide(&mut state)) {
                Err(e) => Err((done, e)),
                Ok(None) => Ok(()),
                Ok(Some(operation)) => {
                    let operation = Arc::new(operation);
                    let queued = shared.enqueue(QueuedOperation {
                        group: self.group.clone(),
                        operation: operation.clone(),
                        append: state.next_append(),
                        done,
                    });
                    if queued.is_ok() {
                        state.apply(&operation);
                    }
                    queued
                }
            }
        };
        match outcome {
            Ok(()) => {
                self.inner.driver.wake(shared);
                Ok(())
            }
            Err((done, error)) => {
                if let Some(done) = done {
                    done(Err(io::Error::new(error.kind(), error.to_string())));
                }
                Err(error)
            }
        }
    }

    /// Reads entries from disk. The disk state has the positions of these entries, so this method does not need the lock of the state in
    /// memory. Returns the raft index after the last entry that was read, and the total size in bytes.
    fn read_from_disk(
        &self,
        raft_indexes: Range<u64>,
        bytes_max: usize,
        entries: &mut Vec<Entry>,
    ) -> io::Result<(u64, usize)> {
        let mut extents = Vec::new();
        let read = {
            let disk_state = read(&self.group.disk_state);
            let on_disk = self.group.bounds.on_disk();
            if raft_indexes.start < on_disk.start {
                return Ok((raft_indexes.start, 0));
            }
            disk_state.index().extents(
                raft_indexes.start..raft_indexes.end.min(on_disk.end),
                bytes_max,
                &mut extents,
            )
        };
        super::read::extents(&extents, entries).map_err(|failure| self.explain(failure))?;
        Ok(read)
    }

    /// Converts a read failure to an error that says which data is lost.
    fn explain(&self, failure: ReadError) -> io::Error {
        let (segment, offset, id, what) = match failure {
            ReadError::Disk(error) => return error,
            ReadError::Unknown(refusal) => return refusal.into(),
            ReadError::Damaged { segment, offset, id, what } => {
                lovebird_core::sometimes!("a read finds a damaged log entry");
                (segment, offset, id, what)
            }
        };
        let last_index =
            |raft_index| Some(read(&self.group.disk_state).index().point(raft_index)?.numbering?.last_index);
        let last = last_index(id.raft_index);
        let before = id.raft_index.checked_sub(1).map_or(Some(0), last_index);
        let indexes = match (before, last) {
            (Some(before), Some(last)) if before < last => format!("log indexes {} to {last}", before + 1),
            (Some(_), Some(_)) => "no log index".to_owned(),
            (None, Some(last)) => format!("log indexes up to {last}"),
            _ => "unknown log indexes".to_owned(),
        };
        let text = format!(
            "{} is damaged at byte {offset}, where entry {id} was written with {indexes}: {what}. {ADVICE}",
            segment.path.display()
        );
        io::Error::new(io::ErrorKind::InvalidData, text)
    }

    /// Reads entries, first from disk and then from the tail. Returns `None` if the log was truncated during the read. In this case, the
    /// method may have read some entries before the truncation and others after it.
    fn read_once(&self, raft_indexes: Range<u64>, bytes_max: usize) -> io::Result<Option<Vec<Entry>>> {
        let bounds = &self.group.bounds;
        let truncations = bounds.truncations();
        let (mut entries, mut next, mut bytes) = (Vec::new(), raft_indexes.start, 0);
        loop {
            let on_disk = bounds.on_disk();
            if next < on_disk.start {
                if !entries.is_empty() {
                    // The next entry was purged during the read, so return only the entries before it.
                    break;
                }
                next = on_disk.start;
            }
            if next < on_disk.end.min(raft_indexes.end) {
                let (end, read) =
                    self.read_from_disk(next..raft_indexes.end, bytes_max - bytes, &mut entries)?;
                if end == next && bounds.truncations() == truncations && bounds.on_disk() == on_disk {
                    return Err(io::Error::other(format!(
                        "entry {next} is missing, although the log should hold {on_disk:?}"
                    )));
                }
                (next, bytes) = (end, bytes + read);
            }
            if next >= raft_indexes.end || bytes >= bytes_max || bounds.truncations() != truncations {
                break;
            }
            let state = lock(&self.group.state);
            // If the next entry is not in the tail any more, the next iteration of the loop reads this entry from disk.
            if next >= state.first()
                && state.read_tail(next..raft_indexes.end, bytes_max - bytes, &mut entries).is_some()
            {
                break;
            }
        }
        Ok((bounds.truncations() == truncations).then_some(entries))
    }
}

impl LogStore for GroupLog {
    fn state(&self) -> LogState {
        lock(&self.group.state).state()
    }

    fn append(&self, mut entries: Vec<Entry>, done: Completion) -> io::Result<()> {
        // The cache keeps this vector.
        entries.shrink_to_fit();
        self.change(Some(done), |state| {
            state.assign_log_indexes(&mut entries)?;
            Ok(Some(Operation::Append(entries)))
        })
    }

    fn save_vote(&self, vote: Vote, done: Completion) -> io::Result<()> {
        self.change(Some(done), |_| Ok(Some(Operation::Vote(vote))))
    }

    fn save_committed(&self, committed: Option<EntryId>) -> io::Result<()> {
        self.change(None, |_| Ok(Some(Operation::Committed(committed))))
    }

    fn truncate_after(&self, last: Option<EntryId>) -> io::Result<()> {
        self.change(None, |state| state.truncate_operation(last))
    }

    fn purge(&self, upto: EntryId) -> io::Result<()> {
        self.change(None, |state| state.purge_operation(upto))
    }

    fn install(&self, last: EntryId, numbering: FenceState) -> io::Result<()> {
        self.change(None, |state| state.install(last, numbering))
    }

    fn read(&self, raft_indexes: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        loop {
            let entries = self.read_once(raft_indexes.clone(), bytes_max.max(1));
            self.inner.shared.check_readable()?;
            self.check_open()?;
            if let Some(entries) = entries? {
                return Ok(entries);
            }
        }
    }

    fn read_cached(&self, raft_indexes: Range<u64>, bytes_max: usize) -> Option<Vec<Entry>> {
        let state = lock(&self.group.state);
        self.check_open().ok()?;
        let mut entries = Vec::new();
        let from = raft_indexes.start.max(state.first());
        state.read_tail(from..raft_indexes.end, bytes_max, &mut entries)?;
        Some(entries)
    }

    fn numbering_at(&self, raft_index: u64) -> Option<FenceState> {
        lock(&self.group.state).numbering_at(raft_index)
    }

    fn find(&self, log_index: u64) -> Option<u64> {
        lock(&self.group.state).find(log_index)
    }

    fn bytes(&self) -> u64 {
        let is_shared = self.inner.shared.has_many_groups();
        let disk_state = read(&self.group.disk_state);
        // In a shared stream, the bytes between two entries may belong to other groups.
        if is_shared { disk_state.index().entry_bytes(0) } else { disk_state.index().bytes() }
    }

    fn bytes_from(&self, from: u64) -> u64 {
        let is_shared = self.inner.shared.has_many_groups();
        let disk_state = read(&self.group.disk_state);
        if is_shared {
            disk_state.index().shared_bytes_from(from)
        } else {
            disk_state.index().bytes_from(from)
        }
    }

    fn failure(&self) -> Option<String> {
        self.inner.shared.failure()
    }

    fn close(&self) {
        let Some(is_closed) = &self.is_closed else { return self.inner.close() };
        // With this lock, a concurrent write is either queued before this method returns, or fails.
        let _state = lock(&self.group.state);
        is_closed.store(true, Ordering::Release);
    }
}
