//! Index of a group's entries. For each entry, the index has the position on disk and the numbering after the entry. The index needs only a
//! few bytes for each entry.
//!
//! The index contains only entries that are written to disk. The group may have newer entries in memory. A [`SegmentIndex`] describes
//! entries in one segment. Some entries have an [`Anchor`], which contains all facts about the entry. Among [`ANCHOR_ENTRIES`] consecutive
//! entries, at least one has an anchor. An entry also has an anchor if the short form below cannot describe the entry. For all other
//! entries, the index stores only the difference from the previous entry. A lookup finds the last anchor before the entry and reads forward
//! from this anchor. Each entry is a row of variable-length integers. Each byte of such an integer holds seven bits of the value. The first
//! byte holds the lowest seven bits. If more bytes follow, the top bit of the byte is set. A row contains:
//!
//! - For an entry with an anchor: the length of the entry in bytes.
//! - For any other entry: first the number of bytes between the previous entry and this entry, then the length of this entry. If the entry
//!   does not change the numbering, a 0 follows. Otherwise two integers follow: 1 plus the increase of the last log index, and the increase
//!   of log time. (An entry without records can also change the numbering, for example an entry that opens sessions.)
//!
//! The footer of a sealed segment ([`super::footer`]) contains the segment index in the same form. So the log can load the segment index
//! without conversion when it opens.
//!
//! # Invariants
//!
//! 1. The raft indexes within a segment index are consecutive. In an open log, there is no gap between two segment indexes either. During a
//!    replay there may be gaps, which entries that were written forward fill later.
//! 2. Within a segment index, each entry has a greater offset than the previous one, because segments are append-only.
//! 3. The segment indexes are ordered by raft index. After entries were written forward, this is not the order of the segments, and one
//!    segment may have several segment indexes.

mod rows;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use lovebird_core::format::entry::EntryId;
use lovebird_core::format::fence::FenceState;

use self::rows::{RowCursor, change, put_varint};
use super::operation::Point;
use super::segment::Segment;
use crate::disk::SECTOR_BYTES;

/// Among this number of consecutive entries, at least one has an anchor.
const ANCHOR_ENTRIES: u64 = 128;

/// When an [`Extent`] reaches this size in bytes, the next entry begins a new extent. The log first reads an extent and then verifies it.
/// An extent of this size fits into the processor's cache, so the log can verify the extent quickly.
const EXTENT_BYTES: usize = 128 << 10;

/// A segment index with at most this many bytes of entries is written forward together with the entries before it.
const SMALL_PART_BYTES: u64 = 4 << 10;

/// All facts about one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Anchor {
    pub(crate) raft_index: u64,
    pub(crate) term: u64,
    /// Offset of the entry in the file.
    pub(crate) offset: u64,
    /// The log index of the last record before the entry.
    pub(crate) before: u64,
    /// The numbering after the entry.
    pub(crate) after: Option<FenceState>,
    /// Offset of the entry's row in the segment index's bytes.
    pub(crate) at: u32,
}

/// The position of an entry that is added to the index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryPosition {
    pub(crate) id: EntryId,
    pub(crate) offset: u64,
    pub(crate) bytes: u32,
}

/// One entry, decoded from its row.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Row {
    pub(crate) id: EntryId,
    pub(crate) offset: u64,
    pub(crate) bytes: u32,
    pub(crate) numbering: Option<FenceState>,
}

/// Entries of the same term that follow each other in a file without gaps.
#[derive(Clone)]
pub(crate) struct Extent {
    pub(crate) segment: Arc<Segment>,
    pub(crate) offset: u64,
    pub(crate) bytes: usize,
    pub(crate) first: EntryId,
    pub(crate) entries: usize,
}

/// Consecutive entries of a group in one segment.
pub(crate) struct SegmentIndex {
    segment: Arc<Segment>,
    anchors: Vec<Anchor>,
    rows: Vec<u8>,
    /// The raft index after the last entry, and the offset in the file where the last entry ends.
    end: u64,
    file_end: u64,
    /// Size of all entries together.
    entry_bytes: u64,
}

/// A group's entries in all segments, ordered by raft index.
#[derive(Default)]
pub(crate) struct Index {
    segments: VecDeque<SegmentIndex>,
}

impl SegmentIndex {
    fn new(segment: Arc<Segment>) -> SegmentIndex {
        SegmentIndex { segment, anchors: Vec::new(), rows: Vec::new(), end: 0, file_end: 0, entry_bytes: 0 }
    }

    /// Loads a segment index from a footer. Returns `None` if the data is inconsistent. If this version wrote the footer and the checksum
    /// is correct, the data is always consistent.
    pub(crate) fn load(
        segment: Arc<Segment>,
        anchors: Vec<Anchor>,
        rows: Vec<u8>,
        end: u64,
    ) -> Option<SegmentIndex> {
        let mut segment_index = SegmentIndex { segment, anchors, rows, end, file_end: 0, entry_bytes: 0 };
        let first = segment_index.anchors.first()?.raft_index;
        let ordered = segment_index.anchors.is_sorted_by(|a, b| a.raft_index < b.raft_index && a.at < b.at);
        if !ordered || segment_index.anchors.last()?.raft_index >= end {
            return None;
        }
        let mut cursor = segment_index.all();
        let (mut file_end, mut entry_bytes) = (0, 0);
        for raft_index in first..end {
            let row = cursor.take()?;
            if row.id.raft_index != raft_index || row.offset < file_end {
                return None;
            }
            file_end = row.offset.checked_add(u64::from(row.bytes))?;
            entry_bytes += u64::from(row.bytes);
        }
        if cursor.at != segment_index.rows.len() || cursor.anchor != segment_index.anchors.len() {
            return None;
        }
        (segment_index.file_end, segment_index.entry_bytes) = (file_end, entry_bytes);
        Some(segment_index)
    }

    pub(crate) fn anchors(&self) -> &[Anchor] {
        &self.anchors
    }

    pub(crate) fn rows(&self) -> &[u8] {
        &self.rows
    }

    /// The raft index after the last entry.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// Whether both segment indexes describe the same entries. Their bytes may differ.
    pub(crate) fn has_same_entries(&self, other: &SegmentIndex) -> bool {
        let raft_indexes = self.first()..self.end;
        let (mut ours, mut theirs) = (self.all(), other.all());
        raft_indexes == (other.first()..other.end)
            && raft_indexes.into_iter().all(|_| ours.take() == theirs.take())
    }

    fn all(&self) -> RowCursor<'_> {
        RowCursor { segment_index: self, anchor: 0, at: 0, last: None }
    }

    /// Raft index of the first entry.
    pub(crate) fn first(&self) -> u64 {
        self.anchors.first().map_or(self.end, |anchor| anchor.raft_index)
    }

    fn push(&mut self, position: EntryPosition, before: Option<FenceState>, after: Option<FenceState>) {
        let change = self.anchors.last().and_then(|anchor| {
            let near = anchor.term == position.id.term
                && position.id.raft_index - anchor.raft_index < ANCHOR_ENTRIES;
            near.then(|| change(before, after)).flatten()
        });
        match change {
            Some((records, time)) => {
                put_varint(&mut self.rows, position.offset - self.file_end);
                put_varint(&mut self.rows, position.bytes.into());
                put_varint(&mut self.rows, records);
                if records > 0 {
                    put_varint(&mut self.rows, time);
                }
            }
            None => {
                self.anchors.push(Anchor {
                    raft_index: position.id.raft_index,
                    term: position.id.term,
                    offset: position.offset,
                    before: before.map_or(0, |before| before.last_index),
                    after,
                    at: u32::try_from(self.rows.len()).expect("a segment's index is far below 4 GiB"),
                });
                put_varint(&mut self.rows, position.bytes.into());
            }
        }
        self.end = position.id.raft_index + 1;
        self.file_end = position.offset + u64::from(position.bytes);
        self.entry_bytes += u64::from(position.bytes);
    }

    /// Size of the entries before `raft_index`.
    fn bytes_before(&self, raft_index: u64) -> u64 {
        // Add up the shorter side.
        let (first, middle) = (self.first(), raft_index.clamp(self.first(), self.end));
        let sum = |mut cursor: RowCursor, rows: Range<u64>| -> u64 {
            rows.filter_map(|_| cursor.take()).map(|row| u64::from(row.bytes)).sum()
        };
        if middle - first <= self.end - middle {
            return sum(self.all(), first..middle);
        }
        self.entry_bytes - sum(self.cursor(middle), middle..self.end)
    }

    /// Removes and returns the entries from `raft_index` on. Both parts must contain at least one entry.
    fn split_off(&mut self, raft_index: u64) -> SegmentIndex {
        let kept_bytes = self.bytes_before(raft_index);
        let mut cursor = self.cursor(raft_index - 1);
        let last = cursor.take().expect("at least one entry remains");
        let (kept_rows, kept_anchors) = (cursor.at, cursor.anchor);
        let Row { id, offset, bytes, numbering } = cursor.take().expect("at least one entry is split off");
        // The first entry of the new part needs an anchor. The rows after it stay as they are.
        let mut rest = SegmentIndex::new(self.segment.clone());
        rest.push(EntryPosition { id, offset, bytes }, last.numbering, numbering);
        let moved =
            |anchor: &Anchor| Anchor { at: anchor.at - cursor.at as u32 + rest.rows.len() as u32, ..*anchor };
        rest.anchors.extend(self.anchors[cursor.anchor..].iter().map(moved));
        rest.rows.extend_from_slice(&self.rows[cursor.at..]);
        (rest.end, rest.file_end, rest.entry_bytes) =
            (self.end, self.file_end, self.entry_bytes - kept_bytes);
        self.rows.truncate(kept_rows);
        self.anchors.truncate(kept_anchors);
        (self.end, self.file_end, self.entry_bytes) =
            (raft_index, last.offset + u64::from(last.bytes), kept_bytes);
        rest
    }

    /// Iterates over the entries, beginning with entry `raft_index`. This entry must be in the segment index.
    fn cursor(&self, raft_index: u64) -> RowCursor<'_> {
        let anchor = self.anchors.partition_point(|anchor| anchor.raft_index <= raft_index) - 1;
        let mut cursor =
            RowCursor { segment_index: self, anchor, at: self.anchors[anchor].at as usize, last: None };
        for _ in self.anchors[anchor].raft_index..raft_index {
            cursor.take();
        }
        cursor
    }
}

impl Index {
    /// Raft index of the first entry.
    pub(crate) fn first(&self) -> Option<u64> {
        self.segments.front().map(SegmentIndex::first)
    }

    /// The raft index after the last entry.
    pub(crate) fn end(&self) -> Option<u64> {
        self.segments.back().map(SegmentIndex::end)
    }

    /// Number of the oldest segment that holds an entry.
    pub(crate) fn oldest_segment(&self) -> Option<u64> {
        self.segments.iter().map(|segment_index| segment_index.segment.number).min()
    }

    /// Returns the entries in `segment`.
    pub(crate) fn in_segment(&self, segment: u64) -> impl Iterator<Item = &SegmentIndex> {
        self.segments.iter().filter(move |segment_index| segment_index.segment.number == segment)
    }

    /// Returns the first raft indexes in `expected` whose entries are not in the index.
    pub(crate) fn first_gap(&self, expected: Range<u64>) -> Option<Range<u64>> {
        let mut next = expected.start;
        for segment_index in &self.segments {
            if segment_index.first() > next {
                return Some(next..segment_index.first());
            }
            next = next.max(segment_index.end);
        }
        (next < expected.end).then_some(next..expected.end)
    }

    /// Returns consecutive raft indexes to write forward, beginning with the first entry in the segment `oldest`. The range also covers
    /// small parts in later segments, except in `current`. So the entries of a slow group come together, and need fewer segment indexes.
    pub(crate) fn run_to_forward(&self, oldest: u64, current: u64) -> Option<Range<u64>> {
        let mut parts = self.segments.iter().skip_while(|part| part.segment.number != oldest);
        let first = parts.next()?;
        let joins = |part: &&SegmentIndex| {
            part.segment.number == oldest
                || (part.segment.number < current && part.entry_bytes <= SMALL_PART_BYTES)
        };
        Some(first.first()..parts.take_while(joins).last().unwrap_or(first).end)
    }

    /// Adds an entry that is not in the index, with the numbering before and after it.
    pub(crate) fn push(
        &mut self,
        segment: &Arc<Segment>,
        position: EntryPosition,
        before: Option<FenceState>,
        after: Option<FenceState>,
    ) {
        let raft_index = position.id.raft_index;
        let is_last = self.end().is_none_or(|end| end <= raft_index);
        let mut at = if is_last { self.segments.len() } else { self.split_at(raft_index) };
        match at.checked_sub(1).map(|previous| &mut self.segments[previous]) {
            Some(previous) if previous.end == raft_index && previous.segment.number == segment.number => {
                at -= 1
            }
            previous => {
                if let Some(previous) = previous {
                    previous.rows.shrink_to_fit();
                    previous.anchors.shrink_to_fit();
                }
                self.segments.insert(at, SegmentIndex::new(segment.clone()));
            }
        }
        self.segments[at].push(position, before, after);
    }

    /// Adds entries from a footer. They replace the old entries with the same raft indexes.
    pub(crate) fn push_segment(&mut self, segment_index: SegmentIndex) {
        self.remove(segment_index.first()..segment_index.end);
        let at = self.split_at(segment_index.first());
        self.segments.insert(at, segment_index);
    }

    /// Drops the entries with these raft indexes.
    pub(crate) fn remove(&mut self, raft_indexes: Range<u64>) {
        let (from, to) = (self.split_at(raft_indexes.start), self.split_at(raft_indexes.end));
        self.segments.drain(from..to);
    }

    /// Drops the entries from `end` on.
    pub(crate) fn truncate(&mut self, end: u64) {
        self.remove(end..u64::MAX);
    }

    /// Splits the segment index that has entries on both sides of `raft_index`. Returns the number of segment indexes before the split.
    fn split_at(&mut self, raft_index: u64) -> usize {
        let at = self.segments.partition_point(|segment_index| segment_index.first() < raft_index);
        if at > 0 && self.segments[at - 1].end > raft_index {
            let rest = self.segments[at - 1].split_off(raft_index);
            self.segments.insert(at, rest);
        }
        at
    }

    /// Drops each segment index whose entries are all purged. `upto` is the raft index of the last purged entry.
    pub(crate) fn purge(&mut self, upto: u64) {
        while self.segments.front().is_some_and(|segment_index| segment_index.end <= upto + 1) {
            self.segments.pop_front();
        }
    }

    /// Sums, over all segments, the bytes from the group's first entry to the end of its last one.
    pub(crate) fn bytes(&self) -> u64 {
        let bytes = |index: &SegmentIndex| index.file_end.checked_sub(index.anchors.first()?.offset);
        self.segments.iter().filter_map(bytes).sum()
    }

    /// Size of the entries from `first` on. Only the first segment index may have earlier entries.
    pub(crate) fn entry_bytes(&self, first: u64) -> u64 {
        let all: u64 = self.segments.iter().map(|segment_index| segment_index.entry_bytes).sum();
        all - self.segments.front().map_or(0, |segment_index| segment_index.bytes_before(first))
    }

    /// Like [`Index::entry_bytes`], but only in one segment.
    pub(crate) fn entry_bytes_in(&self, segment: u64, first: u64) -> u64 {
        self.in_segment(segment).map(|part| part.entry_bytes - part.bytes_before(first)).sum()
    }

    /// Like [`Index::bytes`], but only from the entry `first` on.
    pub(crate) fn bytes_from(&self, first: u64) -> u64 {
        let bytes = |part: &SegmentIndex| {
            part.file_end.checked_sub(part.cursor(first.max(part.first())).take()?.offset)
        };
        self.segments.iter().filter(|part| part.end > first).filter_map(bytes).sum()
    }

    /// Estimates the same for a log that groups share. There, the bytes between two entries may belong to other groups. So this counts the
    /// entries, and for each one the padding that it would have in a frame of its own.
    pub(crate) fn shared_bytes_from(&self, first: u64) -> u64 {
        let bytes = |part: &SegmentIndex| {
            let first = first.max(part.first());
            part.entry_bytes - part.bytes_before(first) + (part.end - first) * SECTOR_BYTES as u64
        };
        self.segments.iter().filter(|part| part.end > first).map(bytes).sum()
    }

    pub(crate) fn clear(&mut self) {
        self.segments.clear();
    }

    fn segment_of(&self, raft_index: u64) -> Option<usize> {
        let segment_index = self
            .segments
            .partition_point(|segment_index| segment_index.first() <= raft_index)
            .checked_sub(1)?;
        (raft_index < self.segments[segment_index].end).then_some(segment_index)
    }

    /// Returns the id of entry `raft_index` and the numbering after it.
    pub(crate) fn point(&self, raft_index: u64) -> Option<Point> {
        let row = self.segments[self.segment_of(raft_index)?].cursor(raft_index).take()?;
        Some(Point { id: row.id, numbering: row.numbering })
    }

    /// Raft index of the entry that contains the record `log_index`.
    pub(crate) fn find(&self, log_index: u64) -> Option<u64> {
        let begins_before = |anchor: &Anchor| anchor.before < log_index;
        let segment_index = self
            .segments
            .partition_point(|segment_index| segment_index.anchors.first().is_some_and(begins_before));
        let segment_index = &self.segments[segment_index.checked_sub(1)?];
        let anchor = segment_index.anchors.partition_point(begins_before) - 1;
        let mut cursor = segment_index.cursor(segment_index.anchors[anchor].raft_index);
        while let Some(row) = cursor.take() {
            if row.numbering.is_some_and(|numbering| numbering.last_index >= log_index) {
                return Some(row.id.raft_index);
            }
        }
        None
    }

    /// Finds the positions of the entries with the raft indexes `raft_indexes`. Stops at the first entry that is not in the index. Also
    /// stops when the total size of the entries reaches `bytes_max`. Returns two numbers: the raft index after the last found entry, and
    /// the total size of the found entries in bytes.
    pub(crate) fn extents(
        &self,
        raft_indexes: Range<u64>,
        bytes_max: usize,
        extents: &mut Vec<Extent>,
    ) -> (u64, usize) {
        let (mut next, mut bytes) = (raft_indexes.start, 0);
        while next < raft_indexes.end && bytes < bytes_max {
            let Some(segment_index) =
                self.segment_of(next).map(|segment_index| &self.segments[segment_index])
            else {
                break;
            };
            let mut cursor = segment_index.cursor(next);
            while next < raft_indexes.end && bytes < bytes_max {
                let Some(row) = cursor.take() else { break };
                extend(extents, segment_index, &row);
                bytes += row.bytes as usize;
                next += 1;
            }
        }
        (next, bytes)
    }
}

fn extend(extents: &mut Vec<Extent>, segment_index: &SegmentIndex, row: &Row) {
    let bytes = row.bytes as usize;
    match extents.last_mut() {
        Some(extent)
            if extent.bytes < EXTENT_BYTES
                && extent.first.term == row.id.term
                && Arc::ptr_eq(&extent.segment, &segment_index.segment)
                && extent.offset + extent.bytes as u64 == row.offset =>
        {
            extent.bytes += bytes;
            extent.entries += 1;
        }
        _ => {
            let segment = segment_index.segment.clone();
            extents.push(Extent { segment, offset: row.offset, bytes, first: row.id, entries: 1 });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use lovebird_core::format::fence::Token;
    use proptest::prelude::*;

    use super::*;
    use crate::disk::{Disk, MemoryDisk};

    fn segment(number: u64) -> Arc<Segment> {
        let disk = MemoryDisk::new();
        disk.create_dir(Path::new("log")).unwrap();
        let file = disk.create(Path::new("log/segment")).unwrap();
        Arc::new(Segment { number, path: PathBuf::from("segment"), file })
    }

    #[derive(Clone, Debug)]
    enum Action {
        /// Adds an entry. The first number is the size of the gap between the previous entry and this entry. The second number is the
        /// length of this entry. The third number selects how this entry changes the numbering.
        Push(u64, u32, u8),
        Term,
        Segment,
        Truncate(u64),
        Purge(u64),
        /// Takes the index of the last segment and loads it again, as the log does when it reads a footer.
        Reload,
        /// Copies some entries to the current segment: the number of entries to skip, and the number to copy.
        Forward(usize, usize),
    }

    fn actions() -> impl Strategy<Value = Vec<Action>> {
        let action = prop_oneof![
            60 => (0..3u64, 1..70_000u32, any::<u8>()).prop_map(|(gap, bytes, effect)| Action::Push(gap * 100, bytes, effect)),
            1 => Just(Action::Term),
            1 => Just(Action::Segment),
            1 => (0..200u64).prop_map(Action::Truncate),
            1 => (0..300u64).prop_map(Action::Purge),
            1 => Just(Action::Reload),
            1 => (0..200usize, 1..200usize).prop_map(|(skip, count)| Action::Forward(skip, count)),
        ];
        prop::collection::vec(action, 1..1200)
    }

    #[derive(Default)]
    struct Model {
        entries: Vec<(Row, u64)>,
        first: u64,
    }

    fn after(before: FenceState, effect: u8) -> FenceState {
        match effect {
            0..100 => before,
            100..110 => {
                let token = Token { counter: before.token.counter + 1, ..before.token };
                FenceState { token, term: before.term + 1, position: 0, ..before }
            }
            // If `effect` is from 110 to 125, the entry has no records, but it changes the numbering. An entry that opens sessions does the
            // same.
            _ => FenceState {
                position: before.position + 1,
                last_index: before.last_index + u64::from(effect.saturating_sub(125)),
                time: before.time + u64::from(effect) * 1_000_003,
                ..before
            },
        }
    }

    fn check(index: &Index, model: &Model) {
        let expected = &model.entries;
        assert_eq!(index.end(), expected.last().map(|(row, _)| row.id.raft_index + 1));
        for (row, _) in expected {
            let point = index.point(row.id.raft_index).unwrap();
            assert_eq!((point.id, point.numbering), (row.id, row.numbering));
        }
        for pair in expected.windows(2) {
            let (before, row) = (pair[0].0.numbering.unwrap(), pair[1].0);
            for log_index in before.last_index + 1..=row.numbering.unwrap().last_index {
                assert_eq!(index.find(log_index), Some(row.id.raft_index), "log index {log_index}");
            }
        }
        let mut extents = Vec::new();
        let all = expected.first().map_or(0, |(row, _)| row.id.raft_index)..u64::MAX;
        let (_, bytes) = index.extents(all, usize::MAX, &mut extents);
        assert_eq!(bytes, expected.iter().map(|(row, _)| row.bytes as usize).sum::<usize>());
        for skipped in [0, expected.len() / 4, expected.len() * 3 / 4] {
            let Some((row, _)) = expected.get(skipped) else { continue };
            if index.segments[0].end >= row.id.raft_index {
                let bytes = expected[skipped..].iter().map(|(row, _)| u64::from(row.bytes)).sum::<u64>();
                assert_eq!(index.entry_bytes(row.id.raft_index), bytes);
            }
        }
        let mut left = expected.iter();
        for extent in &extents {
            let mut offset = extent.offset;
            for at in 0..extent.entries as u64 {
                let (row, segment) = left.next().unwrap();
                let id = EntryId::new(extent.first.term, extent.first.raft_index + at);
                assert_eq!((id, offset, extent.segment.number), (row.id, row.offset, *segment));
                offset += u64::from(row.bytes);
            }
            assert_eq!(offset, extent.offset + extent.bytes as u64);
        }
        assert!(left.next().is_none());
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn index_matches_a_plain_list(actions in actions()) {
            let (mut index, mut model) = (Index::default(), Model { first: 7, ..Model::default() });
            let (mut here, mut offset, mut term) = (segment(1), 512, 1);
            for action in actions {
                match action {
                    Action::Push(gap, bytes, effect) => {
                        offset += gap;
                        let last = model.entries.last().map(|(row, _)| *row);
                        let before = last.map_or(FenceState::default(), |row| row.numbering.unwrap());
                        let id = EntryId::new(term, last.map_or(model.first, |row| row.id.raft_index + 1));
                        let numbering = Some(after(before, effect));
                        index.push(&here, EntryPosition { id, offset, bytes }, Some(before), numbering);
                        model.entries.push((Row { id, offset, bytes, numbering }, here.number));
                        offset += u64::from(bytes);
                    }
                    Action::Term => term += 1,
                    Action::Segment => (here, offset) = (segment(here.number + 1), 512),
                    Action::Truncate(entries) => {
                        let Some((last, _)) = model.entries.last() else { continue };
                        let end = (last.id.raft_index + 1).saturating_sub(entries);
                        index.truncate(end);
                        model.entries.retain(|(row, _)| row.id.raft_index < end);
                        model.first = end.max(7);
                        check(&index, &model);
                    }
                    Action::Purge(entries) => {
                        let Some((first, _)) = model.entries.first() else { continue };
                        let upto = first.id.raft_index + entries;
                        index.purge(upto);
                        // The index drops only whole segment indexes.
                        model.first = model.entries.last().unwrap().0.id.raft_index + 1;
                        let kept = index.first().unwrap_or(model.first);
                        prop_assert!(kept <= upto + 1 && index.segments.iter().all(|part| part.end > upto + 1));
                        model.entries.retain(|(row, _)| row.id.raft_index >= kept);
                    }
                    Action::Forward(skip, count) => {
                        for at in (skip + 1..model.entries.len()).take(count) {
                            let (before, Row { id, bytes, numbering, .. }) = (model.entries[at - 1].0.numbering, model.entries[at].0);
                            index.remove(id.raft_index..id.raft_index + 1);
                            index.push(&here, EntryPosition { id, offset, bytes }, before, numbering);
                            model.entries[at] = (Row { id, offset, bytes, numbering }, here.number);
                            offset += u64::from(bytes);
                        }
                    }
                    Action::Reload => {
                        let Some(segment_index) = index.in_segment(here.number).last() else { continue };
                        let (anchors, rows) = (segment_index.anchors().to_vec(), segment_index.rows().to_vec());
                        let segment_index = SegmentIndex::load(here.clone(), anchors, rows, segment_index.end()).unwrap();
                        index.push_segment(segment_index);
                    }
                }
            }
            check(&index, &model);
        }

        #[test]
        fn inconsistent_rows_are_refused(
            rows in prop::collection::vec(any::<u8>(), 0..400), end in 1..200u64, at in 0..50u32,
        ) {
            let anchor = |raft_index, at| Anchor { raft_index, term: 1, offset: 512, before: 0, after: None, at };
            if let Some(segment_index) = SegmentIndex::load(segment(1), vec![anchor(0, 0), anchor(3, at)], rows, end) {
                prop_assert_eq!(segment_index.cursor(end - 1).take().unwrap().id.raft_index, end - 1);
            }
        }
    }
}
