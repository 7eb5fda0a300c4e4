//! Finds damage in an open log, and gets rid of it.
//!
//! An open log has its votes, and the id and place of each entry, in memory. Only the content of old entries exists on the disk alone. So
//! the same two steps cure any damage, whether it has hit an entry, a vote, a header or a whole file:
//!
//! 1. The node overwrites each damaged entry with another node's copy, or purges it.
//! 2. The writer begins a new segment, writes the entries [forward](super::write::forward), and removes the old segments.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::medium::Scrubbed;

use super::Log;
use super::format::frame::{FRAME_HEADER_BYTES, Frame};
use super::format::index::Extent;
use super::format::operation::{Point, advance_numbering};
use super::format::segment::{SEGMENT_HEADER_BYTES, Segment};
use super::group::Group;
use super::recovery::replay::header;
use crate::disk::{Disk, read_exact_at};
use crate::sync::{lock, read};

/// Number of bytes that one step reads, unless a frame is larger.
const STEP_BYTES: u64 = 1 << 20;

const FIRST_FRAME: u64 = SEGMENT_HEADER_BYTES as u64;

/// The scrub of one log.
pub(crate) struct Scrub {
    pub(crate) log: Log,
    disk: Arc<dyn Disk>,
    /// The number of the segment, and the offset of the next frame in it.
    place: Mutex<(u64, u64)>,
    /// These handles also keep the log from reusing the files.
    damaged: Mutex<Vec<Arc<Segment>>>,
}

impl Scrub {
    pub(crate) fn new(log: Log, disk: Arc<dyn Disk>) -> Scrub {
        Scrub { log, disk, place: Mutex::default(), damaged: Mutex::default() }
    }

    /// The stream offset up to which the log is durable.
    pub(crate) fn synced(&self) -> u64 {
        lock(&self.log.0.shared.layout).durable
    }

    /// Checks the next frames.
    pub(crate) fn step(&self) -> Scrubbed {
        let mut place = lock(&self.place);
        let layout = lock(&self.log.0.shared.layout);
        let mut segments = layout.segments.range(place.0..).filter_map(|(_, segment)| segment.upgrade());
        let (Some(segment), next, durable) = (segments.next(), segments.next(), layout.durable) else {
            *place = (0, 0);
            return Scrubbed::End;
        };
        drop(layout);
        let at = if place.0 == segment.number { place.1 } else { FIRST_FRAME };
        *place = (segment.number + 1, FIRST_FRAME);
        // If the next header is damaged, the next step finds that. The log then leaves this segment, too.
        let Ok(end) = next.as_ref().map_or(Ok(durable), |next| header(next).map(|next| next.stream)) else {
            return Scrubbed::Sound(0);
        };
        let (is_last, checked) = (next.is_none(), self.check(&segment, at, end));
        match checked {
            Ok((reached, is_done)) => {
                if !is_done {
                    *place = (segment.number, reached);
                } else if is_last {
                    place.0 = u64::MAX;
                }
                Scrubbed::Sound(reached - at)
            }
            Err(_) if !self.holds(&segment) => Scrubbed::Sound(0),
            Err(error) => {
                self.note(&segment);
                Scrubbed::Damaged(format!("{} is damaged: {error}", segment.path.display()))
            }
        }
    }

    /// Checks frames from the offset `from` on. `end` is the stream offset at which the segment ends. Returns the offset after the checked
    /// frames, and whether that is the end.
    fn check(&self, segment: &Segment, from: u64, end: u64) -> io::Result<(u64, bool)> {
        if !self.disk.exists(&segment.path)? {
            return Err(io::Error::other("the file is missing"));
        }
        segment.file.forget_cached(from - FIRST_FRAME, STEP_BYTES);
        let header = header(segment).map_err(|_| io::Error::other("its header cannot be read"))?;
        let end = FIRST_FRAME + end.saturating_sub(header.stream);
        let (mut at, mut bytes) = (from, read_range(segment, from, end.min(from + STEP_BYTES))?);
        while let Some(start) = bytes.first_chunk() {
            let length = FRAME_HEADER_BYTES + Frame::payload_bytes(start);
            if length > bytes.len() {
                bytes = read_range(segment, at, end.min(at + length as u64))?;
            }
            let expected = (header.log, header.stream + at - FIRST_FRAME);
            let frame = Frame::decode(&bytes)
                .frame()
                .filter(|frame| (frame.header.log, frame.header.stream) == expected);
            let frame = frame.ok_or_else(|| {
                io::Error::other(format!("the write at byte {at} does not match its checksum"))
            })?;
            at += frame.bytes();
            bytes = bytes.slice(bytes.len().min(frame.bytes() as usize)..);
        }
        Ok((at, at >= end))
    }

    fn holds(&self, segment: &Segment) -> bool {
        lock(&self.log.0.shared.layout).segments.contains_key(&segment.number)
    }

    fn note(&self, segment: &Arc<Segment>) {
        let mut damaged = lock(&self.damaged);
        damaged.retain(|known| known.number != segment.number);
        damaged.push(segment.clone());
    }

    fn group(&self, id: GroupId) -> Option<Arc<Group>> {
        self.log.0.shared.known_group(id)
    }

    /// The raft indexes of the entries that cannot be read from the disk.
    pub(crate) fn damaged_entries(&self, group: GroupId) -> Vec<u64> {
        let (Some(group), mut damaged) = (self.group(group), Vec::new()) else { return Vec::new() };
        let (mut next, end) = (0, read(&group.disk_state).index().end().unwrap_or(0));
        let is_sound = |extents: &[Extent]| super::read::extents(extents, &mut Vec::new()).is_ok();
        loop {
            let from = next.max(read(&group.disk_state).first());
            let mut extents = Vec::new();
            next = read(&group.disk_state).index().extents(from..end, STEP_BYTES as usize, &mut extents).0;
            if next == from {
                return damaged;
            }
            if is_sound(&extents) {
                continue;
            }
            for raft_index in from..next {
                extents.clear();
                read(&group.disk_state).index().extents(raft_index..raft_index + 1, 1, &mut extents);
                if !is_sound(&extents) {
                    self.note(&extents[0].segment);
                    damaged.push(raft_index);
                }
            }
        }
    }

    pub(crate) fn id_at(&self, group: GroupId, raft_index: u64) -> Option<EntryId> {
        Some(read(&self.group(group)?.disk_state).index().point(raft_index)?.id)
    }

    pub(crate) fn entry(&self, group: GroupId, raft_index: u64) -> Option<Entry> {
        self.log.group(self.group(group)?.id).read(raft_index..raft_index.checked_add(1)?, 0).ok()?.pop()
    }

    /// Overwrites an entry, if it has the id, the size and the numbering that the log remembers. Does not sync, because that could hide a
    /// failed sync from the writer.
    pub(crate) fn put_entry(&self, group: GroupId, entry: &Entry) -> Option<()> {
        let (group, raft_index, mut extents) = (self.group(group)?, entry.header.raft_index, Vec::new());
        let disk_state = read(&group.disk_state);
        let (numbering, _) =
            advance_numbering(disk_state.numbering_before(raft_index), &entry.header).ok()?;
        let is_same = disk_state.index().point(raft_index)? == Point { id: entry.id(), numbering };
        disk_state.index().extents(raft_index..raft_index + 1, 1, &mut extents);
        drop(disk_state);
        let extent = extents.pop().filter(|extent| is_same && extent.bytes == entry.encoded_bytes())?;
        let mut bytes = BytesMut::new();
        entry.encode(&mut bytes);
        extent.segment.file.write_at(extent.offset, &bytes).ok()?;
        super::read::extents(&[extent], &mut Vec::new()).ok()
    }

    /// Asks the writer to leave the damaged segments. Returns whether they are gone.
    pub(crate) fn leave(&self) -> bool {
        let mut damaged = lock(&self.damaged);
        damaged.retain(|segment| self.holds(segment) || self.disk.exists(&segment.path).unwrap_or(true));
        let Some(last) = damaged.iter().map(|segment| segment.number).max() else { return true };
        self.log.0.shared.leave_request.store(last, Ordering::SeqCst);
        // An append without entries wakes the writer. A failed log stops its node, so the result does not matter here.
        let _ = self.log.group(0).append(Vec::new(), Box::new(drop));
        false
    }
}

fn read_range(segment: &Segment, from: u64, to: u64) -> io::Result<Bytes> {
    let mut bytes = vec![0; to.saturating_sub(from) as usize];
    read_exact_at(&*segment.file, from, &mut bytes)?;
    Ok(bytes.into())
}
