//! Decides which bytes of a segment are valid after a crash. This module has only pure functions.
//!
//! The function [`scan`] reads the frames of a segment one after another. It stops at the first position without a valid frame. Then there
//! are four cases:
//!
//! - Only zeros follow ([`Tail::Clean`]). The segment ends at this position.
//! - Other bytes follow, but there is no proof that they were ever synced ([`Tail::Torn`]). These bytes are a part of an unfinished write,
//!   which the log had not acknowledged.
//! - A frame of a later version follows ([`Tail::Later`]), because the node was downgraded. The frame may have been acknowledged.
//! - There is proof that the bytes after this position had been synced ([`Tail::Damaged`]). The proof may be a later frame whose `durable`
//!   offset is after this position. The proof may also be the next segment, because the log begins a new segment only after it has synced
//!   the previous one. Both kinds of proof mean that acknowledged data is damaged. The log must not be used, because the replica would lose
//!   data that it has acknowledged.
//!
//! In a reused segment, old content follows the frames. Stream offsets only grow, so an old frame never has the stream offset of its
//! position. A sector there counts only if it begins with a frame header that has the right stream offset. The scan treats all other
//! sectors like zeros. They may hold the payload of an unfinished write, but a payload without its header can never become a frame.
//! There is one exception: the sector directly after the frames. The writer always puts zeros or a mark there, so other bytes count.

use bytes::Bytes;
use lovebird_core::planted::{self, Bug};

use crate::disk::SECTOR_BYTES;
use crate::log::format::frame::{Frame, FrameHeader, FrameState};
use crate::log::format::segment::{Content, SEGMENT_HEADER_BYTES, SegmentHeader};

/// A sector of zeros, to find empty sectors with one comparison. Most sectors of a preallocated segment are empty.
const ZEROS: [u8; SECTOR_BYTES] = [0; SECTOR_BYTES];

/// Values that the first frame of a segment must have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentBounds {
    pub(crate) log: u64,
    /// Stream offset and sequence of the first frame.
    pub(crate) stream: u64,
    pub(crate) sequence: u64,
    /// Stream offset where this segment ends. `None` if no valid segment follows. Everything before this offset was synced. There may be a
    /// mark at this offset, which the log wrote before the next segment existed.
    pub(crate) end: Option<u64>,
    /// Whether the scan ignores old content after the frames.
    pub(crate) reused: bool,
}

impl SegmentBounds {
    pub(crate) fn new(header: &SegmentHeader, content: &Content, end: Option<u64>) -> SegmentBounds {
        let SegmentHeader { log, stream, sequence, reused, .. } = *header;
        // An unreadable sector may hide the header of an unfinished write. So the log must overwrite it, also in a reused segment.
        SegmentBounds { log, stream, sequence, end, reused: reused && content.error.is_none() }
    }
}

/// Result of scanning a segment.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The frames, each with its offset in the file. Marks are not included.
    pub(crate) frames: Vec<(u64, Frame)>,
    /// Offset in the file where the frames end.
    pub(crate) end: u64,
    /// The highest `durable` offset in the headers of the frames. If a mark follows the frames, this value includes the `durable` offset of
    /// the mark.
    pub(crate) durable: u64,
    /// Whether a mark follows the last frame, and the tail is clean.
    pub(crate) marked: bool,
    /// `true` if this segment certainly has no acknowledged data after its last valid frame. There are two such cases: the next segment
    /// continues the stream directly after this frame, or the log never wrote another frame after this frame.
    pub(crate) is_last: bool,
    pub(crate) tail: Tail,
}

/// Describes the bytes after the last valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tail {
    /// All bytes are zero, or are old content of a reused segment.
    Clean,
    /// Part of a write that was not acknowledged. The part ends at this offset in the file.
    Torn { until: u64 },
    /// At this offset in the file, there is a valid frame of a later version. This build cannot read the frame.
    Later { at: u64, version: u16 },
    /// Acknowledged data is damaged. The frame at the file offset `proof` proves that the data had been synced. If `proof` is `None`, the
    /// next segment is the proof.
    Damaged { proof: Option<u64> },
}

/// Reads the frames of a segment with a valid header. `bytes` is the whole file.
pub(crate) fn scan(bytes: &Bytes, expected: SegmentBounds) -> Scan {
    let mut frames = Vec::new();
    let mut end = SEGMENT_HEADER_BYTES;
    let mut stream = expected.stream;
    let mut sequence = expected.sequence;
    let mut durable = 0;
    let mut mark = false;
    while expected.end.is_none_or(|last| stream < last)
        && let Some(frame) = decode_at(bytes, end, expected.log).frame()
    {
        if frame.header.stream != stream || frame.header.sequence != sequence {
            break;
        }
        if frame.is_mark() && !frames.is_empty() {
            // The log overwrites a mark with the next frame, so a valid log has no frame after a mark. If a frame follows anyway, the disk
            // has lost a write.
            durable = durable.max(frame.header.durable);
            mark = true;
            break;
        }
        let at = end as u64;
        end += frame.bytes() as usize;
        stream += frame.bytes();
        sequence += 1;
        durable = durable.max(frame.header.durable);
        frames.push((at, frame));
    }
    let tail = tail(bytes, end, if mark { SECTOR_BYTES } else { 0 }, stream, expected);
    let next = bytes.get(end..(end + SECTOR_BYTES).min(bytes.len())).unwrap_or_default();
    let is_last = expected.end == Some(stream) || mark || next == &ZEROS[..next.len()];
    Scan { frames, end: end as u64, durable, marked: mark && tail == Tail::Clean, is_last, tail }
}

/// Describes the bytes from `end` on. These bytes may begin with a mark. `mark_bytes` is the size of this mark, or 0 if there is no mark.
fn tail(bytes: &Bytes, end: usize, mark_bytes: usize, stream: u64, expected: SegmentBounds) -> Tail {
    if let Some(last) = expected.end
        && last > stream
    {
        return match decode_at(bytes, end, expected.log) {
            FrameState::Later { version, header } if header.stream == stream => {
                Tail::Later { at: end as u64, version }
            }
            _ => Tail::Damaged { proof: None },
        };
    }
    let mut until = None;
    let mut at = end + mark_bytes;
    while at < bytes.len() {
        let sector = &bytes[at..bytes.len().min(at + SECTOR_BYTES)];
        let here = stream.saturating_add((at - end) as u64);
        let found = Frame::stream_offset(sector, expected.log);
        // Compare the position before the checksum, so that the scan computes no checksums of old frames.
        if found == Some(here) {
            until = Some(at + sector.len());
            match decode_at(bytes, at, expected.log) {
                FrameState::Frame(Frame { header, .. }) if proves_sync(&header, stream) => {
                    return Tail::Damaged { proof: Some(at as u64) };
                }
                // If another segment follows, this segment ends at `end`. A frame after `end` is then not part of the log.
                FrameState::Later { version, .. } if expected.end.is_none() => {
                    return Tail::Later { at: at as u64, version };
                }
                _ => {}
            }
        } else if found.is_some() && planted::is(Bug::TakeOldFrames) {
            return Tail::Damaged { proof: Some(at as u64) };
        } else if (!expected.reused || at == end) && sector != &ZEROS[..sector.len()] {
            until = Some(at + sector.len());
        }
        at += SECTOR_BYTES;
    }
    until.map_or(Tail::Clean, |until| Tail::Torn { until: until as u64 })
}

/// Returns all valid frames after the damage that begins at `end`. Ignores a frame if the stream offset in its header does not match the
/// frame's position in the file. `stream` is the stream offset of `end`.
pub(crate) fn later_frames(bytes: &Bytes, end: u64, stream: u64, log: u64) -> Vec<Frame> {
    let mut later = Vec::new();
    let end = end as usize;
    let mut at = end;
    while at < bytes.len() {
        let found =
            Frame::stream_offset(&bytes[at..], log).filter(|found| *found == stream + (at - end) as u64);
        match found.and_then(|_| decode_at(bytes, at, log).frame()) {
            Some(frame) => {
                at += frame.bytes() as usize;
                later.push(frame);
            }
            None => at += SECTOR_BYTES,
        }
    }
    later
}

/// Decodes the frame that begins at the file offset `at`. Ignores a frame of another log.
fn decode_at(bytes: &Bytes, at: usize, log: u64) -> FrameState {
    if at >= bytes.len() {
        return FrameState::Invalid;
    }
    match Frame::decode(&bytes.slice(at..)) {
        FrameState::Frame(Frame { header, .. }) | FrameState::Later { header, .. } if header.log != log => {
            FrameState::Invalid
        }
        state => state,
    }
}

/// Whether this header proves that the bytes at the stream offset `stream` had been synced.
fn proves_sync(header: &FrameHeader, stream: u64) -> bool {
    header.durable > stream && !planted::is(Bug::CutDamagedMiddle)
}
