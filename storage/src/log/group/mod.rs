//! One group: its state in memory and its disk state. A method call changes the state in memory immediately. The writer updates the disk
//! state later, when it has written the operation.
//!
//! All decisions about changes use only [`GroupState`] in memory, and never read from disk. A caller takes the state's lock, changes the
//! state and queues the operation for the disk. So the changes have the same order in memory and on disk. The last entries of the log stay
//! in memory. These entries are called the tail. The tail contains all entries that are not written yet. The tail also contains some
//! entries that were written recently, up to a size limit. The disk state has the positions of all earlier entries. A reader that needs no
//! entry of the tail does not take the state's lock. So such a reader does not delay appends.
//!
//! # Invariants
//!
//! 1. The group has all entries from `first` to `last`, without gaps. The entries from `tail_first` on are in the tail.
//! 2. The disk state has the position of every entry of the group that is not in the tail.
//! 3. To calculate the numbering after an entry, begin with the numbering at the purge point. Then apply every entry after the purge point,
//!    up to and including this entry.
//! 4. A thread takes its locks in this order: state, disk state, queue. The writer never holds two of these locks at the same time.

mod bounds;
pub(super) mod disk_state;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::format::fence::FenceState;
use lovebird_core::format::identity::GroupId;
use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::log_store::{LogState, Vote};

use self::bounds::Bounds;
use self::disk_state::DiskState;
use crate::log::format::operation::{Operation, Point, advance_numbering};
use crate::sync::{lock, read};

/// A group, with its state in memory and its disk state.
pub(crate) struct Group {
    pub(crate) id: GroupId,
    pub(crate) state: Mutex<GroupState>,
    pub(crate) disk_state: Arc<RwLock<DiskState>>,
    pub(crate) bounds: Arc<Bounds>,
}

/// An entry in memory, and the numbering after it.
struct CachedEntry {
    /// The operation that appended the entry, and the entry's position in this operation. The queue shares this operation, so the entries
    /// are not copied.
    operation: Arc<Operation>,
    at: usize,
    numbering: Option<FenceState>,
    /// Number of the append that added this entry. A truncation may remove the entry before this append is written. A second append may
    /// then add the same entry again. The two appends have different numbers, so the group knows which of them was written.
    append: u64,
}

/// The memory that an entry takes in the cache beside its bytes. The tail may have room for twice as many entries as it holds.
const ENTRY_OVERHEAD_BYTES: usize = size_of::<Entry>() + 2 * size_of::<CachedEntry>();

/// The same for an append, with its counters, its place in the shared cache, and the allocator's own bytes.
const APPEND_OVERHEAD_BYTES: usize = size_of::<Operation>() + 128;

/// The memory that the entry `at` of an append takes in the cache.
pub(crate) fn cached_bytes(at: usize, entry: &Entry) -> usize {
    entry.encoded_bytes() + ENTRY_OVERHEAD_BYTES + if at == 0 { APPEND_OVERHEAD_BYTES } else { 0 }
}

impl CachedEntry {
    fn entry(&self) -> &Entry {
        match &*self.operation {
            Operation::Append(entries) => &entries[self.at],
            other => unreachable!("a cached entry must come from an append, not from {other:?}"),
        }
    }
}

/// The state of a group in memory.
pub(crate) struct GroupState {
    disk_state: Arc<RwLock<DiskState>>,
    bounds: Arc<Bounds>,
    purged: Option<Point>,
    /// The last entry. If the log has no entries, `last` is the purge point.
    last: Option<Point>,
    /// Raft index of the first entry. If a purge has removed all entries, `first` is the raft index of the next entry.
    first: u64,
    tail: VecDeque<CachedEntry>,
    tail_bytes: usize,
    tail_bytes_max: usize,
    /// The disk state has all entries before this raft index.
    written_end: u64,
    /// Number of the next append.
    append: u64,
    installed: Option<(EntryId, FenceState)>,
    vote: Option<Vote>,
    committed: Option<EntryId>,
    /// Number of operations since the log was opened.
    operations: u64,
    /// The value of `operations` when the group was last known to be durably absent from the stream.
    absent_at: Option<u64>,
}

impl Group {
    /// Creates a group from its state on disk.
    pub(crate) fn new(id: GroupId, disk_state: DiskState, tail_bytes_max: usize) -> Group {
        let checkpoint = disk_state.checkpoint();
        let end = checkpoint.last.map_or(0, |last| last.id.raft_index + 1);
        let first = disk_state.first();
        let (purged, last) = (checkpoint.purged, checkpoint.last);
        let (vote, committed) = (checkpoint.vote, checkpoint.committed);
        let absent_at = (!disk_state.exists()).then_some(0);
        let (disk_state, bounds) = (Arc::new(RwLock::new(disk_state)), Arc::<Bounds>::default());
        let state = GroupState {
            disk_state: disk_state.clone(),
            bounds: bounds.clone(),
            purged,
            last,
            first,
            tail: VecDeque::new(),
            tail_bytes: 0,
            tail_bytes_max,
            written_end: end,
            append: 0,
            installed: None,
            vote,
            committed,
            operations: 0,
            absent_at,
        };
        state.publish();
        Group { id, state: Mutex::new(state), disk_state, bounds }
    }

    /// The writer calls this method after it has added the entries of an append to the disk state. After this call, these entries may leave
    /// the tail.
    pub(crate) fn mark_written(&self, append: u64, operation: &Operation) {
        if let Operation::Append(entries) = operation {
            lock(&self.state).mark_written(append, entries.len());
        }
    }

    /// Drops the entries of this append and of all earlier ones from the tail, if they are written.
    pub(crate) fn evict(&self, append: u64) {
        let mut state = lock(&self.state);
        while state.tail.front().is_some_and(|cached| cached.append <= append)
            && state.tail_first() < state.written_end
        {
            state.drop_first_of_tail();
        }
        let entries = state.tail.len();
        if state.tail.capacity() > 4 * entries + 16 {
            state.tail.shrink_to(2 * entries);
        }
        state.publish();
    }

    /// Drops the cached entries and closes the segment files. After that, no entry can be read. The other parts of the state do not change.
    pub(crate) fn release(&self) {
        // After a panic, the state may be inconsistent. This is harmless, because no code reads the state after this call.
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        (state.tail, state.tail_bytes) = (VecDeque::new(), 0);
        *self.disk_state.write().unwrap_or_else(PoisonError::into_inner) = DiskState::default();
        state.publish();
    }
}

impl GroupState {
    pub(crate) fn state(&self) -> LogState {
        LogState {
            purged: self.purged.map(|point| point.id),
            last: self.last.map(|point| point.id),
            vote: self.vote,
            committed: self.committed,
            first_index: self.floor().map_or(0, |numbering| numbering.last_index + 1),
            last_index: self.end_numbering().map_or(0, |numbering| numbering.last_index),
        }
    }

    /// The numbering before the first entry. If the log was never purged, all values of this numbering are zero.
    fn floor(&self) -> Option<FenceState> {
        self.purged.map_or(Some(FenceState::default()), |point| point.numbering)
    }

    fn end_numbering(&self) -> Option<FenceState> {
        self.last.map_or(Some(FenceState::default()), |point| point.numbering)
    }

    /// The raft index after the last entry. If the log never had an entry, the value has no meaning.
    fn end(&self) -> u64 {
        self.last.map_or(self.first, |last| last.id.raft_index + 1)
    }

    fn is_empty(&self) -> bool {
        self.first == self.end()
    }

    fn tail_first(&self) -> u64 {
        self.end() - self.tail.len() as u64
    }

    fn publish(&self) {
        self.bounds.set_on_disk(self.first..self.tail_first());
    }

    /// Returns the id of entry `raft_index` and the numbering after it. The entry must be in the log or be the purge point. Otherwise
    /// returns `None`.
    pub(crate) fn point(&self, raft_index: u64) -> Option<Point> {
        if let Some(purged) = self.purged.filter(|purged| purged.id.raft_index == raft_index) {
            return Some(purged);
        }
        if raft_index < self.first || raft_index >= self.end() {
            return None;
        }
        match raft_index.checked_sub(self.tail_first()) {
            Some(at) => {
                let stored = &self.tail[at as usize];
                Some(Point { id: stored.entry().id(), numbering: stored.numbering })
            }
            None => read(&self.disk_state).index().point(raft_index),
        }
    }

    /// Checks new entries and writes their log indexes into their headers.
    pub(crate) fn assign_log_indexes(&self, entries: &mut [Entry]) -> io::Result<()> {
        let mut next = self.last.map(|last| last.id.raft_index + 1);
        let mut numbering = self.end_numbering();
        for entry in entries {
            if next.is_some_and(|next| next != entry.header.raft_index) {
                return Err(invalid(format!(
                    "entry {} leaves a gap: number {} was expected",
                    entry.id(),
                    next.unwrap_or_default()
                )));
            }
            next = Some(entry.header.raft_index + 1);
            let (after, first) = advance_numbering(numbering, &entry.header).map_err(invalid)?;
            numbering = after;
            entry.header.first_index = first.unwrap_or(0);
        }
        Ok(())
    }

    /// Appends entries that [`GroupState::assign_log_indexes`] has checked.
    fn append(&mut self, operation: &Arc<Operation>, entries: &[Entry]) {
        self.tail.reserve(entries.len());
        for (at, entry) in entries.iter().enumerate() {
            if self.last.is_none() {
                (self.first, self.written_end) = (entry.header.raft_index, entry.header.raft_index);
            }
            let (first, end) = (self.first, self.end());
            assert_eq!(entry.header.raft_index, end, "entries {first}..{end} are held: {entry} leaves a gap");
            let (numbering, _) = advance_numbering(self.end_numbering(), &entry.header)
                .expect("log indexes are assigned before the append");
            self.last = Some(Point { id: entry.id(), numbering });
            self.tail_bytes += cached_bytes(at, entry);
            let (operation, append) = (operation.clone(), self.append);
            self.tail.push_back(CachedEntry { operation, at, numbering, append });
        }
        self.append += 1;
        self.shrink_tail();
    }

    /// Number of the next append.
    pub(crate) fn next_append(&self) -> u64 {
        self.append
    }

    /// Notes that the disk state now has the entries of this append. A truncation may have removed some of these entries from the log in
    /// the meantime.
    fn mark_written(&mut self, append: u64, entries: usize) {
        let from = self.written_end.saturating_sub(self.tail_first()) as usize;
        let stored = self.tail.range(from.min(self.tail.len())..).take(entries);
        self.written_end += stored.take_while(|stored| stored.append == append).count() as u64;
        self.shrink_tail();
        self.publish();
    }

    /// Drops the oldest entries of the tail until the tail is within its size limit. Never drops an entry that is not written yet.
    fn shrink_tail(&mut self) {
        while self.tail_bytes > self.tail_bytes_max && self.tail_first() < self.written_end {
            self.drop_first_of_tail();
        }
    }

    fn drop_first_of_tail(&mut self) {
        if let Some(stored) = self.tail.pop_front() {
            self.tail_bytes -= cached_bytes(stored.at, stored.entry());
        }
    }

    /// Returns the operation for a truncation, or `None` if there are no entries to remove.
    pub(crate) fn truncate_operation(&self, last: Option<EntryId>) -> io::Result<Option<Operation>> {
        let Some(last) = last else {
            return Ok((!self.is_empty()).then_some(Operation::TruncateAfter(None)));
        };
        if self.is_empty() || last.raft_index >= self.end() {
            return Ok(None);
        }
        if self.purged.is_some_and(|purged| last.raft_index <= purged.id.raft_index)
            || last.raft_index < self.first
        {
            return Ok(Some(Operation::TruncateAfter(None)));
        }
        match self.point(last.raft_index) {
            Some(point) if point.id == last => {
                let has_later_entries = last.raft_index + 1 < self.end();
                lovebird_core::sometimes!(
                    has_later_entries,
                    "a follower truncates entries that conflict with the leader's log"
                );
                Ok(has_later_entries.then_some(Operation::TruncateAfter(Some(point))))
            }
            stored => Err(invalid(format!(
                "cannot cut the log after entry {last}: the log holds {} there",
                stored.map_or("nothing".to_owned(), |point| point.id.to_string())
            ))),
        }
    }

    fn truncate_after(&mut self, last: Option<Point>) {
        let end = last.map_or(self.first, |point| point.id.raft_index + 1);
        self.truncate_tail(end);
        self.last = last.or(self.purged);
        self.written_end = self.written_end.min(end);
        self.bounds.count_truncation();
    }

    /// Drops the cached entries from the raft index `end` on.
    fn truncate_tail(&mut self, end: u64) {
        let dropped = end + u64::from(planted::is(Bug::KeepCutEntry));
        while self.tail.back().is_some_and(|stored| stored.entry().header.raft_index >= dropped) {
            if let Some(stored) = self.tail.pop_back() {
                self.tail_bytes -= cached_bytes(stored.at, stored.entry());
            }
        }
    }

    /// Returns the operation for a purge, or `None` if there is nothing to purge.
    pub(crate) fn purge_operation(&self, upto: EntryId) -> io::Result<Option<Operation>> {
        if self.purged.is_some_and(|purged| upto.raft_index <= purged.id.raft_index) {
            return Ok(None);
        }
        let installed = self.installed.filter(|(id, _)| *id == upto).map(|(_, numbering)| numbering);
        let numbering = match self.point(upto.raft_index) {
            Some(stored) if stored.id.term != upto.term => {
                return Err(invalid(format!(
                    "cannot purge the log up to entry {upto}: the log holds {} there",
                    stored.id
                )));
            }
            Some(stored) => stored.numbering.or(installed),
            None if self.is_empty() || upto.raft_index >= self.end() => {
                lovebird_core::sometimes!("the log is purged beyond its end to install a snapshot");
                installed
            }
            None if upto.raft_index + 1 == self.first => self.floor(),
            None => {
                return Err(invalid(format!(
                    "cannot purge the log up to entry {upto}: the log begins at raft index {}, which leaves a gap",
                    self.first
                )));
            }
        };
        Ok(Some(Operation::PurgeUpTo(Point { id: upto, numbering })))
    }

    fn purge(&mut self, upto: Point) {
        let first = upto.id.raft_index + 1;
        while self.tail.front().is_some_and(|stored| stored.entry().header.raft_index < first) {
            self.drop_first_of_tail();
        }
        self.purged = Some(upto);
        self.first = first;
        self.written_end = self.written_end.max(first);
        if self.last.is_none_or(|last| last.id.raft_index <= upto.id.raft_index) {
            self.last = Some(upto);
        }
    }

    fn erase(&mut self) {
        (self.tail, self.tail_bytes, self.first, self.written_end) = (VecDeque::new(), 0, 0, 0);
        (self.purged, self.last, self.installed, self.vote, self.committed) = Default::default();
        self.bounds.count_truncation();
    }

    /// Returns the number that the next operation gets. Returns `None` if an erase would change nothing, even after a crash.
    pub(crate) fn next_erase(&mut self) -> Option<u64> {
        self.installed = None;
        (self.absent_at != Some(self.operations)).then_some(self.operations + 1)
    }

    /// Notes that the erase with this number is durable.
    pub(crate) fn mark_erased(&mut self, number: u64) {
        self.absent_at = Some(number);
    }

    /// Accepts a numbering from a snapshot. `last` is the last entry in the snapshot, and `numbering` is the numbering after this entry. If
    /// the log is already purged up to `last`, the log may not know this numbering yet. In this case, returns an operation that stores the
    /// numbering on disk.
    pub(crate) fn install(&mut self, last: EntryId, numbering: FenceState) -> io::Result<Option<Operation>> {
        let known = self.point(last.raft_index).filter(|point| point.id == last);
        match known {
            Some(Point { numbering: Some(counted), .. }) if counted != numbering => Err(invalid(format!(
                "the snapshot has the numbering {numbering:?} at entry {last}, but the log has {counted:?}"
            ))),
            Some(Point { numbering: None, .. }) if self.purged.is_some_and(|purged| purged.id == last) => {
                if !self.is_empty() {
                    return Err(invalid(format!(
                        "install the numbering at entry {last} before you append entries after it"
                    )));
                }
                Ok(Some(Operation::PurgeUpTo(Point { id: last, numbering: Some(numbering) })))
            }
            _ => {
                self.installed = Some((last, numbering));
                Ok(None)
            }
        }
    }

    /// Applies an operation to the state in memory. Before an append, call [`GroupState::assign_log_indexes`] for the new entries.
    pub(crate) fn apply(&mut self, operation: &Arc<Operation>) {
        self.operations += 1;
        match &**operation {
            Operation::Erase => self.erase(),
            Operation::Append(entries) => self.append(operation, entries),
            Operation::TruncateAfter(last) => self.truncate_after(*last),
            Operation::PurgeUpTo(point) => self.purge(*point),
            Operation::Vote(vote) => self.vote = Some(*vote),
            Operation::Committed(committed) => self.committed = *committed,
            Operation::Checkpoint(_) | Operation::Forward(_) => {
                unreachable!("only the writer creates checkpoints and copies")
            }
        }
        self.publish();
    }

    /// Reads entries from the tail, beginning with `raft_indexes.start`. Does not copy their content. Stops when the total size of the
    /// entries reaches `bytes_max`. Returns `None` if the first entry is not in the tail.
    pub(crate) fn read_tail(
        &self,
        raft_indexes: Range<u64>,
        bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Option<()> {
        let from = raft_indexes.start.checked_sub(self.tail_first())? as usize;
        let to = raft_indexes.end.min(self.end()).saturating_sub(self.tail_first()) as usize;
        let mut bytes = 0;
        for stored in self.tail.range(from.min(to)..to) {
            out.push(stored.entry().clone());
            bytes += stored.entry().encoded_bytes();
            if bytes >= bytes_max {
                break;
            }
        }
        Some(())
    }

    /// Raft index of the first entry.
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    pub(crate) fn numbering_at(&self, raft_index: u64) -> Option<FenceState> {
        self.point(raft_index)?.numbering
    }

    /// Raft index of the entry that contains the record `log_index`.
    pub(crate) fn find(&self, log_index: u64) -> Option<u64> {
        if log_index <= self.floor()?.last_index || log_index > self.end_numbering()?.last_index {
            return None;
        }
        let last_index = |stored: &CachedEntry| stored.numbering.map_or(0, |numbering| numbering.last_index);
        let before_tail = match self.tail_first().checked_sub(1) {
            Some(raft_index) => self.numbering_at(raft_index).map_or(0, |numbering| numbering.last_index),
            None => 0,
        };
        if log_index <= before_tail {
            return read(&self.disk_state).index().find(log_index);
        }
        let at = self.tail.partition_point(|stored| last_index(stored) < log_index);
        (at < self.tail.len()).then(|| self.tail_first() + at as u64)
    }
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}
