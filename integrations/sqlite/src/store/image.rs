//! Writes and reads images. An image is an ordinary database file with the same pages as its store.
//!
//! A page is verified whenever it comes from a disk: from the store, and again from the copy. On its way to another
//! store, the checksums of the snapshot file protect it.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, OpenFlags};
use tempfile::NamedTempFile;

use super::checksums::{Checksums, PAGE};
use super::guard::Database;
use super::pace::Pace;
use super::{DATABASE, inspect};
use crate::failure::{damaged, to_io};
use crate::limits::Limits;
use crate::temporary;

/// A new file is synced in pieces of this size. One large sync would delay those of the log.
const PIECE_BYTES: u32 = 1 << 20;

const HEADER_BYTES: usize = 100;
const PAGE_SIZE_OFFSET: usize = 16;
/// Two bytes, which are 2 in WAL mode and otherwise 1.
const MODE_OFFSET: usize = 18;
const PAGE_COUNT_OFFSET: usize = 28;

/// A temporary copy of a store.
pub(super) struct Duplicate {
    file: NamedTempFile,
    database: Database,
}

impl Duplicate {
    /// The library may have replaced the store meanwhile, or somebody may have deleted it. The copy then lies in the
    /// nearest folder that is left.
    fn create(folder: &Path) -> io::Result<Duplicate> {
        let folder = folder.ancestors().find(|folder| folder.is_dir()).unwrap_or(folder);
        let file = NamedTempFile::with_prefix_in(temporary::PREFIX, folder)?;
        let checksums = Checksums::new(NamedTempFile::with_prefix_in(temporary::PREFIX, folder)?.into_file());
        Ok(Duplicate {
            database: Database { path: file.path().to_owned(), note: None, checksums: Arc::new(checksums) },
            file,
        })
    }

    fn read(&self, offset: u64, pages: &mut [u8]) -> io::Result<()> {
        self.file.as_file().read_exact_at(pages, offset)?;
        for (offset, page) in (offset..).step_by(PAGE).zip(pages.chunks(PAGE)) {
            self.database.checksums.verify(offset, page)?;
        }
        Ok(())
    }
}

/// Copies a view to a file. The WAL grows while a view is open, so the view must not wait for a slow receiver.
pub(super) fn copy(view: &Connection, folder: &Path, out: &mut dyn Write) -> io::Result<Duplicate> {
    let copy = Duplicate::create(folder)?;
    let (mut target, _) = copy.database.connect(Limits::default()).map_err(to_io)?;
    target.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF").map_err(to_io)?;
    let backup = Backup::new(view, &mut target).map_err(to_io)?;
    let mut pace = Pace::new();
    loop {
        match backup.step((PIECE_BYTES / super::PAGE_BYTES).cast_signed()).map_err(to_io)? {
            StepResult::Done => return Ok(copy),
            StepResult::More => copy.file.as_file().sync_data()?,
            _ => return Err(io::Error::other("another program has locked the database")),
        }
        // An empty write fails if the receiver has given up, or if the disk is nearly full.
        let _written = out.write(&[])?;
        pace.rest();
    }
}

pub(super) fn send(copy: Duplicate, out: &mut dyn Write) -> io::Result<()> {
    // Without WAL mode, the image also opens in a read-only place.
    let mut first_page = [0; PAGE];
    copy.read(0, &mut first_page)?;
    first_page[MODE_OFFSET..][..2].fill(1);
    copy.file.as_file().write_all_at(&first_page, 0)?;
    copy.database.checksums.record(0, &first_page)?;
    inspect::check(&copy.database, "quick_check", Some(Pace::new()))?;
    let length = copy.file.as_file().metadata()?.len();
    let mut piece = vec![0; 16 * PAGE];
    for offset in (0..length).step_by(piece.len()) {
        piece.truncate(usize::try_from(length - offset).unwrap_or(usize::MAX));
        copy.read(offset, &mut piece)?;
        out.write_all(&piece)?;
    }
    Ok(())
}

/// Writes an image without free pages. Unlike a plain `VACUUM`, `VACUUM INTO` keeps the rowids.
pub(super) fn send_compacted(database: &Database, out: &mut dyn Write) -> io::Result<()> {
    let mut copy = NamedTempFile::with_prefix_in(temporary::PREFIX, database.folder())?;
    let path = copy.path().to_str().ok_or_else(|| io::Error::other("the folder's path is not UTF-8"))?;
    // The store's own connections would apply its checksums to the copy.
    let source =
        Connection::open_with_flags(&database.path, OpenFlags::SQLITE_OPEN_READ_WRITE).map_err(to_io)?;
    source.execute_batch("PRAGMA synchronous = OFF").map_err(to_io)?;
    source.execute("VACUUM INTO ?1", [path]).map_err(to_io)?;
    let check = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY).map_err(to_io)?;
    match check.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0)).map_err(to_io)? {
        verdict if verdict == "ok" => {
            io::copy(&mut io::BufReader::with_capacity(PIECE_BYTES as usize, copy.as_file_mut()), out)
                .map(drop)
        }
        verdict => Err(damaged(format!("the compacted copy is damaged: {verdict}"))),
    }
}

pub(super) fn receive(image: &mut dyn Read, folder: &Path) -> io::Result<()> {
    let mut header = Vec::new();
    image.take(HEADER_BYTES as u64).read_to_end(&mut header)?;
    if header.len() < HEADER_BYTES || !header.starts_with(b"SQLite format 3\0") {
        return Err(damaged("the image is not a SQLite database"));
    }
    let mut file = File::create_new(folder.join(DATABASE))?;
    let checksums = Checksums::open(folder)?;
    let mut image = header.as_slice().chain(image);
    let mut piece = Vec::new();
    let mut found = 0;
    let mut pace = Pace::new();
    while image.by_ref().take(PIECE_BYTES.into()).read_to_end(&mut piece)? > 0 {
        file.write_all(&piece)?;
        file.sync_data()?;
        checksums.record(found, &piece)?;
        found += piece.len() as u64;
        piece.clear();
        pace.rest();
    }
    checksums.sync()?;
    let number = |at: usize, bytes: usize| {
        header[at..at + bytes].iter().fold(0, |sum, &byte| (sum << 8) | u64::from(byte))
    };
    let expected = number(PAGE_SIZE_OFFSET, 2) * number(PAGE_COUNT_OFFSET, 4);
    if found != expected {
        return Err(damaged(format!("the image has {found} bytes, but its header says {expected}")));
    }
    Ok(())
}
