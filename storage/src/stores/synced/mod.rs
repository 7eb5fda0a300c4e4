//! The record of what a store has synced, and the one check of a store's files against it.
//!
//! A database takes damage at the end of its journal for a write that a crash has torn, and silently goes back. Only a
//! record outside the database can tell the two apart. A start, `verify` and a rescue all call the same check, which
//! changes no file: [`sqlite::check`] or [`redb::check`].
//!
//! The record's file has two copies, 4 KiB apart. Each has a sequence number (8 bytes), a length (1 byte), the content,
//! and a CRC-32C, little-endian. The sound copy with the higher number counts. A record is written only after what it
//! describes is durable. So one that is missing, damaged or not synced proves less, but nothing false.
//!
//! Older releases do not write the record. With SQLite, they delete it as a temporary file. With redb, it stays true,
//! because it only says that a commit or a later one is durable.

pub mod redb;
pub mod sqlite;
mod older_note;
mod wal;

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::FORMAT_PREFIX;
use crate::disk::unreadable::Witnesses;
use crate::disk::{Disk, DiskFile};

/// The name of the record's file.
pub const FILE: &str = "export-synced";

const COPY_OFFSETS: [usize; 2] = [0, 4096];
const COPY_BYTES: usize = 256;

fn damaged(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.into())
}

/// Opens the files of one store. Their reads fail with `InvalidData` at a bad sector.
pub struct Folder<'a> {
    /// The disk with the folder.
    pub disk: &'a dyn Disk,
    /// The place of the folder.
    pub path: &'a Path,
    witnesses: Witnesses,
}

impl<'a> Folder<'a> {
    /// Touches no file yet.
    pub fn new(disk: &'a dyn Disk, path: &'a Path) -> Self {
        Folder { disk, path, witnesses: Witnesses::default() }
    }

    /// `None` if the file is missing.
    pub fn open(&self, name: &str) -> io::Result<Option<Arc<dyn DiskFile>>> {
        match self.disk.open(&self.path.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => Ok(Some(self.witnesses.watch(opened?))),
        }
    }

    /// Creates the file if it is missing.
    pub fn open_or_create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        match self.open(name)? {
            Some(file) => Ok(file),
            None => Ok(self.witnesses.watch(self.disk.create(&self.path.join(name))?)),
        }
    }

    /// Whether the folder has this file.
    pub fn has(&self, name: &str) -> io::Result<bool> {
        self.disk.exists(&self.path.join(name))
    }

    /// Whether the folder has the marker file of this format. If so, it has held a whole store, and must have that format's files.
    fn is_published(&self, format: &str) -> io::Result<bool> {
        self.has(&format!("{FORMAT_PREFIX}{format}"))
    }

    /// Opens a file that a whole store must have.
    fn require(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.open(name)?.ok_or_else(|| damaged(format!("its file {name} is missing")))?;
        if file.is_empty()? { Err(damaged(format!("its file {name} is empty"))) } else { Ok(file) }
    }

    /// The content of the record. `None` if no copy is sound.
    fn record(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.open(FILE)?.and_then(|file| newest_copy(&*file)).map(|(_, content)| content))
    }
}

/// The file of the record, open for writing.
pub struct RecordFile {
    file: Arc<dyn DiskFile>,
    sequence: u64,
    is_synced: bool,
}

impl RecordFile {
    /// Opens the file, or creates it. The caller must sync the folder.
    pub fn open(folder: &Folder<'_>) -> io::Result<RecordFile> {
        let file = folder.open_or_create(FILE)?;
        let sequence = newest_copy(&*file).map_or(0, |(sequence, _)| sequence);
        Ok(RecordFile { file, sequence, is_synced: true })
    }

    /// Overwrites both copies. A crash leaves each of them old or new, because it lies within one sector.
    pub fn write(&mut self, content: &[u8]) -> io::Result<()> {
        self.sequence += 1;
        self.is_synced = false;
        let mut copy = [&self.sequence.to_le_bytes()[..], &[content.len() as u8], content].concat();
        copy.extend(crc32c::crc32c(&copy).to_le_bytes());
        let mut both = vec![0; COPY_OFFSETS[1] + COPY_BYTES];
        COPY_OFFSETS.iter().for_each(|offset| both[*offset..][..copy.len()].copy_from_slice(&copy));
        self.file.write_at(0, &both)
    }

    /// Makes the last write durable.
    pub fn sync(&mut self) -> io::Result<()> {
        if !self.is_synced {
            self.file.sync_data()?;
            self.is_synced = true;
        }
        Ok(())
    }
}

/// The sequence number and the content of the newest copy that matches its checksum.
fn newest_copy(file: &dyn DiskFile) -> Option<(u64, Vec<u8>)> {
    let read = |offset: usize| {
        let mut copy = [0; COPY_BYTES];
        file.read_at(offset as u64, &mut copy).ok()?;
        let (covered, rest) = copy.split_at_checked(9 + usize::from(copy[8]))?;
        let sequence = u64::from_le_bytes(*covered.first_chunk()?);
        rest.starts_with(&crc32c::crc32c(covered).to_le_bytes()).then(|| (sequence, covered[9..].to_vec()))
    };
    COPY_OFFSETS.into_iter().filter_map(read).max()
}
