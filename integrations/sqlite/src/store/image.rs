//! Writes and reads images. An image is an ordinary database file with the same pages as its store.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

use rusqlite::Connection;
use rusqlite::backup::{Backup, StepResult};
use tempfile::NamedTempFile;

use super::inspect;
use super::pace::Pace;
use crate::failure::{damaged, to_io};

const COPY_PREFIX: &str = "export-";

/// A new file is synced in pieces of this size. One large sync would delay those of the log.
const PIECE_BYTES: u32 = 1 << 20;

const HEADER_BYTES: usize = 100;
const PAGE_SIZE_OFFSET: usize = 16;
/// Two bytes, which are 2 in WAL mode and otherwise 1.
const MODE_OFFSET: u64 = 18;
const PAGE_COUNT_OFFSET: usize = 28;

/// Copies a view to a file. The WAL grows while a view is open, so the view must not wait for a slow receiver.
pub(super) fn copy(view: &Connection, folder: &Path, out: &mut dyn Write) -> io::Result<NamedTempFile> {
    let file = match NamedTempFile::with_prefix_in(COPY_PREFIX, folder) {
        // The library has replaced the store meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => NamedTempFile::new(),
        result => result,
    }?;
    let mut target = Connection::open(file.path()).map_err(to_io)?;
    target.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF").map_err(to_io)?;
    let backup = Backup::new(view, &mut target).map_err(to_io)?;
    let mut pace = Pace::new();
    loop {
        match backup.step((PIECE_BYTES / super::PAGE_BYTES).cast_signed()).map_err(to_io)? {
            StepResult::Done => return Ok(file),
            StepResult::More => file.as_file().sync_data()?,
            _ => return Err(io::Error::other("another program has locked the database")),
        }
        // An empty write fails if the receiver has given up.
        let _written = out.write(&[])?;
        pace.rest();
    }
}

pub(super) fn send(mut copy: NamedTempFile, out: &mut dyn Write) -> io::Result<()> {
    // Without WAL mode, the image also opens in a read-only place.
    copy.seek(SeekFrom::Start(MODE_OFFSET))?;
    copy.write_all(&[1, 1])?;
    inspect::check(copy.path(), "quick_check", Some(Pace::new()))?;
    copy.rewind()?;
    io::copy(&mut io::BufReader::with_capacity(1 << 16, copy.into_file()), out).map(drop)
}

/// Removes the copies that a crash has left.
pub(super) fn remove_copies(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(COPY_PREFIX) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

pub(super) fn receive(image: &mut dyn Read, path: &Path) -> io::Result<()> {
    let mut header = Vec::new();
    image.take(HEADER_BYTES as u64).read_to_end(&mut header)?;
    if header.len() < HEADER_BYTES || !header.starts_with(b"SQLite format 3\0") {
        return Err(damaged("the image is not a SQLite database"));
    }
    let mut file = io::BufWriter::with_capacity(1 << 16, File::create_new(path)?);
    file.write_all(&header)?;
    let mut pace = Pace::new();
    while io::copy(&mut image.take(PIECE_BYTES.into()), &mut file)? > 0 {
        file.flush()?;
        file.get_ref().sync_data()?;
        pace.rest();
    }
    let number = |at: usize, bytes: usize| {
        header[at..at + bytes].iter().fold(0, |sum, &byte| (sum << 8) | u64::from(byte))
    };
    let (expected, found) =
        (number(PAGE_SIZE_OFFSET, 2) * number(PAGE_COUNT_OFFSET, 4), file.stream_position()?);
    if found != expected {
        return Err(damaged(format!("the image has {found} bytes, but its header says {expected}")));
    }
    Ok(())
}
