//! A segment is one file of the log. The first segment has the name `0000000000000001.segment`. A segment begins with a header of one
//! sector. Frames follow the header. Integers are little-endian:
//!
//! | offset | bytes | field |
//! |---:|---:|---|
//! | 0 | 8 | magic, `LBIRDLOG` |
//! | 8 | 4 | version, 1 |
//! | 12 | 4 | CRC-32C of bytes 16 to 47 |
//! | 16 | 8 | log: the random number that all files of one log share |
//! | 24 | 8 | number of the segment, as in its name |
//! | 32 | 8 | stream offset of the first frame |
//! | 40 | 8 | sequence of the first frame |
//! | 48 | 8 | `LBREUSED` if the file held an earlier segment, otherwise 0 |
//! | 56 | 8 | size of the file until it is sealed |
//! | 64 | 4 | CRC-32C of bytes 16 to 63 |
//! | 68 | 444 | 0 |
//!
//! A file has its size before it gets its name, and only sealing changes that size. So no crash leaves the last
//! segment shorter than its header says. Older builds ignore the size, and write zeros in its place when they begin a
//! segment. A size that does not match its checksum counts as unknown.
//!
//! In a *reused* segment, old content follows the frames instead of zeros. The checksum does not cover this flag, and older builds ignore
//! the flag. Both are safe: without the flag, the log treats the old content as an unfinished write and overwrites it with zeros.
//!
//! The first frame is the *head*. The head holds one checkpoint of every group, so that earlier segments can be removed. The log syncs the
//! header and the head before it gives the file its name. Then the log syncs the directory, before it writes anything else. So if a file
//! has the name of a segment, its header and head are complete, and all earlier segments are durable. When the next segment is durable, the
//! log adds a *footer* ([`super::footer`]) at the end of the file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lovebird_core::ports::medium::ADVICE;

use crate::disk::{DiskFile, SECTOR_BYTES};

/// Size of a segment's header in bytes. The first frame follows the header.
pub(crate) const SEGMENT_HEADER_BYTES: usize = SECTOR_BYTES;

/// The format version that this build writes.
pub(crate) const SEGMENT_VERSION: u32 = 1;

/// Number of bytes to read at a time.
const PART_BYTES: usize = 64 << 10;

static ZEROS: [u8; PART_BYTES] = [0; PART_BYTES];

const MAGIC: &[u8; 8] = b"LBIRDLOG";
const REUSED: &[u8; 8] = b"LBREUSED";
const SUFFIX: &str = ".segment";

/// Fields of a segment's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) log: u64,
    pub(crate) number: u64,
    pub(crate) stream: u64,
    pub(crate) sequence: u64,
    /// Whether the content of an earlier segment may follow the frames.
    pub(crate) reused: bool,
    /// The size of the file until it is sealed.
    pub(crate) size: Option<u64>,
}

/// Result of checking the first sector of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderVerdict {
    Good(SegmentHeader),
    /// A later version of Lovebird wrote the segment. The value is the segment's format version.
    Version(u32),
    /// The header does not match its checksum or is all zeros.
    Damaged,
    /// The file is not a segment of a Lovebird log.
    Foreign,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> BytesMut {
        let mut out = BytesMut::with_capacity(SEGMENT_HEADER_BYTES);
        out.put_slice(MAGIC);
        out.put_u32_le(SEGMENT_VERSION);
        out.put_u32_le(0);
        out.put_u64_le(self.log);
        out.put_u64_le(self.number);
        out.put_u64_le(self.stream);
        out.put_u64_le(self.sequence);
        let crc = crc32c::crc32c(&out[16..48]);
        out[12..16].copy_from_slice(&crc.to_le_bytes());
        out.put_slice(if self.reused { REUSED } else { &[0; 8] });
        if let Some(size) = self.size {
            out.put_u64_le(size);
            let crc = crc32c::crc32c(&out[16..64]);
            out.put_u32_le(crc);
        }
        out.resize(SEGMENT_HEADER_BYTES, 0);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> HeaderVerdict {
        let sector = &bytes[..bytes.len().min(SEGMENT_HEADER_BYTES)];
        if sector.iter().all(|byte| *byte == 0) {
            return HeaderVerdict::Damaged;
        }
        if sector.len() < SEGMENT_HEADER_BYTES {
            return HeaderVerdict::Foreign;
        }
        let mut fields = &sector[8..];
        let version = fields.get_u32_le();
        let crc = fields.get_u32_le();
        // If only the magic or only the checksum is wrong, the header is damaged. If both are wrong, the file is not a segment.
        match (sector.starts_with(MAGIC), crc32c::crc32c(&sector[16..48]) == crc) {
            (true, true) => {}
            (false, false) => return HeaderVerdict::Foreign,
            _ => return HeaderVerdict::Damaged,
        }
        // The checksum does not cover the version. So no later version may be one bit away from this one.
        if (version ^ SEGMENT_VERSION).is_power_of_two() {
            return HeaderVerdict::Damaged;
        }
        if version != SEGMENT_VERSION {
            return HeaderVerdict::Version(version);
        }
        let has_size = crc32c::crc32c(&sector[16..64]) == (&sector[64..]).get_u32_le();
        HeaderVerdict::Good(SegmentHeader {
            log: fields.get_u64_le(),
            number: fields.get_u64_le(),
            stream: fields.get_u64_le(),
            sequence: fields.get_u64_le(),
            reused: fields.starts_with(REUSED),
            size: has_size.then(|| (&sector[56..]).get_u64_le()),
        })
    }
}

/// An open segment.
pub(crate) struct Segment {
    pub(crate) number: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile>,
}

/// Reads the header of a segment.
pub(crate) fn verdict(segment: &Segment) -> io::Result<HeaderVerdict> {
    let mut sector = [0; SEGMENT_HEADER_BYTES];
    let bytes = segment.file.read_at(0, &mut sector);
    let bytes = bytes.map_err(|error| io::Error::new(error.kind(), format!("{error}. {ADVICE}")))?;
    Ok(SegmentHeader::decode(&sector[..bytes]))
}

/// Result of reading a whole segment.
pub(crate) struct Content {
    /// All bytes of the file. A byte has the value [`UNREADABLE_BYTE`] if the disk could not read it.
    pub(crate) bytes: Bytes,
    /// The first read error.
    pub(crate) error: Option<io::Error>,
}

/// Stands for a byte that the disk could not read. This value is not 0, because a sector of zeros would look like a sector that was never
/// written.
const UNREADABLE_BYTE: u8 = 0xff;

/// Reads all bytes of a segment. During the read, a writer may add the footer and shorten the file.
///
/// Most of a prepared segment is zeros. The function reads each part into a small buffer and does not copy parts that are all zeros. The
/// memory for the result contains only zeros at first. The function never writes to the empty parts, so the system needs no physical memory
/// for them.
pub(crate) fn content(segment: &Segment) -> io::Result<Content> {
    let length = usize::try_from(segment.file.len()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; length];
    let mut part = vec![0; PART_BYTES.min(length)];
    let mut error = None;
    let mut at = 0;
    while at < length {
        let want = part.len().min(length - at);
        let read = match segment.file.read_at(at as u64, &mut part[..want]) {
            Ok(read) => read,
            Err(first) => {
                error.get_or_insert(first);
                read_by_sectors(segment, at as u64, &mut part[..want]);
                want
            }
        };
        if part[..read] != ZEROS[..read] {
            bytes[at..at + read].copy_from_slice(&part[..read]);
        }
        at += read;
        if read < want {
            bytes.truncate(at);
            break;
        }
    }
    Ok(Content { bytes: bytes.into(), error })
}

/// Reads a part of the file sector by sector. The log uses this function after it has failed to read the whole part at once.
fn read_by_sectors(segment: &Segment, at: u64, part: &mut [u8]) {
    for (offset, sector) in (at..).step_by(SECTOR_BYTES).zip(part.chunks_mut(SECTOR_BYTES)) {
        if !segment.file.read_at(offset, sector).is_ok_and(|read| read == sector.len()) {
            sector.fill(UNREADABLE_BYTE);
        }
    }
}

/// Path of a segment's file.
pub(crate) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016}{SUFFIX}"))
}

/// Returns the segment number in a file name. Returns `None` if the file is not a segment.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    if digits.len() != 16 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}
