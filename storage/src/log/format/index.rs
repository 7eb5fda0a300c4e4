//! Index of a group's entries. For each entry, the index has the position on disk and the numbering after the entry. The index needs only a
//! few bytes for each entry.
//!
//! The index contains only entries that are written to disk. The group may have newer entries in memory. A [`SegmentIndex`], also called a
//! run, describes the entries of one segment. Some entries have an [`Anchor`], which contains all facts about the entry. Among
//! [`ANCHOR_ENTRIES`] consecutive entries, at least one has an anchor. An entry also has an anchor if the short form below cannot describe
//! the entry. For all other entries, the index stores only the difference from the previous entry. A lookup finds the last anchor before
//! the entry and reads forward from this anchor. Each entry is a row of variable-length integers. Each byte of such an integer holds seven
//! bits of the value. The first byte holds the lowest seven bits. If more bytes follow, the top bit of the byte is set. A row contains:
//!
//! - For an entry with an anchor: the length of the entry in bytes.
//! - For any other entry: first the number of bytes between the previous entry and this entry, then the length of this entry. If the entry
//!   does not change the numbering, a 0 follows. Otherwise two integers follow: 1 plus the increase of the last log index, and the increase
//!   of log time. (An entry without records can also change the numbering, for example an entry that opens sessions.)
//!
//! The footer of a sealed segment ([`super::footer`]) contains the run in the same form. So the log can load the run without conversion
//! when it opens.
//!
//! # Invariants
//!
//! 1. The raft indexes of all entries in the index are consecutive. There is no gap within a run, and no gap between two runs.
//! 2. Within a run, each entry has a greater offset than the previous one, because segments are append-only.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use lovebird_core::format::entry::EntryId;
use lovebird_core::format::fence::FenceState;

use super::operation::Point;
use super::segment::Segment;

/// Among this number of consecutive entries, at least one has an anchor.
const ANCHOR_ENTRIES: u64 = 128;

/// When a [`Piece`] reaches this size in bytes, the next entry begins a new piece. The log first reads a piece and then verifies it. A
/// piece of this size fits into the processor's cache, so the log can verify the piece quickly.
const PIECE_BYTES: usize = 128 << 10;

/// All facts about one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Anchor {
    pub(crate) number: u64,
    pub(crate) term: u64,
    /// Offset of the entry in the file.
    pub(crate) offset: u64,
    /// The log index of the last record before the entry.
    pub(crate) before: u64,
    /// The numbering after the entry.
    pub(crate) after: Option<FenceState>,
    /// Offset of the entry's row in the run's bytes.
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
pub(crate) struct Step {
    pub(crate) id: EntryId,
    pub(crate) offset: u64,
    pub(crate) bytes: u32,
    pub(crate) numbering: Option<FenceState>,
}

/// Entries of the same term that follow each other in a file without gaps.
#[derive(Clone)]
pub(crate) struct Piece {
    pub(crate) segment: Arc<Segment>,
    pub(crate) offset: u64,
    pub(crate) bytes: usize,
    pub(crate) first: EntryId,
    pub(crate) entries: usize,
}

/// A group's entries in one segment.
pub(crate) struct SegmentIndex {
    segment: Arc<Segment>,
    anchors: Vec<Anchor>,
    rows: Vec<u8>,
    /// The raft index after the last entry, and the offset in the file where the last entry ends.
    end: u64,
    file_end: u64,
}

/// A group's entries in all segments.
#[derive(Default)]
pub(crate) struct Index {
    runs: VecDeque<SegmentIndex>,
}

impl SegmentIndex {
    fn new(segment: Arc<Segment>) -> SegmentIndex {
        SegmentIndex { segment, anchors: Vec::new(), rows: Vec::new(), end: 0, file_end: 0 }
    }

    /// Loads a run from a footer. Returns `None` if the data is inconsistent. If this version wrote the footer and the checksum is correct,
    /// the data is always consistent.
    pub(crate) fn load(
        segment: Arc<Segment>,
        anchors: Vec<Anchor>,
        rows: Vec<u8>,
        end: u64,
    ) -> Option<SegmentIndex> {
        let mut run = SegmentIndex { segment, anchors, rows, end, file_end: 0 };
        let first = run.anchors.first()?.number;
        let ordered = run.anchors.is_sorted_by(|a, b| a.number < b.number && a.at < b.at);
        if !ordered || run.anchors.last()?.number >= end {
            return None;
        }
        let mut steps = run.all();
        let mut file_end = 0;
        for number in first..end {
            let step = steps.take()?;
            if step.id.raft_index != number || step.offset < file_end {
                return None;
            }
            file_end = step.offset.checked_add(u64::from(step.bytes))?;
        }
        if steps.at != run.rows.len() || steps.anchor != run.anchors.len() {
            return None;
        }
        run.file_end = file_end;
        Some(run)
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

    /// Whether both runs describe the same entries. Their bytes may differ.
    pub(crate) fn agrees(&self, other: &SegmentIndex) -> bool {
        let numbers = self.first()..self.end;
        let (mut ours, mut theirs) = (self.all(), other.all());
        numbers == (other.first()..other.end) && numbers.into_iter().all(|_| ours.take() == theirs.take())
    }

    fn all(&self) -> Steps<'_> {
        Steps { run: self, anchor: 0, at: 0, last: None }
    }

    fn first(&self) -> u64 {
        self.anchors.first().map_or(self.end, |anchor| anchor.number)
    }

    fn push(&mut self, place: EntryPosition, before: Option<FenceState>, after: Option<FenceState>) {
        let change = self.anchors.last().and_then(|anchor| {
            let near = anchor.term == place.id.term && place.id.raft_index - anchor.number < ANCHOR_ENTRIES;
            near.then(|| change(before, after)).flatten()
        });
        match change {
            Some((records, time)) => {
                put(&mut self.rows, place.offset - self.file_end);
                put(&mut self.rows, place.bytes.into());
                put(&mut self.rows, records);
                if records > 0 {
                    put(&mut self.rows, time);
                }
            }
            None => {
                self.anchors.push(Anchor {
                    number: place.id.raft_index,
                    term: place.id.term,
                    offset: place.offset,
                    before: before.map_or(0, |before| before.last_index),
                    after,
                    at: u32::try_from(self.rows.len()).expect("a segment's index is far below 4 GiB"),
                });
                put(&mut self.rows, place.bytes.into());
            }
        }
        self.end = place.id.raft_index + 1;
        self.file_end = place.offset + u64::from(place.bytes);
    }

    /// Removes all entries from `end` on. At least one entry must remain.
    fn truncate(&mut self, end: u64) {
        let mut steps = self.steps(end - 1);
        let last = steps.take().expect("an entry before the end of what is kept");
        let (at, anchor) = (steps.at, steps.anchor);
        self.rows.truncate(at);
        self.anchors.truncate(anchor);
        self.end = end;
        self.file_end = last.offset + u64::from(last.bytes);
    }

    /// Iterates over the entries, beginning with entry `number`. This entry must be in the run.
    fn steps(&self, number: u64) -> Steps<'_> {
        let anchor = self.anchors.partition_point(|anchor| anchor.number <= number) - 1;
        let mut steps = Steps { run: self, anchor, at: self.anchors[anchor].at as usize, last: None };
        for _ in self.anchors[anchor].number..number {
            steps.take();
        }
        steps
    }
}

/// Returns the two integers of an entry's row that describe how the entry changes the numbering. The first integer is 0 if the numbering
/// does not change. Otherwise the first integer is 1 plus the increase of the last log index. The second integer is the increase of log
/// time. Returns `None` if a row cannot describe the change.
fn change(before: Option<FenceState>, after: Option<FenceState>) -> Option<(u64, u64)> {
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

/// Iterates over the entries of a run.
struct Steps<'a> {
    run: &'a SegmentIndex,
    /// The next anchor.
    anchor: usize,
    /// Offset of the next row.
    at: usize,
    last: Option<Step>,
}

impl Steps<'_> {
    fn take(&mut self) -> Option<Step> {
        let rows = &self.run.rows;
        let step = match self.run.anchors.get(self.anchor) {
            Some(anchor) if anchor.at as usize == self.at => {
                self.anchor += 1;
                Step {
                    id: EntryId::new(anchor.term, anchor.number),
                    offset: anchor.offset,
                    bytes: u32::try_from(get(rows, &mut self.at)?).ok()?,
                    numbering: anchor.after,
                }
            }
            _ => {
                let last = self.last?;
                let gap = get(rows, &mut self.at)?;
                let bytes = u32::try_from(get(rows, &mut self.at)?).ok()?;
                let records = get(rows, &mut self.at)?;
                let mut numbering = last.numbering;
                if records > 0 {
                    let time = get(rows, &mut self.at)?;
                    let before = numbering?;
                    numbering = Some(FenceState {
                        position: before.position.checked_add(1)?,
                        last_index: before.last_index.checked_add(records - 1)?,
                        time: before.time.checked_add(time)?,
                        ..before
                    });
                }
                let offset = last.offset.checked_add(u64::from(last.bytes))?.checked_add(gap)?;
                Step { id: EntryId::new(last.id.term, last.id.raft_index + 1), offset, bytes, numbering }
            }
        };
        self.last = Some(step);
        Some(step)
    }
}

fn put(rows: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        rows.push(value as u8 | 0x80);
        value >>= 7;
    }
    rows.push(value as u8);
}

fn get(rows: &[u8], at: &mut usize) -> Option<u64> {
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

impl Index {
    /// Raft index of the first entry.
    pub(crate) fn first(&self) -> Option<u64> {
        self.runs.front().map(SegmentIndex::first)
    }

    /// The raft index after the last entry.
    pub(crate) fn end(&self) -> Option<u64> {
        self.runs.back().map(SegmentIndex::end)
    }

    /// Number of the first segment that holds an entry.
    pub(crate) fn first_segment(&self) -> Option<u64> {
        self.runs.front().map(|run| run.segment.number)
    }

    /// Returns the entries in `segment`. Returns `None` if `segment` is not the last segment with entries of the group.
    pub(crate) fn last_run(&self, segment: u64) -> Option<&SegmentIndex> {
        self.runs.back().filter(|run| run.segment.number == segment)
    }

    /// Adds an entry, with the numbering before and after it. There may be a gap between the last entry in the index and the new entry. A
    /// gap means that all entries in the index were purged, so the index first drops these entries.
    pub(crate) fn push(
        &mut self,
        segment: &Arc<Segment>,
        place: EntryPosition,
        before: Option<FenceState>,
        after: Option<FenceState>,
    ) {
        if self.end() != Some(place.id.raft_index) {
            self.runs.clear();
        }
        if self.runs.back().is_none_or(|run| run.segment.number != segment.number) {
            if let Some(run) = self.runs.back_mut() {
                run.rows.shrink_to_fit();
                run.anchors.shrink_to_fit();
            }
            self.runs.push_back(SegmentIndex::new(segment.clone()));
        }
        let run = self.runs.back_mut().expect("a run was just found or made");
        run.push(place, before, after);
    }

    /// Adds all entries of a segment. The new entries may replace old ones. So this method first drops all old entries from the first new
    /// raft index on.
    pub(crate) fn push_run(&mut self, run: SegmentIndex) {
        self.truncate(run.first());
        if self.end() != Some(run.first()) {
            self.runs.clear();
        }
        self.runs.push_back(run);
    }

    /// Drops the entries from `end` on.
    pub(crate) fn truncate(&mut self, end: u64) {
        while self.runs.back().is_some_and(|run| run.first() >= end) {
            self.runs.pop_back();
        }
        if let Some(run) = self.runs.back_mut().filter(|run| run.end > end) {
            run.truncate(end);
        }
    }

    /// Drops each segment whose entries are all purged. `upto` is the raft index of the last purged entry.
    pub(crate) fn forget(&mut self, upto: u64) {
        while self.runs.front().is_some_and(|run| run.end <= upto + 1) {
            self.runs.pop_front();
        }
    }

    pub(crate) fn clear(&mut self) {
        self.runs.clear();
    }

    fn run_of(&self, number: u64) -> Option<usize> {
        let run = self.runs.partition_point(|run| run.first() <= number).checked_sub(1)?;
        (number < self.runs[run].end).then_some(run)
    }

    /// Returns the id of entry `number` and the numbering after it.
    pub(crate) fn point(&self, number: u64) -> Option<Point> {
        let step = self.runs[self.run_of(number)?].steps(number).take()?;
        Some(Point { id: step.id, numbering: step.numbering })
    }

    /// Raft index of the entry that contains the record `log_index`.
    pub(crate) fn find(&self, log_index: u64) -> Option<u64> {
        let begins_before = |anchor: &Anchor| anchor.before < log_index;
        let run = self.runs.partition_point(|run| run.anchors.first().is_some_and(begins_before));
        let run = &self.runs[run.checked_sub(1)?];
        let anchor = run.anchors.partition_point(begins_before) - 1;
        let mut steps = run.steps(run.anchors[anchor].number);
        while let Some(step) = steps.take() {
            if step.numbering.is_some_and(|numbering| numbering.last_index >= log_index) {
                return Some(step.id.raft_index);
            }
        }
        None
    }

    /// Finds the positions of the entries with the raft indexes `numbers`. Stops at the first entry that is not in the index. Also stops
    /// when the total size of the entries reaches `bytes_max`. Returns two numbers: the raft index after the last found entry, and the
    /// total size of the found entries in bytes.
    pub(crate) fn pieces(
        &self,
        numbers: Range<u64>,
        bytes_max: usize,
        pieces: &mut Vec<Piece>,
    ) -> (u64, usize) {
        let (mut next, mut bytes) = (numbers.start, 0);
        while next < numbers.end && bytes < bytes_max {
            let Some(run) = self.run_of(next).map(|run| &self.runs[run]) else { break };
            let mut steps = run.steps(next);
            while next < numbers.end && bytes < bytes_max {
                let Some(step) = steps.take() else { break };
                extend(pieces, run, &step);
                bytes += step.bytes as usize;
                next += 1;
            }
        }
        (next, bytes)
    }
}

fn extend(pieces: &mut Vec<Piece>, run: &SegmentIndex, step: &Step) {
    let bytes = step.bytes as usize;
    match pieces.last_mut() {
        Some(piece)
            if piece.bytes < PIECE_BYTES
                && piece.first.term == step.id.term
                && Arc::ptr_eq(&piece.segment, &run.segment)
                && piece.offset + piece.bytes as u64 == step.offset =>
        {
            piece.bytes += bytes;
            piece.entries += 1;
        }
        _ => {
            let segment = run.segment.clone();
            pieces.push(Piece { segment, offset: step.offset, bytes, first: step.id, entries: 1 });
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
    enum Act {
        /// Adds an entry. The first number is the size of the gap between the previous entry and this entry. The second number is the
        /// length of this entry. The third number selects how this entry changes the numbering.
        Push(u64, u32, u8),
        Term,
        Segment,
        Truncate(u64),
        Forget(u64),
        /// Takes the index of the last segment and loads it again, as the log does when it reads a footer.
        Reload,
    }

    fn acts() -> impl Strategy<Value = Vec<Act>> {
        let act = prop_oneof![
            60 => (0..3u64, 1..70_000u32, any::<u8>()).prop_map(|(gap, bytes, effect)| Act::Push(gap * 100, bytes, effect)),
            1 => Just(Act::Term),
            1 => Just(Act::Segment),
            1 => (0..200u64).prop_map(Act::Truncate),
            1 => (0..300u64).prop_map(Act::Forget),
            1 => Just(Act::Reload),
        ];
        prop::collection::vec(act, 1..1200)
    }

    #[derive(Default)]
    struct Model {
        entries: Vec<(Step, u64)>,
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
        let held = &model.entries;
        assert_eq!(index.end(), held.last().map(|(step, _)| step.id.raft_index + 1));
        for (step, _) in held {
            let point = index.point(step.id.raft_index).unwrap();
            assert_eq!((point.id, point.numbering), (step.id, step.numbering));
        }
        for pair in held.windows(2) {
            let (before, step) = (pair[0].0.numbering.unwrap(), pair[1].0);
            for log_index in before.last_index + 1..=step.numbering.unwrap().last_index {
                assert_eq!(index.find(log_index), Some(step.id.raft_index), "log index {log_index}");
            }
        }
        let mut pieces = Vec::new();
        let all = held.first().map_or(0, |(step, _)| step.id.raft_index)..u64::MAX;
        let (_, bytes) = index.pieces(all, usize::MAX, &mut pieces);
        assert_eq!(bytes, held.iter().map(|(step, _)| step.bytes as usize).sum::<usize>());
        let mut left = held.iter();
        for piece in &pieces {
            let mut offset = piece.offset;
            for at in 0..piece.entries as u64 {
                let (step, segment) = left.next().unwrap();
                let id = EntryId::new(piece.first.term, piece.first.raft_index + at);
                assert_eq!((id, offset, piece.segment.number), (step.id, step.offset, *segment));
                offset += u64::from(step.bytes);
            }
            assert_eq!(offset, piece.offset + piece.bytes as u64);
        }
        assert!(left.next().is_none());
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn index_finds_what_a_plain_list_does(acts in acts()) {
            let (mut index, mut model) = (Index::default(), Model { first: 7, ..Model::default() });
            let (mut here, mut offset, mut term) = (segment(1), 512, 1);
            for act in acts {
                match act {
                    Act::Push(gap, bytes, effect) => {
                        offset += gap;
                        let last = model.entries.last().map(|(step, _)| *step);
                        let before = last.map_or(FenceState::default(), |step| step.numbering.unwrap());
                        let id = EntryId::new(term, last.map_or(model.first, |step| step.id.raft_index + 1));
                        let numbering = Some(after(before, effect));
                        index.push(&here, EntryPosition { id, offset, bytes }, Some(before), numbering);
                        model.entries.push((Step { id, offset, bytes, numbering }, here.number));
                        offset += u64::from(bytes);
                    }
                    Act::Term => term += 1,
                    Act::Segment => (here, offset) = (segment(here.number + 1), 512),
                    Act::Truncate(entries) => {
                        let Some((last, _)) = model.entries.last() else { continue };
                        let end = (last.id.raft_index + 1).saturating_sub(entries);
                        index.truncate(end);
                        model.entries.retain(|(step, _)| step.id.raft_index < end);
                        model.first = end.max(7);
                        check(&index, &model);
                    }
                    Act::Forget(entries) => {
                        let Some((first, _)) = model.entries.first() else { continue };
                        let upto = first.id.raft_index + entries;
                        index.forget(upto);
                        // The index drops only whole segments.
                        let needed = |number| {
                            model.entries.iter().any(|(step, at)| *at == number && step.id.raft_index > upto)
                        };
                        let kept: Vec<_> = model.entries.iter().filter(|(_, at)| needed(*at)).copied().collect();
                        model.first = model.entries.last().unwrap().0.id.raft_index + 1;
                        model.entries = kept;
                    }
                    Act::Reload => {
                        let Some(run) = index.last_run(here.number) else { continue };
                        let (anchors, rows) = (run.anchors().to_vec(), run.rows().to_vec());
                        let run = SegmentIndex::load(here.clone(), anchors, rows, run.end()).unwrap();
                        index.push_run(run);
                    }
                }
            }
            check(&index, &model);
        }

        #[test]
        fn rows_that_make_no_sense_are_refused_and_never_believed(
            rows in prop::collection::vec(any::<u8>(), 0..400), end in 1..200u64, at in 0..50u32,
        ) {
            let anchor = |number, at| Anchor { number, term: 1, offset: 512, before: 0, after: None, at };
            if let Some(run) = SegmentIndex::load(segment(1), vec![anchor(0, 0), anchor(3, at)], rows, end) {
                prop_assert_eq!(run.steps(end - 1).take().unwrap().id.raft_index, end - 1);
            }
        }
    }
}
