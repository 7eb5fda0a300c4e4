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
//! | 8 | 4 | version, 1 |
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
//! If a footer is damaged, no data is lost: the log reads the whole segment when it opens. If a later version wrote the footer, the log
//! also reads the whole segment. The checksum and the length are in the same places in every version, so the log recognizes the footer of a
//! later version. A valid footer of any version proves that a next segment existed. So if the next segment is missing, the log does not
//! open.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lovebird_core::format::identity::GroupId;

use super::frame::padded;
use super::index::{Anchor, Index, SegmentIndex};
use super::operation::{Checkpoint, Operation, get_numbering, get_option, put_numbering, put_option};
use super::segment::{SEGMENT_HEADER_BYTES, Segment, SegmentHeader};
use crate::disk::{SECTOR_BYTES, read_exact_at};
use crate::log::error::OpenError;

const HEADER_BYTES: usize = 64;
const END_BYTES: usize = 16;
const MAGIC: &[u8; 8] = b"LBIRDFTR";
const END_MAGIC: &[u8; 8] = b"LBIRDEOS";
const VERSION: u32 = 1;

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

/// A footer with a correct checksum.
pub(crate) struct Footer {
    pub(crate) sealed: SegmentEnd,
    pub(crate) groups: Vec<(GroupId, Checkpoint, Option<SegmentIndex>)>,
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
pub(crate) fn encode<'a>(
    sealed: SegmentEnd,
    at: u64,
    states: impl Iterator<Item = (GroupId, &'a Checkpoint, &'a Index)>,
) -> BytesMut {
    let mut out = BytesMut::zeroed(HEADER_BYTES);
    let mut groups = 0;
    for (group, checkpoint, index) in states {
        groups += 1;
        Operation::Checkpoint(checkpoint.clone()).encode(group, &mut out);
        let segment_index = index.last_segment(sealed.number);
        let (anchors, rows) = segment_index
            .map_or((&[][..], &[][..]), |segment_index| (segment_index.anchors(), segment_index.rows()));
        out.put_u32_le(anchors.len() as u32);
        out.put_u32_le(rows.len() as u32);
        out.put_u64_le(segment_index.map_or(0, SegmentIndex::end));
        anchors.iter().for_each(|anchor| put_anchor(&mut out, anchor));
        out.put_slice(rows);
    }
    let length = out.len() - HEADER_BYTES;
    let mut header = &mut out[..HEADER_BYTES];
    header.put_slice(MAGIC);
    header.put_u32_le(VERSION);
    header.put_u32_le(0);
    header.put_u64_le(sealed.log);
    header.put_u64_le(sealed.number);
    header.put_u64_le(sealed.stream);
    header.put_u64_le(sealed.sequence);
    header.put_u64_le(length as u64);
    header.put_u32_le(groups);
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
    if version != VERSION {
        return Err(version);
    }
    let (count, reserved) = (header.get_u32_le(), header.get_u32_le());
    if reserved != 0 || sealed.number != segment.number {
        return Ok(None);
    }
    bytes.truncate(length);
    let groups: Option<Vec<_>> = (0..count).map(|_| get_group(&mut bytes, segment)).collect();
    Ok(groups.filter(|_| bytes.is_empty()).map(|groups| Footer { sealed, groups, at }))
}

fn get_group(
    bytes: &mut Bytes,
    segment: &Arc<Segment>,
) -> Option<(GroupId, Checkpoint, Option<SegmentIndex>)> {
    let (group, Operation::Checkpoint(checkpoint)) = Operation::decode(bytes).ok()? else { return None };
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
    let rows = bytes.split_to(rows);
    if anchors.is_empty() {
        return (rows.is_empty() && end == 0).then_some((group, checkpoint, None));
    }
    let segment_index = SegmentIndex::load(segment.clone(), anchors, rows.to_vec(), end)?;
    // The last entry in the segment's index must be the last entry of the checkpoint.
    (segment_index.end() == checkpoint.last?.id.raft_index + 1).then_some((
        group,
        checkpoint,
        Some(segment_index),
    ))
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
