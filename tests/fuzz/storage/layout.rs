//! A second, very simple implementation of the file formats. It follows only the description of the formats. The fuzz targets compare the
//! engine with this implementation.

/// Size of a sector.
pub const SECTOR_BYTES: usize = 512;
/// Size of a segment header.
pub const SEGMENT_HEADER_BYTES: usize = SECTOR_BYTES;
/// Size of a frame header.
pub const FRAME_HEADER_BYTES: usize = 64;
/// Size of an operation header.
pub const OPERATION_HEADER_BYTES: usize = 12;
/// Size of an entry header.
pub const ENTRY_HEADER_BYTES: usize = 88;

/// A frame in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placed {
    /// Position in the file.
    pub at: usize,
    /// Size of the header and the payload.
    pub bytes: usize,
    pub log: u64,
    pub sequence: u64,
    pub stream: u64,
    pub durable: u64,
    /// Whether the frame has an operation that does not only write entries forward.
    pub has_change: bool,
}

impl Placed {
    /// The position after the frame and its padding.
    pub fn end(&self) -> usize {
        self.at + self.room()
    }

    /// The size of the frame with its padding.
    pub fn room(&self) -> usize {
        self.bytes.next_multiple_of(SECTOR_BYTES)
    }
}

/// Reads a number of four bytes.
pub fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(std::array::from_fn(|byte| bytes[at + byte]))
}

/// Reads a number of eight bytes.
pub fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|byte| bytes[at + byte]))
}

/// Returns the frame at the offset `at`, if the frame is complete, has the right checksum, and has the current format version.
pub fn frame_at(file: &[u8], at: usize) -> Option<Placed> {
    any_frame_at(file, at).filter(|_| file[at + 8..at + 10] == [1, 0])
}

/// Returns the frame at the offset `at`, if the frame is complete and has the right checksum. The frame may have any format version.
pub fn any_frame_at(file: &[u8], at: usize) -> Option<Placed> {
    let rest = file.get(at..)?;
    if rest.len() < FRAME_HEADER_BYTES || &rest[..4] != b"LBFR" {
        return None;
    }
    let bytes = FRAME_HEADER_BYTES + u32_at(rest, 12) as usize;
    if bytes > rest.len() || crc32c::crc32c(&rest[8..bytes]) != u32_at(rest, 4) {
        return None;
    }
    let field = |offset| u64_at(rest, offset);
    // Entries that are written forward (kind 8) come first in their frame.
    let mut next = FRAME_HEADER_BYTES;
    while next + OPERATION_HEADER_BYTES <= bytes && rest[next] == 8 {
        next += OPERATION_HEADER_BYTES + u32_at(rest, next + 8) as usize;
    }
    let (log, sequence, stream, durable) = (field(16), field(24), field(32), field(40));
    Some(Placed { at, bytes, log, sequence, stream, durable, has_change: next < bytes })
}

/// Returns the frames of a segment, beginning with the first frame. Stops at the first frame that is invalid or does not continue the
/// previous frame.
pub fn frames(file: &[u8]) -> Vec<Placed> {
    let mut frames: Vec<Placed> = Vec::new();
    loop {
        let at = frames.last().map_or(SEGMENT_HEADER_BYTES, Placed::end);
        let follows = |frame: &Placed| {
            frames.last().is_none_or(|last| {
                (frame.log, frame.sequence, frame.stream)
                    == (last.log, last.sequence + 1, last.stream + last.room() as u64)
            })
        };
        match frame_at(file, at).filter(follows) {
            Some(frame) => frames.push(frame),
            None => return frames,
        }
    }
}
