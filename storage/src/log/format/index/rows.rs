//! Encodes and decodes the rows of a segment index. The parent module describes their format.

use lovebird_core::format::entry::EntryId;
use lovebird_core::format::fence::FenceState;

use super::{Row, SegmentIndex};

/// Returns the two integers of an entry's row that describe how the entry changes the numbering. The first integer is 0 if the numbering
/// does not change. Otherwise the first integer is 1 plus the increase of the last log index. The second integer is the increase of log
/// time. Returns `None` if a row cannot describe the change.
pub(super) fn change(before: Option<FenceState>, after: Option<FenceState>) -> Option<(u64, u64)> {
    if before == after {
        return Some((0, 0));
    }
    let (before, after) = (before?, after?);
    let follows = after.token == before.token
        && after.term == before.term
        && after.position == before.position + 1
        && after.last_index >= before.last_index
        && after.time >= before.time;
    follows.then(|| (after.last_index - before.last_index + 1, after.time - before.time))
}

/// Iterates over the entries of a segment index.
pub(super) struct RowCursor<'a> {
    pub(super) segment_index: &'a SegmentIndex,
    /// The next anchor.
    pub(super) anchor: usize,
    /// Offset of the next row.
    pub(super) at: usize,
    pub(super) last: Option<Row>,
}

impl RowCursor<'_> {
    pub(super) fn take(&mut self) -> Option<Row> {
        let rows = &self.segment_index.rows;
        let row = match self.segment_index.anchors.get(self.anchor) {
            Some(anchor) if anchor.at as usize == self.at => {
                self.anchor += 1;
                Row {
                    id: EntryId::new(anchor.term, anchor.raft_index),
                    offset: anchor.offset,
                    bytes: u32::try_from(get_varint(rows, &mut self.at)?).ok()?,
                    numbering: anchor.after,
                }
            }
            _ => {
                let last = self.last?;
                let gap = get_varint(rows, &mut self.at)?;
                let bytes = u32::try_from(get_varint(rows, &mut self.at)?).ok()?;
                let records = get_varint(rows, &mut self.at)?;
                let mut numbering = last.numbering;
                if records > 0 {
                    let time = get_varint(rows, &mut self.at)?;
                    let before = numbering?;
                    numbering = Some(FenceState {
                        position: before.position.checked_add(1)?,
                        last_index: before.last_index.checked_add(records - 1)?,
                        time: before.time.checked_add(time)?,
                        ..before
                    });
                }
                let offset = last.offset.checked_add(u64::from(last.bytes))?.checked_add(gap)?;
                Row { id: EntryId::new(last.id.term, last.id.raft_index + 1), offset, bytes, numbering }
            }
        };
        self.last = Some(row);
        Some(row)
    }
}

pub(super) fn put_varint(rows: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        rows.push(value as u8 | 0x80);
        value >>= 7;
    }
    rows.push(value as u8);
}

fn get_varint(rows: &[u8], at: &mut usize) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rows.get(*at)?;
        *at += 1;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}
