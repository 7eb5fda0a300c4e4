//! Asks redb whether it needs one of the pages that differ from their checksums. After a crash, free pages may differ.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, OnceLock};
use std::{fmt, io};

use redb::{Database, StorageBackend};

use super::synced::redb::HEADER_BYTES;
use super::verify::{Mismatch, PAGE_BYTES, Pages};
use crate::sync::lock;

const CACHE_BYTES: usize = 32 << 20;

/// Opens the database as a start does, but writes nothing. Returns the first damaged page that redb needs.
pub(super) fn damaged_page(pages: Pages) -> io::Result<Option<u64>> {
    let suspects =
        BTreeMap::from_iter(pages.mismatches()?.into_iter().map(|mismatch| (mismatch.page, mismatch)));
    let has_suspects = !suspects.is_empty();
    let database = pages.database.clone();
    let header = || {
        let mut header = [0; HEADER_BYTES];
        database.read_at(0, &mut header).map(|_| header)
    };
    let first_header = header()?;

    let found = Arc::new(OnceLock::new());
    let length = Mutex::new(pages.database.len()?);
    let overlay = Overlay { pages, suspects, found: found.clone(), length, written: Mutex::default() };
    let check = || {
        let mut database = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(overlay)?;
        if has_suspects { database.check_integrity().map(drop) } else { Ok(()) }
    };
    let refusal = match catch_unwind(AssertUnwindSafe(check)) {
        Ok(Ok(())) => None,
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some("it has panicked".to_owned()),
    };
    // A running node changes the pages of a commit only after it has written another header.
    match (found.get(), refusal) {
        (None, Some(refusal)) if header()? == first_header => {
            Err(io::Error::new(io::ErrorKind::InvalidData, format!("redb cannot open it: {refusal}")))
        }
        (page, _) => Ok(page.copied()),
    }
}

/// The database file, with redb's writes kept in memory.
struct Overlay {
    pages: Pages,
    suspects: BTreeMap<u64, Mismatch>,
    found: Arc<OnceLock<u64>>,
    length: Mutex<u64>,
    written: Mutex<BTreeMap<u64, Vec<u8>>>,
}

impl Overlay {
    fn page(&self, number: u64) -> io::Result<Vec<u8>> {
        if let Some(page) = lock(&self.written).get(&number) {
            return Ok(page.clone());
        }
        let mut page = vec![0; PAGE_BYTES as usize];
        self.pages.database.read_at(number * PAGE_BYTES, &mut page).map(|_| page)
    }
}

/// redb reads and writes whole pages, or a part of the first one.
impl StorageBackend for Overlay {
    fn len(&self) -> io::Result<u64> {
        Ok(*lock(&self.length))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        for (number, part) in (offset / PAGE_BYTES..).zip(out.chunks_mut(PAGE_BYTES as usize)) {
            if let Some(suspect) = self.suspects.get(&number)
                && !lock(&self.written).contains_key(&number)
                && self.pages.still_has(*suspect)?
            {
                self.found.get_or_init(|| number);
                return Err(io::ErrorKind::InvalidData.into());
            }
            part.copy_from_slice(&self.page(number)?[(offset % PAGE_BYTES) as usize..][..part.len()]);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        for (number, part) in (offset / PAGE_BYTES..).zip(data.chunks(PAGE_BYTES as usize)) {
            let mut page = self.page(number)?;
            page[(offset % PAGE_BYTES) as usize..][..part.len()].copy_from_slice(part);
            lock(&self.written).insert(number, page);
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        *lock(&self.length) = length;
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for Overlay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Overlay").finish_non_exhaustive()
    }
}
