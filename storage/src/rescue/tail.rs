//! The *tail* of a group in a backup: all its entries from a snapshot up to the backup's cut. **This is a data format.**
//!
//! | file | content |
//! |---|---|
//! | `group-7.snapshot` | a recent state |
//! | `group-7.base` | an older snapshot, if readers or a retention need the records since then |
//! | `group-7.records` | a preamble, the encoded entries, a sealed [`Tail`], and the length of that in four bytes, little-endian |
//!
//! The preamble has the size and the checksum of an entry's header, with the version 2. So a release that expects the
//! [records of a topic](super::records) in this file refuses it, and asks for an upgrade.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::format::entry::{Entry, HEADER_BYTES};
use lovebird_core::format::identity::ClusterId;
use lovebird_core::format::skip::{Verdicts, seal, unseal};
use lovebird_core::ports::transport::backups::End;
use serde::{Deserialize, Serialize};

use super::records::{entry_at, invalid};
use crate::disk::{Disk, DiskFile, read_exact_at};

const TITLE: &[u8] = b"\x02lovebird entries up to a cut";
const LENGTH_BYTES: u64 = 4;
const SEALED_BYTES_MAX: u64 = 64 << 20;

/// What the entries of a tail follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// The file `.snapshot`.
    State,
    /// The file `.base`.
    Base,
    /// Nothing: they begin with the first entry of the log.
    Beginning,
}

/// Describes the entries of a file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Tail {
    /// What they follow.
    pub start: Start,
    /// The group's last entry at the cut.
    pub end: End,
    /// The time of the cut, in nanoseconds since the Unix epoch. `None` in an incomplete backup, whose groups have no common instant.
    pub cut_time: Option<u64>,
    /// The seed of the group's random numbers.
    pub seed: ClusterId,
    /// The skipped records among them.
    pub verdicts: Verdicts,
}

impl Tail {
    /// The bytes before the entries.
    pub fn preamble() -> Vec<u8> {
        let mut bytes = TITLE.to_vec();
        bytes.resize(HEADER_BYTES - size_of::<u32>(), 0);
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// The bytes after the entries.
    pub fn ending(&self) -> Vec<u8> {
        let mut bytes = seal(self);
        bytes.extend((bytes.len() as u32).to_le_bytes());
        bytes
    }
}

/// Writes a tail without entries beside a snapshot, which makes it a group of the cut at `cut_time`.
pub fn write_empty(disk: &dyn Disk, snapshot: &Path, end: End, cut_time: u64) -> io::Result<()> {
    // Without entries, no random number is drawn from the seed.
    let tail = Tail {
        start: Start::State,
        end,
        cut_time: Some(cut_time),
        seed: ClusterId::default(),
        verdicts: Verdicts::new(),
    };
    disk.create(&super::records::beside(snapshot))?.write_at(0, &[Tail::preamble(), tail.ending()].concat())
}

/// The older snapshot that belongs to a snapshot file.
pub fn base_beside(snapshot: &Path) -> PathBuf {
    snapshot.with_extension("base")
}

/// Reads a file from its first entry to its last.
pub(super) struct TailReader {
    pub(super) tail: Tail,
    file: Arc<dyn DiskFile>,
    offset: u64,
    /// The offset after the last entry.
    end: u64,
}

impl TailReader {
    /// `None` if there is no such file, or if it has the older layout.
    pub(super) fn open(disk: &dyn Disk, path: &Path) -> io::Result<Option<TailReader>> {
        if !disk.exists(path)? {
            return Ok(None);
        }
        let file = disk.open(path)?;
        let mut preamble = [0; HEADER_BYTES];
        if file.read_at(0, &mut preamble)? < HEADER_BYTES || preamble[..] != Tail::preamble() {
            return Ok(None);
        }
        let offset = HEADER_BYTES as u64;
        let length_at = file.len()? - LENGTH_BYTES;
        let mut length = [0; LENGTH_BYTES as usize];
        read_exact_at(&*file, length_at, &mut length)?;
        let length = u64::from(u32::from_le_bytes(length));
        if length > SEALED_BYTES_MAX || offset + length > length_at {
            return Err(invalid("its end is missing"));
        }
        let end = length_at - length;
        let mut sealed = vec![0; length as usize];
        read_exact_at(&*file, end, &mut sealed)?;
        Ok(Some(TailReader { tail: unseal(&sealed)?, file, offset, end }))
    }

    pub(super) fn next(&mut self) -> io::Result<Option<Entry>> {
        if self.offset >= self.end {
            return Ok(None);
        }
        let entry = entry_at(&*self.file, self.offset)?;
        self.offset += entry.encoded_bytes() as u64;
        Ok(Some(entry))
    }
}
