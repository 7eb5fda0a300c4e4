//! Reads SQLite's write-ahead log (WAL) as its recovery does. A missing file counts as empty.

use std::collections::BTreeSet;
use std::io;

use crate::disk::DiskFile;

/// The beginning of every WAL. The next byte also gives the byte order of the checksums.
const MAGIC: [u8; 3] = [0x37, 0x7f, 0x06];
pub(super) const HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
pub(super) const FRAME_BYTES: usize = FRAME_HEADER_BYTES + 4096;

/// Two numbers that change whenever the WAL starts again.
pub type Salt = [u8; 8];

/// What SQLite would recover.
#[derive(Default)]
pub(super) struct Recovered {
    /// `None` without a sound header.
    pub(super) salt: Option<Salt>,
    /// The number of frames up to the last whole commit.
    pub(super) frames: u32,
    /// The pages in those frames. The first page has the number 0.
    pub(super) pages: BTreeSet<u64>,
}

/// The salt in a header.
pub fn salt_in(header: &[u8]) -> Option<Salt> {
    header.get(16..)?.first_chunk().copied()
}

/// Fails at a bad sector, because SQLite would.
pub(super) fn recover(wal: Option<&dyn DiskFile>) -> io::Result<Recovered> {
    let Some(wal) = wal else { return Ok(Recovered::default()) };
    let mut header = [0; HEADER_BYTES];
    wal.read_at(0, &mut header)?;
    let mut checksum = Checksum { is_big_endian: header[3] & 1 == 1, first: 0, second: 0 };
    checksum.add(&header[..24]);
    // Zeros would match their checksum.
    if !header.starts_with(&MAGIC) || !checksum.matches(&header[24..]) {
        return Ok(Recovered::default());
    }

    let mut recovered = Recovered { salt: salt_in(&header), ..Recovered::default() };
    let mut uncommitted = Vec::new();
    let mut frame = [0; FRAME_BYTES];
    for number in 0..u32::MAX {
        let length = wal.read_at(HEADER_BYTES as u64 + u64::from(number) * FRAME_BYTES as u64, &mut frame)?;
        checksum.add(&frame[..8]);
        checksum.add(&frame[FRAME_HEADER_BYTES..]);
        if length < FRAME_BYTES || frame[8..16] != header[16..24] || !checksum.matches(&frame[16..24]) {
            break;
        }
        uncommitted
            .extend(frame.first_chunk().and_then(|page| u64::from(u32::from_be_bytes(*page)).checked_sub(1)));
        // The last frame of a commit has the size of the database.
        if frame[4..8] != [0; 4] {
            recovered.frames = number + 1;
            recovered.pages.extend(uncommitted.drain(..));
        }
    }
    Ok(recovered)
}

/// The running checksum of SQLite's file format for the WAL.
struct Checksum {
    is_big_endian: bool,
    first: u32,
    second: u32,
}

impl Checksum {
    fn add(&mut self, bytes: &[u8]) {
        let word: fn([u8; 4]) -> u32 =
            if self.is_big_endian { u32::from_be_bytes } else { u32::from_le_bytes };
        let (words, _) = bytes.as_chunks::<4>();
        for &[left, right] in words.as_chunks::<2>().0 {
            self.first = self.first.wrapping_add(word(left)).wrapping_add(self.second);
            self.second = self.second.wrapping_add(word(right)).wrapping_add(self.first);
        }
    }

    fn matches(&self, stored: &[u8]) -> bool {
        stored[..4] == self.first.to_be_bytes() && stored[4..] == self.second.to_be_bytes()
    }
}
