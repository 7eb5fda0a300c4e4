//! Writes the pages of a view in their order, without a copy on the disk.
//!
//! Only SQLite's backup gives out the pages of a view. So it runs into a database whose writes end in a [`Collector`].
//! The backup writes the first page last. That page therefore comes from the view's own last read, and is compared at the end.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use lovebird_sqlite_vfs::{Observer, Role, SimulatedFiles};
use rusqlite::OpenFlags;
use rusqlite::backup::{Backup, StepResult};

use super::View;
use super::checksums::PAGE;
use crate::failure::to_io;
use crate::lock;
use crate::temporary::Folder;

const PAGES_PER_STEP: i32 = 64;

/// With a small cache, SQLite writes each page soon after it has copied it.
const TARGET_SETTINGS: &str = "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = 16";

/// SQLite keeps the page at this offset for its locks, and never writes it.
const LOCK_PAGE_OFFSET: u64 = 1 << 30;

/// These bytes of the header are 2 in WAL mode, and otherwise 1.
pub(super) const MODE: Range<usize> = 18..20;

/// The first page without the counters and versions that a backup sets anew.
const COPIED_BYTES: [Range<usize>; 3] = [28..40, 44..92, 100..PAGE];

pub(super) fn write(view: &View, folder: &Folder, out: &mut dyn Write) -> io::Result<()> {
    let mut first_page = view.0.first_page();
    // Without WAL mode, the image also opens in a read-only place.
    first_page[MODE].fill(1);
    out.write_all(&first_page)?;

    let empty_file = folder.create_temporary_file()?;
    let collector = Arc::new(Collector { folder: folder.clone(), pages: Mutex::default() });
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut target = lovebird_sqlite_vfs::open(&empty_file.path, flags, collector.clone()).map_err(to_io)?;
    target.execute_batch(TARGET_SETTINGS).map_err(to_io)?;
    let backup = Backup::new(&view.0.raw, &mut target).map_err(to_io)?;
    let mut offset = PAGE as u64;
    loop {
        let step = backup.step(PAGES_PER_STEP).map_err(to_io)?;
        while let Some(page) = collector.take(offset) {
            out.write_all(&page)?;
            offset += PAGE as u64;
        }
        match step {
            StepResult::Done => break,
            StepResult::More => {}
            _ => return Err(io::Error::other("another program has locked the database")),
        }
    }

    let is_copy = |copy: Vec<u8>| {
        COPIED_BYTES.into_iter().all(|bytes| copy.get(bytes.clone()) == first_page.get(bytes))
    };
    let length = u64::from(backup.progress().pagecount.cast_unsigned()) * PAGE as u64;
    if collector.take(0).is_some_and(is_copy) && offset == length && lock(&collector.pages).is_empty() {
        return Ok(());
    }
    Err(io::Error::other("the image differs from SQLite's backup: this version of SQLite is not supported"))
}

/// Keeps the pages that SQLite has written, by their offsets.
struct Collector {
    folder: Folder,
    pages: Mutex<BTreeMap<u64, Vec<u8>>>,
}

impl Collector {
    fn take(&self, offset: u64) -> Option<Vec<u8>> {
        let mut pages = lock(&self.pages);
        if offset == LOCK_PAGE_OFFSET && pages.contains_key(&(offset + PAGE as u64)) {
            return Some(vec![0; PAGE]);
        }
        pages.remove(&offset)
    }
}

impl Observer for Collector {
    fn temporary_path(&self) -> PathBuf {
        self.folder.temporary_path()
    }

    fn simulated_files(&self) -> Option<&SimulatedFiles> {
        self.folder.simulated_files()
    }

    fn discards_writes(&self, role: Role) -> bool {
        role == Role::Database
    }

    fn after_write(&self, role: Role, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if role == Role::Database {
            lock(&self.pages).insert(offset, bytes.to_vec());
        }
        Ok(())
    }
}
