//! Collects all that can still be read in a log, however damaged it is. Changes nothing.
//!
//! A damaged stretch may have held any operation. So this module does not try to find out what the log looked like in the end. It collects
//! only facts that are true on every node: the content of the entry with some id, the entry before it, and that an entry was committed.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::collections::SmallMap;
use lovebird_core::format::entry::{ENTRY_VERSION, Entry, EntryId, EntryKind, HEADER_BYTES, Header};
use lovebird_core::format::fence::FenceState;
use lovebird_core::format::identity::{GroupId, Membership};
use lovebird_core::format::versions::VersionEntry;

use super::format::footer::{self, FooterState};
use super::format::frame::{FRAME_HEADER_BYTES, Frame, FrameState};
use super::format::operation::{DecodeError, Operation, Point};
use super::format::segment::{self, HeaderVerdict, SEGMENT_HEADER_BYTES, Segment, SegmentHeader};
use super::recovery::replay::decode_error;
use crate::disk::{Disk, DiskFile, SECTOR_BYTES, read_exact_at};

/// What one log knows about one group.
#[derive(Default)]
pub(crate) struct Remains {
    /// The good entries, including those that were truncated or purged later.
    pub(crate) entries: BTreeMap<EntryId, Place>,
    /// For the first entry of a term, the entry before it.
    pub(crate) before: BTreeMap<EntryId, EntryId>,
    /// The raft index and the term of entries that were committed.
    pub(crate) committed: BTreeMap<u64, u64>,
    pub(crate) memberships: BTreeMap<EntryId, Membership>,
    /// The last purge point, with its numbering.
    pub(crate) purged: Option<(EntryId, FenceState)>,
    /// The last entry of the log. `None` if damage may hide a later one.
    pub(crate) last: Option<EntryId>,
    /// Whether the last segment was cut short.
    pub(crate) is_cut: bool,
    /// The key of the last version entry. A group that was created again has another one.
    pub(crate) key: Option<u64>,
    /// The latest log time.
    pub(crate) time: u64,
}

/// The place of a good entry.
pub(crate) struct Place {
    file: Arc<dyn DiskFile>,
    offset: u64,
    bytes: usize,
    /// The log index of its last record. 0 if it has none.
    pub(crate) last_index: u64,
}

impl Place {
    pub(crate) fn read(&self) -> io::Result<Entry> {
        let mut bytes = vec![0; self.bytes];
        read_exact_at(&*self.file, self.offset, &mut bytes)?;
        Entry::decode(&mut bytes.into()).map_err(io::Error::other)
    }
}

type Groups = SmallMap<GroupId, Remains>;

/// Reads the log in `dir`. Fails if a file cannot be opened, or if a later version has written it.
pub(crate) fn salvage(disk: &dyn Disk, dir: &Path) -> io::Result<Groups> {
    let names = if disk.exists(dir)? { disk.list(dir)? } else { Vec::new() };
    let numbers: Vec<u64> = names.iter().filter_map(|name| segment::number_of(name)).collect();
    let mut groups = Groups::new();
    // The stream offset after the last good frame, and the bytes that follow this frame in its file.
    let mut end: Option<(u64, Arc<Segment>, usize, Bytes)> = None;
    for number in &numbers {
        let path = segment::path(dir, *number);
        let segment = Arc::new(Segment { number: *number, file: disk.open(&path)?, path });
        let bytes = segment::content(&segment)?.bytes;
        let frames = good_frames(&segment, &bytes)?;
        let is_last = Some(number) == numbers.last();
        let durable = frames.iter().map(|(_, frame)| frame.header.durable).max().unwrap_or(0);
        for (at, frame) in &frames {
            if let Some((stream, of, from, rest)) =
                end.take().filter(|(stream, ..)| *stream != frame.header.stream)
            {
                // Writes that were never synced may have gaps. The log ends at the first one.
                if is_last && durable <= stream {
                    break;
                }
                let gap = rest.len().min(frame.header.stream.saturating_sub(stream) as usize);
                take_loose_entries(&mut groups, &of, from, &rest.slice(..gap));
            }
            if *at == frames[0].0 && *at > SEGMENT_HEADER_BYTES {
                take_loose_entries(&mut groups, &segment, 0, &bytes.slice(..*at));
            }
            take_frame(&mut groups, &segment, *at, frame)?;
            // The next frame takes the place of a mark.
            let length = if frame.is_mark() && *at > SEGMENT_HEADER_BYTES { 0 } else { frame.bytes() };
            let after = bytes.len().min(at + length as usize);
            end = Some((frame.header.stream + length, segment.clone(), after, bytes.slice(after..)));
        }
        if is_last && is_cut(&bytes, &frames) {
            for remains in groups.values_mut() {
                remains.last = None;
                remains.is_cut = true;
            }
        }
        // A footer shows that a later segment is missing.
        if is_last && (frames.is_empty() || !matches!(footer::read(&segment), Ok(FooterState::Missing))) {
            groups.values_mut().for_each(|remains| remains.last = None);
        }
    }
    Ok(groups)
}

/// Whether a last segment is too short, and no mark shows that its frames are complete.
fn is_cut(bytes: &Bytes, frames: &[(usize, Frame)]) -> bool {
    let HeaderVerdict::Good(header) = SegmentHeader::decode(bytes) else { return false };
    let is_marked = matches!(frames, [_, .., (_, last)] if last.is_mark());
    header.size > Some(bytes.len() as u64) && !is_marked
}

/// The good frames of a segment, with their offsets. This does not need the segment's header: the old frames in a reused file have lower
/// stream offsets than their places demand.
fn good_frames(segment: &Segment, bytes: &Bytes) -> io::Result<Vec<(usize, Frame)>> {
    let (mut frames, mut at) = (Vec::new(), SEGMENT_HEADER_BYTES);
    while at < bytes.len() {
        match Frame::decode(&bytes.slice(at..)) {
            FrameState::Frame(frame) => {
                let next = at + frame.bytes() as usize;
                frames.push((std::mem::replace(&mut at, next), frame));
            }
            FrameState::Later { version, .. } => {
                let what = DecodeError::Unknown(format!("a frame of format version {version}"));
                return Err(decode_error(&segment.path, at as u64, what).into());
            }
            FrameState::Invalid => at += SECTOR_BYTES,
        }
    }
    let origin =
        |(at, frame): &(usize, Frame)| (frame.header.log, frame.header.stream.wrapping_sub(*at as u64));
    let first = frames.first().map(origin);
    frames.retain(|found| Some(origin(found)) == first);
    Ok(frames)
}

fn take_frame(groups: &mut Groups, segment: &Segment, at: usize, frame: &Frame) -> io::Result<()> {
    let mut payload = frame.payload.clone();
    while !payload.is_empty() {
        let (group, operation) = match Operation::decode(&mut payload) {
            Ok(decoded) => decoded,
            Err(DecodeError::Entry(_)) => {
                take_loose_entries(groups, segment, at + FRAME_HEADER_BYTES, &frame.payload);
                return Ok(());
            }
            Err(unknown) => return Err(decode_error(&segment.path, at as u64, unknown).into()),
        };
        let remains = groups.entry(group).or_default();
        let mut offset =
            at + FRAME_HEADER_BYTES + frame.payload.len() - payload.len() - operation.entry_bytes();
        let mut previous = remains.last.filter(|_| matches!(operation, Operation::Append(_)));
        for entry in operation.entries() {
            remains.add(entry, segment, offset);
            let before = previous.replace(entry.id()).filter(|before| before.term != entry.header.term);
            remains.before.extend(before.map(|before| (entry.id(), before)));
            offset += entry.encoded_bytes();
        }
        match operation {
            Operation::Append(_) => remains.last = previous,
            Operation::TruncateAfter(last) => remains.last = last.map(|last| last.id),
            Operation::PurgeUpTo(point) => remains.purge(point),
            Operation::Committed(committed) => remains.commit(committed),
            Operation::Checkpoint(checkpoint) => {
                checkpoint.purged.into_iter().for_each(|point| remains.purge(point));
                remains.commit(checkpoint.committed);
                remains.last = checkpoint.last.map(|last| last.id);
            }
            Operation::Erase => drop(groups.remove(&group)),
            Operation::Vote(_) | Operation::Forward(_) => {}
        }
    }
    Ok(())
}

/// Finds the entries in a damaged stretch by their own checksums. The stretch begins at the offset `from`.
fn take_loose_entries(groups: &mut Groups, segment: &Segment, from: usize, bytes: &Bytes) {
    let mut at = 0;
    while at < bytes.len() {
        let Some(Ok(header)) = (bytes[at] == ENTRY_VERSION).then(|| Header::decode(&bytes[at..])) else {
            at += 1;
            continue;
        };
        if let Ok(entry) = Entry::decode(&mut bytes.slice(at..)) {
            groups.entry(header.group).or_default().add(&entry, segment, from + at);
        }
        at += HEADER_BYTES + header.body_bytes as usize;
    }
    groups.values_mut().for_each(|remains| remains.last = None);
}

impl Remains {
    fn add(&mut self, entry: &Entry, segment: &Segment, offset: usize) {
        let Header { kind, first_index, record_count, time, .. } = entry.header;
        let last_index =
            first_index.checked_sub(1).map_or(0, |before| before.saturating_add(record_count.into()));
        let place = Place {
            file: segment.file.clone(),
            offset: offset as u64,
            bytes: entry.encoded_bytes(),
            last_index,
        };
        self.entries.insert(entry.id(), place);
        self.time = self.time.max(time);
        match kind {
            EntryKind::Membership => {
                self.memberships.extend(Membership::decode(&entry.body).map(|members| (entry.id(), members)))
            }
            EntryKind::Version => {
                self.key = VersionEntry::decode(&entry.body).ok().map(|version| version.cluster_key)
            }
            _ => {}
        }
    }

    pub(crate) fn commit(&mut self, id: Option<EntryId>) {
        self.committed.extend(id.map(|id| (id.raft_index, id.term)));
    }

    fn purge(&mut self, Point { id, numbering }: Point) {
        self.commit(Some(id));
        self.purged = numbering.map(|numbering| (id, numbering)).or(self.purged);
        self.last = self.last.map(|last| if last.raft_index <= id.raft_index { id } else { last });
    }
}
