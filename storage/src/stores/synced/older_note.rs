//! Reads the *note*: the file that the releases 0.2.2 and 0.2.3 keep in place of the record of what was synced. The first start replaces
//! it.
//!
//! | offset | content |
//! |---|---|
//! | 0 | a salt, the number of frames that a checkpoint has copied, and a CRC-32C |
//! | 16 | [`INCOMPLETE`] while the database file has only a part of the WAL's pages |
//! | 17 | like the first, for the frames that were synced. Only 0.2.3 has this |

use std::io;

use super::Folder;
use super::sqlite::Synced;
use super::wal::{Recovered, Salt};

pub(super) const FILE: &str = "export-wal-note";
const INCOMPLETE: u8 = 0x5a;

/// What the note proves about the WAL. `found` is what SQLite would recover from that WAL.
pub(super) fn read(folder: &Folder<'_>, found: &Recovered, has_wal: bool) -> io::Result<Option<Synced>> {
    let mut note = [0; 33];
    if folder.open(FILE)?.is_none_or(|file| file.read_at(0, &mut note).is_err()) {
        return Ok(None);
    }
    // These releases note nothing when the WAL starts again, or when it is removed.
    let frames_at = |offset: usize| {
        let (salt, frames) = count_in(&note[offset..offset + 16])?;
        found.salt.map_or(has_wal, |own| own == salt).then_some(frames)
    };
    let is_incomplete = note[16] == INCOMPLETE;
    let copied = frames_at(0).unwrap_or(0).max(is_incomplete.into());
    let synced = frames_at(17).unwrap_or(0).max(copied);
    Ok(Some(Synced { salt: found.salt, previous: None, copied, synced, is_whole: copied == 0 }))
}

fn count_in(bytes: &[u8]) -> Option<(Salt, u32)> {
    let (covered, checksum) = bytes.split_at(12);
    let (salt, frames) = covered.split_first_chunk()?;
    let frames = u32::from_le_bytes(*frames.first_chunk()?);
    (checksum == crc32c::crc32c(covered).to_le_bytes()).then_some((*salt, frames))
}
