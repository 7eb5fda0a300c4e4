//! Writes and reads images. An image is an ordinary database file with the same pages as its store.
//!
//! A page is verified whenever it comes from a disk: from the store, and again from the copy. On its way to another
//! store, the checksums of the snapshot file or of the stream protect it.

use std::io::{self, Read, Write};
use std::sync::Arc;

use lovebird_sqlite_vfs::start_writeback;
use lovebird_storage::DiskFile;
use lovebird_storage::disk::read_exact_at;
use lovebird_storage::synced::sqlite::{CHECKSUMS, DATABASE};
use rusqlite::{Connection, OpenFlags};

use super::checksums::{Checksums, PAGE};
use super::guard::Database;
use super::pages::MODE;
use super::{Lifetime, MAGIC, inspect};
use crate::failure::{damaged, to_io};
use crate::temporary::{Folder, TemporaryFile};

/// The disk writes one piece of a new file while the next one is made.
const PIECE_BYTES: u32 = 512 << 10;

/// At most this much of a new file waits for the disk. The syncs of the log would wait behind it.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

const HEADER_BYTES: usize = 100;
const PAGE_SIZE_OFFSET: usize = 16;
const PAGE_COUNT_OFFSET: usize = 28;

/// Called after each piece of a new file, with the file's length.
fn write_behind(file: &dyn DiskFile, length: u64) -> io::Result<()> {
    if length.is_multiple_of(UNSYNCED_BYTES_MAX) {
        return file.sync_data();
    }
    file.of_system().into_iter().for_each(start_writeback);
    Ok(())
}

/// A temporary file that takes an image page by page, and then passes it to a receiver that may be slow.
pub(super) struct Spool<'a> {
    copy: TemporaryFile,
    folder: Folder,
    length: u64,
    checksums: Checksums,
    receiver: &'a mut dyn Write,
}

impl<'a> Spool<'a> {
    pub(super) fn create(folder: &Folder, receiver: &'a mut dyn Write) -> io::Result<Self> {
        let checksums = Checksums::new(folder.create_temporary_file()?.file.clone());
        Ok(Spool {
            copy: folder.create_temporary_file()?,
            folder: folder.clone(),
            length: 0,
            checksums,
            receiver,
        })
    }

    pub(super) fn send(self) -> io::Result<()> {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY;
        let mut image =
            lovebird_sqlite_vfs::open(&self.copy.path, flags, Arc::new(self.folder)).map_err(to_io)?;
        image.pragma_update(None, "cell_size_check", true).map_err(to_io)?;
        inspect::check_for_export(&mut image, self.receiver)?;
        let mut piece = vec![0; 16 * PAGE];
        for offset in (0..self.length).step_by(piece.len()) {
            piece.truncate(usize::try_from(self.length - offset).unwrap_or(usize::MAX));
            read_exact_at(&*self.copy.file, offset, &mut piece)?;
            for (offset, page) in (offset..).step_by(PAGE).zip(piece.chunks(PAGE)) {
                self.checksums.verify(offset, page)?;
            }
            self.receiver.write_all(&piece)?;
        }
        Ok(())
    }
}

impl Write for Spool<'_> {
    fn write(&mut self, page: &[u8]) -> io::Result<usize> {
        self.copy.file.write_at(self.length, page)?;
        self.checksums.record(self.length, page)?;
        self.length += page.len() as u64;
        if self.length.is_multiple_of(PIECE_BYTES.into()) {
            write_behind(&*self.copy.file, self.length)?;
            // An empty write lets the receiver rest. It fails if that has given up, or if the disk is nearly full.
            let _written = self.receiver.write(&[])?;
        }
        Ok(page.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.copy.file.sync_data()
    }
}

/// Writes an image without free pages. Unlike a plain `VACUUM`, `VACUUM INTO` keeps the rowids. A reshape always
/// builds its stores on the real disk.
pub(super) fn send_compacted(database: &Database, out: &mut dyn Write) -> io::Result<()> {
    let copy = database.folder.create_temporary_file()?;
    let path = copy.path.to_str().ok_or_else(|| io::Error::other("the folder's path is not UTF-8"))?;
    // The store's own connections would apply its checksums to the copy.
    let source =
        Connection::open_with_flags(database.path(), OpenFlags::SQLITE_OPEN_READ_WRITE).map_err(to_io)?;
    source.execute_batch("PRAGMA synchronous = OFF").map_err(to_io)?;
    source.execute("VACUUM INTO ?1", [path]).map_err(to_io)?;
    let check = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY).map_err(to_io)?;
    check_and_send(&check, &*copy.file, out)
}

/// Writes the database file of a store that is compact already. The store is of no use afterwards.
pub(super) fn send_whole(database: &Database, out: &mut dyn Write) -> io::Result<()> {
    // The store's own checkpoint would sync the file. This one reads without checksums, so the frames are verified first.
    if let Some(wal) = database.wal.get() {
        database.checksums.scrub_frames(&**wal, 0..database.checksums.frame_count() as u64)?;
    }
    let plain =
        Connection::open_with_flags(database.path(), OpenFlags::SQLITE_OPEN_READ_WRITE).map_err(to_io)?;
    plain.execute_batch("PRAGMA synchronous = OFF").map_err(to_io)?;
    if plain.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get::<_, bool>(0)).map_err(to_io)? {
        return Err(io::Error::other("another program has locked the database"));
    }
    check_and_send(&plain, &*database.file, out)
}

/// `check` is a connection to `file`.
fn check_and_send(check: &Connection, file: &dyn DiskFile, out: &mut dyn Write) -> io::Result<()> {
    let verdict: String = check.query_row("PRAGMA quick_check(1)", [], |row| row.get(0)).map_err(to_io)?;
    if verdict != "ok" {
        return Err(damaged(format!("the compacted copy is damaged: {verdict}")));
    }
    let mut piece = vec![0; PIECE_BYTES as usize];
    for offset in (0..file.len()?).step_by(piece.len()) {
        let bytes = file.read_at(offset, &mut piece)?;
        if offset == 0 {
            // No image is in WAL mode.
            piece[MODE].fill(1);
        }
        out.write_all(&piece[..bytes])?;
    }
    Ok(())
}

pub(super) fn receive(image: &mut dyn Read, folder: &Folder, lifetime: Lifetime) -> io::Result<()> {
    let mut header = Vec::new();
    image.take(HEADER_BYTES as u64).read_to_end(&mut header)?;
    if header.len() < HEADER_BYTES || !header.starts_with(MAGIC) {
        return Err(damaged("the image is not a SQLite database"));
    }
    let file = folder.disk.create(&folder.path.join(DATABASE))?;
    let checksums = Checksums::new(folder.disk.create(&folder.path.join(CHECKSUMS))?);
    let mut image = header.as_slice().chain(image);
    let mut piece = Vec::new();
    let mut found = 0;
    while image.by_ref().take(PIECE_BYTES.into()).read_to_end(&mut piece)? > 0 {
        file.write_at(found, &piece)?;
        checksums.record(found, &piece)?;
        found += piece.len() as u64;
        piece.clear();
        if lifetime == Lifetime::Lasting {
            write_behind(&*file, found)?;
        }
    }
    if lifetime == Lifetime::Lasting {
        file.sync_data()?;
        checksums.sync()?;
    }
    let number = |at: usize, bytes: usize| {
        header[at..at + bytes].iter().fold(0, |sum, &byte| (sum << 8) | u64::from(byte))
    };
    let expected = number(PAGE_SIZE_OFFSET, 2) * number(PAGE_COUNT_OFFSET, 4);
    if found != expected {
        return Err(damaged(format!("the image has {found} bytes, but its header says {expected}")));
    }
    Ok(())
}
