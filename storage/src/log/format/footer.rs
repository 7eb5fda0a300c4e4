//! The footer of a sealed segment. The footer summarizes all frames of the segment. So a node can open the log without reading these
//! frames.
//!
//! The log writes the footer when the segment is full and the next segment is durable. The footer begins after the last frame, at a
//! multiple of 512 bytes. Then the log cuts off the rest of the file after the footer, and syncs the file. So a footer proves two things:
//! everything before the footer is durable, and the next segment exists. Integers are little-endian:
//!
//! | offset | bytes | field |
//! |---:|---:|---|
//! | 0 | 8 | magic, `LBIRDFTR` |
//! | 8 | 4 | version, 1 or 2 |
//! | 12 | 4 | CRC-32C of bytes 16 to the end of the groups |
//! | 16 | 8 | log: the random number that all files of one log share |
//! | 24 | 8 | number of the segment |
//! | 32 | 8 | stream offset where the last frame ends |
//! | 40 | 8 | sequence of the next frame |
//! | 48 | 8 | length of the groups |
//! | 56 | 4 | number of the groups |
//! | 60 | 4 | 0 |
//! | 64 | … | the groups, end to end |
//!
//! Zeros fill the rest of the last sector, except its last 16 bytes. These 16 bytes contain the footer's offset in the file (8 bytes) and
//! the magic `LBIRDEOS`. Each *group* has these fields:
//!
//! | bytes | field |
//! |---:|---|
//! | … | a checkpoint ([`super::operation`]): the state of the group at the end of the segment |
//! | 4 | number of anchors, 0 if this segment holds no current entry of the group |
//! | 4 | length of the rows |
//! | 8 | the raft index after the last entry |
//! | … | the anchors, one after another |
//! | … | the rows, as [`super::index`] describes them |
//!
//! Each *anchor* describes one entry with these fields: raft index (8), term (8), offset of the entry in the file (8), log index of the
//! last record before the entry (8), offset of the entry's row (4), and the optional numbering after the entry.
//!
//! A segment with an *erase* or a *forward* operation gets a footer of version 2. So a build without groups reads the frames of this
//! segment, and refuses them. In version 2, a group that is not listed is empty. Each group has these fields:
//!
//! | bytes | field |
//! |---:|---|
//! | … | a checkpoint |
//! | 8 | raft index of the first entry of the group's log |
//! | 4 | number of parts |
//! | … | the parts, ordered by raft index. Each has consecutive entries, and the fields of version 1 from the number of anchors on |
//!
//! If a footer is damaged, no data is lost: the log reads the whole segment when it opens. If a later version wrote the footer, the log
//! also reads the whole segment. The checksum and the length are in the same places in every version, so the log recognizes the footer of a
//! later version. A valid footer of any version proves that a next segment existed. So if the next segment is missing, the log does not
//! open.

use std::borrow::Borrow;
use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lovebird_core::format::identity::GroupId;

use super::frame::padded;
use super::index::{Anchor, SegmentIndex};
use super::operation::{Checkpoint, Operation, get_numbering, get_option, put_numbering, put_option};
use super::segment::{SEGMENT_HEADER_BYTES, Segment, SegmentHeader};
use crate::disk::{SECTOR_BYTES, read_exact_at};
use crate::log::error::OpenError;

const HEADER_BYTES: usize = 64;
const END_BYTES: usize = 16;
const MAGIC: &[u8; 8] = b"LBIRDFTR";
const END_MAGIC: &[u8; 8] = b"LBIRDEOS";

/// In version 1, these bytes say that the segment holds no entry of a group.
const EMPTY_PART: [u8; 16] = [0; 16];

/// Size of the smallest possible anchor in bytes. The smallest anchor has no numbering.
const ANCHOR_BYTES_MIN: usize = 37;

/// Identifies a sealed segment and the position where it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentEnd {
    pub(crate) log: u64,
    pub(crate) number: u64,
    /// Stream offset and sequence of the next segment's first frame.
    pub(crate) stream: u64,
    pub(crate) sequence: u64,
}

/// The format version of a footer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FooterVersion {
    Plain = 1,
    /// The segment contains an operation that [needs groups](Operation::needs_groups).
    Groups = 2,
}

/// The state of a group at the end of a segment. `Part` is a [`SegmentIndex`] or a reference to one.
pub(crate) struct GroupFooter<Part = SegmentIndex> {
    pub(crate) group: GroupId,
    pub(crate) checkpoint: Checkpoint,
    /// Raft index of the first entry of the group's log. Version 1 does not store it.
    pub(crate) first: Option<u64>,
    /// The group's entries in this segment. Version 1 has at most one part.
    pub(crate) parts: Vec<Part>,
}

/// A footer with a correct checksum.
pub(crate) struct Footer {
    pub(crate) sealed: SegmentEnd,
    pub(crate) version: FooterVersion,
    pub(crate) groups: Vec<GroupFooter>,
    /// Offset of the footer in the file, directly after the last frame.
    pub(crate) at: u64,
}

impl Footer {
    /// Whether this footer belongs to the segment with this header.
    pub(crate) fn belongs_to(&self, header: &SegmentHeader) -> bool {
        let frames = self.at.checked_sub(SEGMENT_HEADER_BYTES as u64);
        let stream = frames.and_then(|bytes| header.stream.checked_add(bytes));
        (self.sealed.log, self.sealed.number) == (header.log, header.number)
            && stream == Some(self.sealed.stream)
    }
}

/// Encodes a footer. `at` is the footer's offset in the file.
pub(crate) fn encode(
    sealed: SegmentEnd,
    at: u64,
    version: FooterVersion,
    groups: &[GroupFooter<impl Borrow<SegmentIndex>>],
) -> BytesMut {
    let mut out = BytesMut::zeroed(HEADER_BYTES);
    for GroupFooter { group, checkpoint, first, parts } in groups {
        Operation::Checkpoint(checkpoint.clone()).encode(*group, &mut out);
        match version {
            FooterVersion::Plain if parts.is_empty() => out.put_slice(&EMPTY_PART),
            FooterVersion::Plain => {
                assert_eq!(parts.len(), 1, "parts of group {group} in a footer of version 1")
            }
            FooterVersion::Groups => {
                out.put_u64_le(first.expect("the writer knows where each log begins"));
                out.put_u32_le(parts.len() as u32);
            }
        }
        parts.iter().for_each(|part| put_part(&mut out, part.borrow()));
    }
    let length = out.len() - HEADER_BYTES;
    let mut header = &mut out[..HEADER_BYTES];
    header.put_slice(MAGIC);
    header.put_u32_le(version as u32);
    header.put_u32_le(0);
    header.put_u64_le(sealed.log);
    header.put_u64_le(sealed.number);
    header.put_u64_le(sealed.stream);
    header.put_u64_le(sealed.sequence);
    header.put_u64_le(length as u64);
    header.put_u32_le(groups.len() as u32);
    let crc = crc32c::crc32c(&out[16..]);
    out[12..16].copy_from_slice(&crc.to_le_bytes());
    out.resize(padded(out.len() + END_BYTES) - END_BYTES, 0);
    out.put_u64_le(at);
    out.put_slice(END_MAGIC);
    out
}

/// Result of reading the end of a segment's file.
pub(crate) enum FooterState {
    /// A valid footer.
    Valid(Footer),
    /// A footer of a later version, which this build cannot read.
    Later(OpenError),
    /// The file has no valid footer.
    Missing,
}

impl FooterState {
    /// Returns the footer if it belongs to the segment with this header.
    pub(crate) fn for_segment(self, header: &SegmentHeader) -> Option<Footer> {
        match self {
            FooterState::Valid(footer) => Some(footer).filter(|footer| footer.belongs_to(header)),
            FooterState::Later(_) | FooterState::Missing => None,
        }
    }
}

/// Reads the end of a segment. If the disk cannot read these bytes, the result is the same as for a segment without a footer.
///
/// # Errors
/// Fails if the file becomes shorter during the read.
pub(crate) fn read(segment: &Arc<Segment>) -> io::Result<FooterState> {
    find(segment).or_else(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => Err(error),
        _ => {
            tracing::warn!(%error, "the disk cannot read the end of a segment; reading the whole segment instead");
            Ok(FooterState::Missing)
        }
    })
}

fn find(segment: &Arc<Segment>) -> io::Result<FooterState> {
    let length = segment.file.len()?;
    let mut end = [0; END_BYTES];
    let Some(end_at) = length.checked_sub(END_BYTES as u64) else { return Ok(FooterState::Missing) };
    read_exact_at(&*segment.file, end_at, &mut end)?;
    let Some(at) = starts_at(&end).filter(|at| *at < end_at) else { return Ok(FooterState::Missing) };
    let Ok(bytes) = usize::try_from(end_at - at) else { return Ok(FooterState::Missing) };
    let mut footer = vec![0; bytes];
    read_exact_at(&*segment.file, at, &mut footer)?;
    Ok(match decode(footer.into(), segment, at) {
        Ok(footer) => footer.map_or(FooterState::Missing, FooterState::Valid),
        Err(version) => {
            let what = format!("a footer of format version {version}");
            FooterState::Later(OpenError::Version { path: segment.path.clone(), offset: at, what })
        }
    })
}

/// `end` contains the last bytes of a file. Returns the offset of the footer if the file has a footer.
fn starts_at(mut end: &[u8]) -> Option<u64> {
    let at = end.get_u64_le();
    (end == END_MAGIC && at.is_multiple_of(SECTOR_BYTES as u64)).then_some(at)
}

/// Decodes a footer. `at` is the footer's offset in the file. If a later version of Lovebird wrote the footer, returns the footer's format
/// version as the error.
fn decode(mut bytes: Bytes, segment: &Arc<Segment>, at: u64) -> Result<Option<Footer>, u32> {
    if bytes.len() < HEADER_BYTES || !bytes.starts_with(MAGIC) {
        return Ok(None);
    }
    let covered = bytes.slice(16..);
    let mut header = bytes.split_to(HEADER_BYTES);
    header.advance(8);
    let (version, crc) = (header.get_u32_le(), header.get_u32_le());
    let sealed = SegmentEnd {
        log: header.get_u64_le(),
        number: header.get_u64_le(),
        stream: header.get_u64_le(),
        sequence: header.get_u64_le(),
    };
    let length = usize::try_from(header.get_u64_le()).unwrap_or(usize::MAX);
    if length > bytes.len() || crc32c::crc32c(&covered[..HEADER_BYTES - 16 + length]) != crc {
        return Ok(None);
    }
    let version = match version {
        1 => FooterVersion::Plain,
        2 => FooterVersion::Groups,
        later => return Err(later),
    };
    let (count, reserved) = (header.get_u32_le(), header.get_u32_le());
    if reserved != 0 || sealed.number != segment.number {
        return Ok(None);
    }
    bytes.truncate(length);
    let groups: Option<Vec<_>> = (0..count).map(|_| get_group(&mut bytes, version, segment)).collect();
    Ok(groups.filter(|_| bytes.is_empty()).map(|groups| Footer { sealed, version, groups, at }))
}

fn get_group(bytes: &mut Bytes, version: FooterVersion, segment: &Arc<Segment>) -> Option<GroupFooter> {
    let (group, Operation::Checkpoint(checkpoint)) = Operation::decode(bytes).ok()? else { return None };
    let (first, count) = match version {
        FooterVersion::Plain if bytes.starts_with(&EMPTY_PART) => {
            bytes.advance(EMPTY_PART.len());
            (None, 0)
        }
        FooterVersion::Plain => (None, 1),
        FooterVersion::Groups => (Some(bytes.try_get_u64_le().ok()?), bytes.try_get_u32_le().ok()?),
    };
    let parts: Vec<SegmentIndex> = (0..count).map(|_| get_part(bytes, segment)).collect::<Option<_>>()?;
    if let Some(part) = parts.last() {
        // In version 1, the last entry in the segment must be the last entry of the checkpoint.
        let end = checkpoint.last?.id.raft_index + 1;
        let fits = part.end() == end || (version == FooterVersion::Groups && part.end() < end);
        if !fits || !parts.is_sorted_by(|a, b| a.end() <= b.first()) {
            return None;
        }
    }
    Some(GroupFooter { group, checkpoint, first, parts })
}

fn put_part(out: &mut BytesMut, part: &SegmentIndex) {
    out.put_u32_le(part.anchors().len() as u32);
    out.put_u32_le(part.rows().len() as u32);
    out.put_u64_le(part.end());
    part.anchors().iter().for_each(|anchor| put_anchor(out, anchor));
    out.put_slice(part.rows());
}

fn get_part(bytes: &mut Bytes, segment: &Arc<Segment>) -> Option<SegmentIndex> {
    let anchors = bytes.try_get_u32_le().ok()? as usize;
    let rows = bytes.try_get_u32_le().ok()? as usize;
    let end = bytes.try_get_u64_le().ok()?;
    if anchors.checked_mul(ANCHOR_BYTES_MIN)? > bytes.len() {
        return None;
    }
    let anchors: Vec<Anchor> = (0..anchors).map(|_| get_anchor(bytes)).collect::<Option<_>>()?;
    if rows > bytes.len() {
        return None;
    }
    SegmentIndex::load(segment.clone(), anchors, bytes.split_to(rows).to_vec(), end)
}

fn put_anchor(out: &mut BytesMut, anchor: &Anchor) {
    out.put_u64_le(anchor.raft_index);
    out.put_u64_le(anchor.term);
    out.put_u64_le(anchor.offset);
    out.put_u64_le(anchor.before);
    out.put_u32_le(anchor.at);
    put_option(out, &anchor.after, put_numbering);
}

fn get_anchor(bytes: &mut Bytes) -> Option<Anchor> {
    Some(Anchor {
        raft_index: bytes.try_get_u64_le().ok()?,
        term: bytes.try_get_u64_le().ok()?,
        offset: bytes.try_get_u64_le().ok()?,
        before: bytes.try_get_u64_le().ok()?,
        at: bytes.try_get_u32_le().ok()?,
        after: get_option(bytes, get_numbering)?,
    })
}
