//! Writes entries forward: copies them from the oldest segment to the last one, so that the log can remove the oldest segment. Without
//! this, one entry of a quiet group would keep all later segments on disk. An entry is *live* if it is neither purged nor truncated.
//!
//! # The rule
//!
//! The log writes forward if it has at least two groups, and its full segments are larger than one segment plus three times the live
//! entries. So when the log has no more work, its segments need at most **three times the live entries plus two segments**. Spare files
//! need extra space ([`Prepare`](crate::log::Prepare)).
//!
//! "One segment" is the size that a new segment would get now, which is an eighth of the free space on a nearly full disk. So purged entries
//! cannot fill a small disk. And the log leaves a segment only while its live entries take at most half of the free space, so the copies cannot
//! fill the disk either.
//!
//! The log copies a live entry at most once in each pass over its segments, and at most a third of these segments is live. So on average,
//! the log copies at most one byte for every two bytes that it writes for other reasons.
//!
//! The log also writes forward to leave a damaged segment ([`crate::log::scrub`]), with any number of groups. And after a name was
//! deleted, or a retention has purged on a nearly full disk, it makes one pass over all full segments, if that frees at least one segment and a quarter of what it copies.
//!
//! # The pace
//!
//! The copies travel in the frames of normal writes, and share their syncs. An idle log writes frames that contain only copies. Each frame
//! has a budget: 256 KiB, or twice the size of the frame's other operations if that is more. The budget also limits the number of reads.
//! So an append waits for at most one budget, and the copies keep up with a busy log. During a pass, such a log exceeds the limit above by
//! the bytes that it writes in this time: half of the live entries, or more if they are small and scattered.
//!
//! # Why this is safe
//!
//! The writer plans the copies from the disk state, and puts them first in the next frame. Only the writer changes the disk state. So the
//! copies are current at their place in the stream, even if a truncation, a purge or an erase is already queued. The log removes a segment
//! only when the whole stream is durable. A read that has already found an entry in the old segment keeps this file open.

use std::sync::Arc;

use lovebird_core::planted::{self, Bug};

use super::usage::Usage;
use crate::log::format::index::Extent;
use crate::log::format::operation::{Forward, Operation, advance_numbering};
use crate::log::group::Group;
use crate::log::read::{self, ReadError};
use crate::sync::read;

/// The full segments may be this many times as large as the live entries.
const LIVE_FACTOR: u64 = 3;

/// After a deletion, the log copies at most this many bytes to free one.
const COPIES_PER_FREED_BYTE: u64 = 4;

/// The smallest budget of a frame, in bytes.
const BUDGET_BYTES_MIN: usize = 256 << 10;

/// A read at a new position uses this much of the budget, in addition to the size of its entries.
const READ_COST_BYTES: usize = 2 << 10;

/// Decides which entries the next frame writes forward.
pub(crate) struct Forwarder {
    /// The size of a new segment, at the last purge or new segment.
    pub(crate) segment_bytes: u64,
    /// The last segment with an operation of a caller. Later segments contain only copies. To copy those again would never end.
    last_written: u64,
    /// The last segment at the time when a read failed. The next attempt waits for a new segment.
    failed_in: Option<u64>,
    /// All segments up to this one must be emptied, because of damage or a deletion.
    last_to_leave: u64,
}

impl Forwarder {
    /// `current` is the number of the last segment.
    pub(crate) fn new(segment_bytes: u64, current: u64) -> Forwarder {
        Forwarder { segment_bytes, last_written: current, failed_in: None, last_to_leave: 0 }
    }

    /// Empties all segments up to this one. Their damaged entries may be mended or erased now, so an earlier failure no longer counts.
    pub(crate) fn leave(&mut self, last: u64) {
        (self.last_to_leave, self.failed_in) = (self.last_to_leave.max(last), None);
    }

    /// Empties all full segments, if that frees enough. The last segment has the number `current`, and holds `current_bytes`.
    pub(crate) fn compact(&mut self, usage: &mut Usage, current: u64, current_bytes: u64) {
        let live = usage.live_bytes();
        let unused = (usage.sealed_bytes() + current_bytes).saturating_sub(live);
        if unused >= self.segment_bytes.max(live / COPIES_PER_FREED_BYTE) {
            self.leave(current - 1);
        }
    }

    /// Whether this segment must be emptied, whatever the rule says.
    pub(crate) fn leaves(&self, segment: u64) -> bool {
        segment <= self.last_to_leave
    }

    /// Notes that the writer has written an operation of a caller to this segment.
    pub(crate) fn note_write(&mut self, segment: u64) {
        self.last_written = segment;
    }

    /// Applies the rule in the module's documentation.
    pub(crate) fn is_due(&self, usage: &mut Usage) -> bool {
        let surplus = usage.sealed_bytes().saturating_sub(self.segment_bytes);
        usage.groups() > 1 && surplus > 0 && surplus > LIVE_FACTOR * usage.live_bytes()
    }

    /// Reads the entries that the next frame should write forward. `oldest` and `current` are the numbers of the first and the last
    /// segment. `batch_bytes` is the size of the frame's other operations, and `free_bytes` measures the disk.
    pub(crate) fn plan(
        &mut self,
        usage: &mut Usage,
        (oldest, current): (u64, u64),
        batch_bytes: usize,
        free_bytes: impl FnOnce() -> Option<u64>,
    ) -> Vec<(Arc<Group>, Operation)> {
        let mut copies = Vec::new();
        let may_copy = oldest < self.last_written && self.failed_in != Some(current);
        if !may_copy || !(self.is_due(usage) || self.leaves(oldest)) || planted::is(Bug::FreeSegmentEarly) {
            return copies;
        }
        if free_bytes().is_some_and(|free| usage.live_bytes_in(oldest) > free / 2) {
            return copies;
        }
        let mut budget = BUDGET_BYTES_MIN.max(2 * batch_bytes);
        for (_, group) in usage.by_oldest_segment().take_while(|(segment, _)| *segment == oldest) {
            match copy(group, (oldest, current), &mut budget) {
                Ok(forward) => copies.push((group.clone(), Operation::Forward(forward))),
                Err(reason) => {
                    // The group may never need these entries again. If it does, its read reports the damage.
                    tracing::error!(
                        group = group.id,
                        reason,
                        "cannot copy entries out of the oldest segment, so the log keeps growing; check it with `lovebird-log verify`"
                    );
                    self.failed_in = Some(current);
                    break;
                }
            }
            if budget == 0 {
                break;
            }
        }
        lovebird_core::sometimes!(!copies.is_empty(), "the log writes entries forward to free a segment");
        copies
    }
}

/// Reads consecutive live entries of a group, beginning in the segment `oldest`. Reads at least one entry, and reduces the budget.
fn copy(group: &Group, (oldest, current): (u64, u64), budget: &mut usize) -> Result<Forward, String> {
    let mut extents = Vec::new();
    let disk_state = read(&group.disk_state);
    let (first, index) = (disk_state.first(), disk_state.index());
    let run = index.run_to_forward(oldest, current).ok_or("the group has no entry in this segment")?;
    let from = run.start.max(first);
    index.extents(from..run.end, *budget, &mut extents);
    let affordable = spend(&extents, budget);
    let mut forward = Forward { first, before: disk_state.numbering_before(from), entries: Vec::new() };
    read::extents(&extents[..affordable], &mut forward.entries).map_err(|failure| match failure {
        ReadError::Disk(error) => error.to_string(),
        ReadError::Unknown(refusal) => refusal.to_string(),
        ReadError::Damaged { segment, offset, what, .. } => {
            format!("{} is damaged at byte {offset}: {what}", segment.path.display())
        }
    })?;
    // Never write an operation that the next start would refuse.
    disk_state.check_forward(&forward)?;
    if planted::is(Bug::ForwardLosesEntry) && from == first && forward.entries.len() > 1 {
        let lost = forward.entries.remove(0);
        (forward.first, forward.before) = (first + 1, advance_numbering(forward.before, &lost.header)?.0);
    }
    Ok(forward)
}

/// Reduces the budget by the cost of the first extents, until it is used up. Returns the number of these extents.
fn spend(extents: &[Extent], budget: &mut usize) -> usize {
    let mut previous_end = None;
    for (at, extent) in extents.iter().enumerate() {
        if *budget == 0 {
            return at;
        }
        // One read covers extents that are close together.
        let gap = previous_end
            .filter(|(segment, _)| *segment == extent.segment.number)
            .and_then(|(_, end)| extent.offset.checked_sub(end));
        let seek_cost = gap.map_or(READ_COST_BYTES, |gap| READ_COST_BYTES.min(gap as usize));
        *budget = budget.saturating_sub(extent.bytes + seek_cost);
        previous_end = Some((extent.segment.number, extent.offset + extent.bytes as u64));
    }
    extents.len()
}
