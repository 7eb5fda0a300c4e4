//! A frame contains the operations of one write. Each frame begins at a multiple of 512 bytes in its segment. Zeros fill the rest of the
//! frame's last 512 bytes. So two frames never share a sector, and the log never overwrites an acknowledged sector. The header of a frame
//! is the same in all versions, also in future versions. So an old build can distinguish a frame of a newer version from an unfinished
//! write. Integers are little-endian:
//!
//! | offset | bytes | field |
//! |---:|---:|---|
//! | 0 | 4 | magic, `LBFR` |
//! | 4 | 4 | CRC-32C of bytes 8 to 63 and of the payload |
//! | 8 | 2 | version, 1 |
//! | 10 | 2 | 0 |
//! | 12 | 4 | length of the payload |
//! | 16 | 8 | log: the random number that all files of one log share |
//! | 24 | 8 | sequence: 1 for the first frame of the log, then without gaps |
//! | 32 | 8 | stream offset at which the frame begins |
//! | 40 | 8 | durable: a stream offset. Everything before this offset was already synced when the log wrote this frame |
//! | 48 | 16 | 0 |
//! | 64 | … | payload: operations, one after another ([`super::operation`]) |
//!
//! A frame without a payload is a *mark*. When the log is idle, it writes a mark after the last frame. The mark says that everything before
//! the mark is durable. The next frame overwrites the mark, so no frame ever follows a mark. The first frame of a segment is the *head*.
//! The head is never a mark, even if it has no payload.
//!
//! A *stream offset* is a position in the whole log. The stream offset of a frame is the total size of all earlier frames of the log. The
//! size includes the padding of the frames, but not the headers of the segments.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lovebird_core::planted::{self, Bug};

use crate::disk::SECTOR_BYTES;

/// Size of a frame's header in bytes. The payload follows the header.
pub(crate) const FRAME_HEADER_BYTES: usize = 64;

const MAGIC: &[u8; 4] = b"LBFR";
const VERSION: u16 = 1;

/// Fields of a frame's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) log: u64,
    pub(crate) sequence: u64,
    pub(crate) stream: u64,
    pub(crate) durable: u64,
}

/// A frame with a correct checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) header: FrameHeader,
    pub(crate) payload: Bytes,
}

/// Result of decoding a frame at the beginning of some bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FrameState {
    /// A complete frame with a correct checksum.
    Frame(Frame),
    /// A complete frame with a correct checksum, but with a version that is too new for this build.
    Later { version: u16, header: FrameHeader },
    /// The frame is incomplete, its checksum is wrong, or there is no frame.
    Invalid,
}

impl FrameState {
    /// Returns the frame if this build can read it.
    pub(crate) fn frame(self) -> Option<Frame> {
        match self {
            FrameState::Frame(frame) => Some(frame),
            FrameState::Later { .. } | FrameState::Invalid => None,
        }
    }
}

impl Frame {
    /// Size of the frame in the file, with padding.
    pub(crate) fn bytes(&self) -> u64 {
        padded(FRAME_HEADER_BYTES + self.payload.len()) as u64
    }

    /// Whether this frame has no payload. Such a frame is a mark, or the head of a segment in a log without groups.
    pub(crate) fn is_mark(&self) -> bool {
        self.payload.is_empty()
    }

    /// Reads the payload's length from the start of a frame. The length is not verified yet.
    pub(crate) fn payload_bytes(start: &[u8; FRAME_HEADER_BYTES]) -> usize {
        (&start[12..]).get_u32_le() as usize
    }

    /// If `bytes` begins with a frame header of this log, returns the stream offset in the header. Does not verify the checksum.
    pub(crate) fn stream_offset(bytes: &[u8], log: u64) -> Option<u64> {
        let header = bytes.get(..FRAME_HEADER_BYTES)?;
        let field = |at: usize| (&header[at..]).get_u64_le();
        (header.starts_with(MAGIC) && field(16) == log).then(|| field(32))
    }

    /// Decodes the frame at the beginning of `bytes`.
    pub(crate) fn decode(bytes: &Bytes) -> FrameState {
        if bytes.len() < FRAME_HEADER_BYTES || !bytes.starts_with(MAGIC) {
            return FrameState::Invalid;
        }
        let mut fields = &bytes[4..FRAME_HEADER_BYTES];
        let crc = fields.get_u32_le();
        let version = fields.get_u16_le();
        fields.advance(2);
        let length = fields.get_u32_le() as usize;
        let end = FRAME_HEADER_BYTES.saturating_add(length);
        if end > bytes.len() {
            return FrameState::Invalid;
        }
        if !checksum_matches(&bytes[8..end], crc) {
            return FrameState::Invalid;
        }
        let header = FrameHeader {
            log: fields.get_u64_le(),
            sequence: fields.get_u64_le(),
            stream: fields.get_u64_le(),
            durable: fields.get_u64_le(),
        };
        match version {
            VERSION => FrameState::Frame(Frame { header, payload: bytes.slice(FRAME_HEADER_BYTES..end) }),
            _ => FrameState::Later { version, header },
        }
    }
}

/// Clears `frame` and reserves space for the header. The caller then appends the payload and calls [`seal`].
pub(crate) fn begin(frame: &mut BytesMut) {
    frame.clear();
    frame.resize(FRAME_HEADER_BYTES, 0);
}

/// Completes a frame: fills in its header and pads it.
pub(crate) fn seal(frame: &mut BytesMut, header: FrameHeader) {
    let length = u32::try_from(frame.len() - FRAME_HEADER_BYTES).expect("batches are held far below 4 GiB");
    let mut out = &mut frame[..FRAME_HEADER_BYTES];
    out.put_slice(MAGIC);
    out.put_u32_le(0);
    out.put_u16_le(VERSION);
    out.put_u16_le(0);
    out.put_u32_le(length);
    out.put_u64_le(header.log);
    out.put_u64_le(header.sequence);
    out.put_u64_le(header.stream);
    out.put_u64_le(header.durable);
    out.put_bytes(0, 16);
    let crc = crc32c::crc32c(&frame[8..]);
    frame[4..8].copy_from_slice(&crc.to_le_bytes());
    frame.resize(padded(frame.len()), 0);
}

/// Rounds a size up to whole sectors.
pub(crate) fn padded(bytes: usize) -> usize {
    bytes.next_multiple_of(SECTOR_BYTES)
}

fn checksum_matches(bytes: &[u8], crc: u32) -> bool {
    crc32c::crc32c(bytes) == crc || planted::is(Bug::TakeTornFrame)
}
