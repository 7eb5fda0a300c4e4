//! Repairs changed bytes: corrects the checksums, and reduces lengths that are too large. In footers and snapshots, also corrects the magic
//! and the version.

use super::layout::*;

/// Repairs entries that follow each other without gaps.
pub fn entries(bytes: &mut [u8]) {
    let mut rest = bytes;
    while rest.len() >= ENTRY_HEADER_BYTES {
        let (header, behind) = rest.split_at_mut(ENTRY_HEADER_BYTES);
        let body_bytes = clamp(header, 36, behind.len());
        let (body, behind) = behind.split_at_mut(body_bytes);
        put(header, 80, crc32c::crc32c(body));
        put(header, 84, crc32c::crc32c(&header[..84]));
        rest = behind;
    }
}

/// Repairs operations that follow each other without gaps, and the entries in these operations.
pub fn operations(bytes: &mut [u8]) {
    let mut rest = bytes;
    while rest.len() >= OPERATION_HEADER_BYTES {
        let (header, behind) = rest.split_at_mut(OPERATION_HEADER_BYTES);
        let length = clamp(header, 8, behind.len());
        let (content, behind) = behind.split_at_mut(length);
        match (header[0], content.get(8)) {
            (1, _) => entries(content),
            // Entries that are written forward follow a raft index and an optional numbering.
            (8, Some(0)) => entries(&mut content[9..]),
            (8, Some(1)) if length >= 65 => entries(&mut content[65..]),
            _ => {}
        }
        rest = behind;
    }
}

/// If a frame begins at the file offset `at`, repairs the header of this frame. Does not change the payload.
pub fn frame(file: &mut [u8], at: usize) {
    let Some(rest) = file.get_mut(at..).filter(|rest| rest.len() >= FRAME_HEADER_BYTES) else { return };
    if rest.starts_with(b"LBFR") {
        let length = clamp(rest, 12, rest.len() - FRAME_HEADER_BYTES);
        put(rest, 4, crc32c::crc32c(&rest[8..FRAME_HEADER_BYTES + length]));
    }
}

/// Repairs a segment's footer. `bytes` contains the file from the footer to the end, and `at` is the footer's offset in the file.
pub fn footer(bytes: &mut [u8], at: u64) {
    const FIXED_BYTES: usize = 64;
    let Some(end) = bytes.len().checked_sub(16).filter(|end| *end >= FIXED_BYTES) else { return };
    bytes[..8].copy_from_slice(b"LBIRDFTR");
    let version = if bytes[8] == 2 { 2 } else { 1 };
    put(bytes, 8, version);
    let length = u64_at(bytes, 48).min((end - FIXED_BYTES) as u64);
    bytes[48..56].copy_from_slice(&length.to_le_bytes());
    put(bytes, 12, crc32c::crc32c(&bytes[16..FIXED_BYTES + length as usize]));
    bytes[end..end + 8].copy_from_slice(&at.to_le_bytes());
    bytes[end + 8..].copy_from_slice(b"LBIRDEOS");
}

/// Repairs a whole snapshot file. If `honest` is `true`, also corrects the counts in the footer.
pub fn snapshot(file: &mut [u8], honest: bool) {
    const FIXED_BYTES: usize = 16;
    const FOOTER_BYTES: usize = 32;
    let Some(end) = file.len().checked_sub(FOOTER_BYTES).filter(|end| *end >= FIXED_BYTES + 4) else {
        return;
    };
    let (body, footer) = file.split_at_mut(end);
    body[..8].copy_from_slice(b"LBIRDSNP");
    put(body, 8, 1);
    let meta_end = FIXED_BYTES + clamp(body, 12, body.len() - FIXED_BYTES - 4);
    put(body, meta_end, crc32c::crc32c(&body[..meta_end]));
    let (mut at, mut number, mut content_bytes) = (meta_end + 4, 0u64, 0u64);
    while body.len() - at > 8 {
        let length = clamp(body, at, body.len() - at - 8);
        let content = at + 8..at + 8 + length;
        let crc = crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), &body[content.clone()]);
        put(body, at + 4, crc);
        (at, number, content_bytes) = (content.end, number + 1, content_bytes + length as u64);
    }
    footer[..8].copy_from_slice(b"LBIRDEND");
    if honest {
        footer[8..16].copy_from_slice(&content_bytes.to_le_bytes());
        footer[16..24].copy_from_slice(&number.to_le_bytes());
    }
    put(footer, 24, crc32c::crc32c(body));
    put(footer, 28, crc32c::crc32c(&footer[..28]));
}

/// Reads the length that is stored at the offset `at`. If this length is greater than `max`, replaces it by `max`. Returns the new length.
fn clamp(bytes: &mut [u8], at: usize, max: usize) -> usize {
    let length = (u32_at(bytes, at) as usize).min(max);
    put(bytes, at, length as u32);
    length
}

fn put(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}
