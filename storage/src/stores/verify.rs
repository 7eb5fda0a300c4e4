//! Makes [the check of a start](super::synced), and compares the pages of a store with their checksums.
//! This changes no file, and the store's node may run meanwhile.
//!
//! SQLite and redb both have pages of 4 KiB, and a second file with a CRC-32C for each page. A write or a crash can
//! separate a page from its checksum. So a difference is damage only if it stays, and if the database needs the page.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::synced::{Folder, redb, sqlite};
use crate::disk::stable_read::stable_read;
use crate::disk::{Disk, DiskFile};

pub(super) const PAGE_BYTES: u64 = 4096;
const CHECKSUM_BYTES: u64 = 4;
const PIECE_PAGES: u64 = 256;

/// A page that differs from its checksum. The first page has the number 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mismatch {
    pub(super) page: u64,
    found: u32,
    expected: u32,
}

#[derive(Clone)]
pub(super) struct Pages {
    pub(super) database: Arc<dyn DiskFile>,
    checksums: Arc<dyn DiskFile>,
    /// Whether the checksum 0 stands for none.
    has_gaps: bool,
}

/// What lies beyond the end of the file is zero.
fn read(file: &dyn DiskFile, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length as usize];
    file.read_at(offset, &mut bytes).map(|_| bytes)
}

impl Pages {
    /// Returns `None` if the folder has no such checksums.
    fn open(folder: &Folder<'_>, database: &str, checksums: &str) -> io::Result<Option<Pages>> {
        let has_gaps = checksums == sqlite::CHECKSUMS;
        let files = folder.open(database)?.zip(folder.open(checksums)?);
        Ok(files.map(|(database, checksums)| Pages { database, checksums, has_gaps }))
    }

    fn mismatches_in(&self, first: u64, count: u64) -> io::Result<Vec<Mismatch>> {
        let pages = read(&*self.database, first * PAGE_BYTES, count * PAGE_BYTES)?;
        let checksums = read(&*self.checksums, first * CHECKSUM_BYTES, count * CHECKSUM_BYTES)?;
        let mut mismatches = Vec::new();
        for ((page, bytes), checksum) in
            (first..).zip(pages.chunks(PAGE_BYTES as usize)).zip(checksums.as_chunks().0)
        {
            let expected = u32::from_le_bytes(*checksum);
            let found = crc32c::crc32c(bytes).max(self.has_gaps.into());
            let needs_none =
                expected == 0 && (self.has_gaps || page == 0 || bytes.iter().all(|byte| *byte == 0));
            if found != expected && !needs_none {
                mismatches.push(Mismatch { page, found, expected });
            }
        }
        Ok(mismatches)
    }

    /// All pages that differ from their checksums, in their order.
    pub(super) fn mismatches(&self) -> io::Result<Vec<Mismatch>> {
        let mut mismatches = Vec::new();
        let pages = (self.checksums.len()? / CHECKSUM_BYTES).max(self.database.len()? / PAGE_BYTES);
        for first in (0..pages).step_by(PIECE_PAGES as usize) {
            mismatches.extend(self.mismatches_in(first, PIECE_PAGES)?);
        }
        Ok(mismatches)
    }

    pub(super) fn still_has(&self, mismatch: Mismatch) -> io::Result<bool> {
        Ok(self.mismatches_in(mismatch.page, 1)? == [mismatch])
    }
}

/// Fails with `InvalidData` if the store in this folder is damaged. A store of an unknown kind passes.
pub fn verify(disk: &dyn Disk, folder: &Path) -> io::Result<()> {
    // A running node changes its files during a look. Damage stays the same.
    let look = || match find_damage(&Folder::new(disk, folder)) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(Some(error.to_string())),
        result => result.map(|()| None),
    };
    let problem = stable_read(folder, look, Option::clone);
    // It may also have replaced the store.
    let Some(problem) = (if disk.exists(folder)? { problem? } else { None }) else { return Ok(()) };
    let text = format!(
        "the store {} is damaged: {problem}. `lovebird repair --data DIR` makes the next start replace it. If it \
         is the only copy, create an empty file `only-copy` in its folder instead",
        folder.display()
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

fn find_damage(folder: &Folder<'_>) -> io::Result<()> {
    let has_any = |names: [&str; 2]| Ok::<_, io::Error>(folder.has(names[0])? || folder.has(names[1])?);
    let mut page = None;
    if has_any([sqlite::DATABASE, sqlite::CHECKSUMS])? {
        require_format(folder, "sqlite")?;
        page = damaged_page_of_sqlite(folder)?;
    } else if has_any([redb::DATABASE, redb::CHECKSUMS])? {
        require_format(folder, "redb")?;
        redb::check(folder)?;
        #[cfg(feature = "redb")]
        if let Some(pages) = Pages::open(folder, redb::DATABASE, redb::CHECKSUMS)? {
            page = super::redb_pages::damaged_page(pages)?;
        }
    }
    page.map_or(Ok(()), |page| {
        let text = format!("the page at offset {} does not match its checksum", page * PAGE_BYTES);
        Err(io::Error::new(io::ErrorKind::InvalidData, text))
    })
}

/// A user's own store may wrap one of ours, and has a format of its own.
fn require_format(folder: &Folder<'_>, likely: &str) -> io::Result<()> {
    if folder.disk.list(folder.path)?.iter().any(|name| name.starts_with(super::FORMAT_PREFIX)) {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("it lacks the empty file `format-{likely}`")))
}

fn damaged_page_of_sqlite(folder: &Folder<'_>) -> io::Result<Option<u64>> {
    // The order matters: a page that has left the WAL after the first look has got its checksum before the second.
    let pages = Pages::open(folder, sqlite::DATABASE, sqlite::CHECKSUMS)?;
    let mismatches = pages.as_ref().map(Pages::mismatches).transpose()?;
    let finding = sqlite::check(folder)?;
    if let Some(loss) = finding.loss {
        return Err(io::Error::new(io::ErrorKind::InvalidData, loss));
    }
    let Some((pages, mismatches)) = pages.zip(mismatches) else { return Ok(None) };
    for mismatch in mismatches {
        if !finding.replaced_pages.contains(&mismatch.page) && pages.still_has(mismatch)? {
            return Ok(Some(mismatch.page));
        }
    }
    Ok(None)
}
