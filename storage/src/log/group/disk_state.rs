//! The disk state of a group: the group's state after the last written frame, and the positions of its entries on disk.
//!
//! The group's state in memory may be newer than its disk state. The disk state says which segments may be removed and where each entry is
//! on disk. For the head of a new segment, the disk state provides the group's checkpoint. The writer updates the disk state after each
//! write. When a log is opened, the replay builds the disk state with the same functions.

use std::ops::Range;
use std::sync::Arc;

use lovebird_core::format::fence::FenceState;

use crate::log::format::index::{EntryPosition, Index, SegmentIndex};
use crate::log::format::operation::{Checkpoint, Operation, Point, advance_numbering};
use crate::log::format::segment::Segment;

/// The disk state of a group. The module's documentation explains it.
#[derive(Default)]
pub(crate) struct DiskState {
    checkpoint: Checkpoint,
    index: Index,
    /// The group's last entry at the time when the oldest segment began. This entry was in an earlier segment, which is removed now. `None`
    /// if the group had no entries at that time, or if a later truncation has removed all entries of the group. With `None`, the log may
    /// begin at any raft index.
    floor: Option<Point>,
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

    /// Number of the first segment that contains an entry of this group.
    pub(crate) fn first_segment(&self) -> Option<u64> {
        self.index.first_segment()
    }

    /// Applies an operation from `segment`. If the operation has entries, `offset` is the position of the first entry in the file.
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
                    let (after, first) = advance_numbering(before, &entry.header)?;
                    if entry.header.first_index != first.unwrap_or(0) {
                        return Err(format!("entry {} has records that count, but no log index", entry.id()));
                    }
                    let bytes = entry.encoded_bytes();
                    let position = EntryPosition { id: entry.id(), offset, bytes: bytes as u32 };
                    self.index.push(segment, position, before, after);
                    self.checkpoint.last = Some(Point { id: entry.id(), numbering: after });
                    offset += bytes as u64;
                }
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
                self.floor = checkpoint.last;
                self.checkpoint = checkpoint.clone();
                self.index.clear();
            }
        }
        Ok(())
    }

    /// Applies a whole segment at once. The footer of the segment provides the group's state at the segment's end, and the positions of its
    /// entries.
    pub(crate) fn apply_footer(&mut self, checkpoint: Checkpoint, segment_index: Option<SegmentIndex>) {
        self.exists = true;
        match segment_index {
            Some(segment_index) => self.index.push_segment(segment_index),
            None => self.index.truncate(checkpoint.last.map_or(0, |last| last.id.raft_index + 1)),
        }
        self.checkpoint = checkpoint;
        self.drop_purged();
    }

    fn drop_purged(&mut self) {
        if let Some(purged) = self.checkpoint.purged {
            self.index.purge(purged.id.raft_index);
        }
    }

    /// Returns `true` if entries of the group are missing: their segment was removed, but the entries were not purged. Such a log is valid
    /// only if a later operation removes all entries of the group. A footer does not say whether there is such an operation.
    pub(crate) fn must_be_emptied(&self) -> bool {
        self.floor.is_some() && self.checkpoint.purged.is_none()
    }

    /// Returns the raft indexes of the missing entries. The log should contain these entries, but no segment has them.
    pub(crate) fn missing(&self) -> Option<Range<u64>> {
        let last = self.checkpoint.last?;
        let first_stored = self.index.first().unwrap_or(last.id.raft_index + 1);
        let first_expected = match (self.checkpoint.purged, self.floor) {
            (Some(purged), _) => purged.id.raft_index + 1,
            (None, Some(_)) => 0,
            // A log that was never purged may begin at any raft index. So no entry is missing before the first entry.
            (None, None) => first_stored,
        };
        (first_stored > first_expected).then_some(first_expected..first_stored)
    }
}
