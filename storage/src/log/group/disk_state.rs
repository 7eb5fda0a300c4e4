//! The disk state of a group: the group's state after the last written frame, and the positions of its entries on disk.
//!
//! The group's state in memory may be newer than its disk state. The disk state says which segments may be removed and where each entry is
//! on disk. For the head of a new segment, the disk state provides the group's checkpoint. The writer updates the disk state after each
//! write. When a log is opened, the replay builds the disk state with the same functions.

use std::ops::Range;
use std::sync::Arc;

use lovebird_core::format::entry::Entry;
use lovebird_core::format::fence::FenceState;
use lovebird_core::format::identity::GroupId;

use crate::log::format::footer::GroupFooter;
use crate::log::format::index::{EntryPosition, Index, SegmentIndex};
use crate::log::format::operation::{Checkpoint, Forward, Operation, Point, advance_numbering};
use crate::log::format::segment::Segment;

/// The disk state of a group. The module's documentation explains it.
#[derive(Default)]
pub(crate) struct DiskState {
    checkpoint: Checkpoint,
    index: Index,
    /// A log that was never purged must have all entries from this raft index on. It is 0 if the group had entries in a removed segment,
    /// and no later operation says where the log begins. With `None`, the log may begin at any raft index.
    floor: Option<u64>,
    /// Whether the stream has an operation of this group since the group was last erased.
    exists: bool,
}

impl DiskState {
    /// The group's state after the last operation on disk.
    pub(crate) fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// Whether heads and footers must list this group.
    pub(crate) fn exists(&self) -> bool {
        self.exists
    }

    /// Positions of the entries. The index may still begin with some purged entries.
    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    /// Raft index of the first entry. If a purge has removed all entries, this is the raft index of the next entry.
    pub(crate) fn first(&self) -> u64 {
        match self.checkpoint.purged {
            Some(purged) => purged.id.raft_index + 1,
            None => self.floor.into_iter().chain(self.index.first()).min().unwrap_or(0),
        }
    }

    /// Size of the entries that are neither purged nor truncated.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.index.entry_bytes(self.first())
    }

    /// Size of those that lie in this segment.
    pub(crate) fn live_bytes_in(&self, segment: u64) -> u64 {
        self.index.entry_bytes_in(segment, self.first())
    }

    /// The numbering from which the numbering after entry `raft_index` was computed.
    pub(crate) fn numbering_before(&self, raft_index: u64) -> Option<FenceState> {
        // A purge point may have got its numbering later. The entries that already followed it still have none.
        self.index.point(raft_index)?.numbering?;
        let previous = raft_index.checked_sub(1).and_then(|previous| self.index.point(previous));
        previous.or(self.checkpoint.purged).map_or(Some(FenceState::default()), |point| point.numbering)
    }

    /// The group's part of the footer of the last segment, which has this number.
    pub(crate) fn footer(&self, group: GroupId, segment: u64) -> GroupFooter<&SegmentIndex> {
        let parts = self.index.in_segment(segment).collect();
        GroupFooter { group, checkpoint: self.checkpoint.clone(), first: Some(self.first()), parts }
    }

    /// Applies an operation from `segment`. `offset` is the position in the file directly after the operation's header.
    ///
    /// # Errors
    /// Fails if there is a gap before an entry, or if an entry has a wrong log index. The error is a sentence that gives the reason.
    pub(crate) fn apply(
        &mut self,
        operation: &Operation,
        segment: &Arc<Segment>,
        mut offset: u64,
    ) -> Result<(), String> {
        self.exists = true;
        match operation {
            Operation::Erase => *self = DiskState::default(),
            Operation::Append(entries) => {
                for entry in entries {
                    let before = match self.checkpoint.last {
                        Some(last) if last.id.raft_index + 1 != entry.header.raft_index => {
                            return Err(format!("entry {} does not follow entry {}", entry.id(), last.id));
                        }
                        Some(last) => last.numbering,
                        None => Some(FenceState::default()),
                    };
                    let numbering = self.push(entry, before, segment, &mut offset)?;
                    self.checkpoint.last = Some(Point { id: entry.id(), numbering });
                }
            }
            Operation::Forward(forward) => {
                self.begin_at(forward.first);
                let raft_indexes = self.check_forward(forward)?;
                self.index.remove(raft_indexes);
                offset += forward.prefix_bytes();
                let mut numbering = forward.before;
                for entry in &forward.entries {
                    numbering = self.push(entry, numbering, segment, &mut offset)?;
                }
                // Only purged entries may be left in the old place.
                self.begin_at(forward.first);
            }
            Operation::TruncateAfter(last) => {
                self.checkpoint.last = last.or(self.checkpoint.purged);
                self.index.truncate(last.map_or(0, |point| point.id.raft_index + 1));
                self.drop_purged();
                if self.checkpoint.last.is_none() {
                    self.floor = None;
                }
            }
            Operation::PurgeUpTo(point) => {
                self.checkpoint.purged = Some(*point);
                if self.checkpoint.last.is_none_or(|last| last.id.raft_index <= point.id.raft_index) {
                    self.checkpoint.last = Some(*point);
                }
                self.drop_purged();
            }
            Operation::Vote(vote) => self.checkpoint.vote = Some(*vote),
            Operation::Committed(committed) => self.checkpoint.committed = *committed,
            Operation::Checkpoint(checkpoint) => {
                self.floor = checkpoint.last.map(|_| 0);
                self.checkpoint = checkpoint.clone();
                self.index.clear();
            }
        }
        Ok(())
    }

    /// Adds the entry at `offset` to the index, and moves `offset` behind it. Returns the numbering after the entry.
    fn push(
        &mut self,
        entry: &Entry,
        before: Option<FenceState>,
        segment: &Arc<Segment>,
        offset: &mut u64,
    ) -> Result<Option<FenceState>, String> {
        let (after, first) = advance_numbering(before, &entry.header)?;
        if entry.header.first_index != first.unwrap_or(0) {
            return Err(format!("entry {} has records that count, but no log index", entry.id()));
        }
        let bytes = entry.encoded_bytes();
        let position = EntryPosition { id: entry.id(), offset: *offset, bytes: bytes as u32 };
        self.index.push(segment, position, before, after);
        *offset += bytes as u64;
        Ok(after)
    }

    /// Checks that copies fit into the log, and match the originals as far as these are known. Returns the raft indexes of the copies.
    pub(crate) fn check_forward(&self, forward: &Forward) -> Result<Range<u64>, String> {
        let from = forward.entries.first().ok_or("no entry is written forward")?.header.raft_index;
        let previous = from.checked_sub(1).and_then(|previous| self.index.point(previous));
        let mut fits = from >= forward.first
            && self.checkpoint.purged.is_none_or(|purged| purged.id.raft_index < forward.first)
            && previous.is_none_or(|previous| previous.numbering == forward.before);
        let (mut next, mut copy) = (from, None::<Point>);
        for entry in &forward.entries {
            fits &= entry.header.raft_index == next;
            next = next.saturating_add(1);
            let before = copy.map_or(forward.before, |copy| copy.numbering);
            copy = Some(Point { id: entry.id(), numbering: advance_numbering(before, &entry.header)?.0 });
        }
        let last = self.checkpoint.last.filter(|last| last.id.raft_index >= next - 1);
        let original = self.index.point(next - 1).or(last.filter(|last| last.id.raft_index == next - 1));
        if !fits || last.is_none() || original.is_some_and(|original| Some(original) != copy) {
            return Err(format!("the copies of entries {from} to {} do not match the log", next - 1));
        }
        Ok(from..next)
    }

    /// Applies a whole segment at once. The footer of the segment provides the group's state at the segment's end, and the positions of its
    /// entries.
    pub(crate) fn apply_footer(&mut self, GroupFooter { checkpoint, first, parts, .. }: GroupFooter) {
        self.exists = true;
        self.index.truncate(checkpoint.last.map_or(0, |last| last.id.raft_index + 1));
        parts.into_iter().for_each(|part| self.index.push_segment(part));
        self.checkpoint = checkpoint;
        self.drop_purged();
        match first {
            _ if self.checkpoint.last.is_none() => self.floor = None,
            Some(first) => self.begin_at(first),
            None => {}
        }
    }

    /// Notes that the log begins at the raft index `first`.
    fn begin_at(&mut self, first: u64) {
        self.floor = Some(first);
        if let Some(before) = first.checked_sub(1) {
            self.index.purge(before);
        }
    }

    fn drop_purged(&mut self) {
        if let Some(purged) = self.checkpoint.purged {
            self.index.purge(purged.id.raft_index);
        }
    }

    /// Returns the first raft indexes of missing entries. The log should contain these entries, but no segment has them.
    pub(crate) fn missing(&self) -> Option<Range<u64>> {
        self.index.first_gap(self.first()..self.checkpoint.last?.id.raft_index + 1)
    }
}
