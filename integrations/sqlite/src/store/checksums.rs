//! The checksums of a database's pages.
//!
//! A second file has four bytes for each page: its CRC-32C, little-endian, or 1 in place of a CRC of 0. The value 0, and
//! all that lies beyond the end of that file, means "unknown". The scrub fills such gaps. So the database stays an
//! ordinary one, and a store of an earlier release needs no conversion.
//!
//! **Crashes.** Only a checkpoint writes pages, and it syncs their checksums with them. Until then, the WAL keeps the
//! pages, and after a crash SQLite reads them from there. So it never reads a page that has lost its checksum.
//!
//! **The WAL.** SQLite verifies its frames only when it recovers them. So their checksums are kept in memory as well.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use lovebird_storage::DiskFile;

use crate::failure::damaged;
use crate::lock;

pub(super) const PAGE: usize = super::PAGE_BYTES as usize;
const UNKNOWN: u32 = 0;
const CHECKSUM_BYTES: u64 = 4;

/// A writer may wait while the scrub reads this many pages.
const RUN_PAGES: usize = 16;

/// SQLite reads parts of the first page's header to get started, and then reads that page again as a whole.
const DATABASE_HEADER_BYTES: u64 = 100;

const WAL_HEADER_BYTES: u64 = 32;
pub(super) const FRAME_HEADER: usize = 24;
pub(super) const FRAME: usize = FRAME_HEADER + PAGE;

/// The frame of the WAL that an offset lies in, and the offset within it.
pub(super) fn frame_at(offset: u64) -> Option<(usize, usize)> {
    let offset = offset.checked_sub(WAL_HEADER_BYTES)?;
    Some(((offset / FRAME as u64) as usize, (offset % FRAME as u64) as usize))
}

/// The number of the page in a frame. The first page is 1.
pub(super) fn page_of(frame: &[u8]) -> u64 {
    frame.first_chunk().map_or(0, |number| u32::from_be_bytes(*number).into())
}

fn checksum(page: &[u8]) -> u32 {
    crc32c::crc32c(page).max(1)
}

/// Like SQLite, takes what lies beyond the end of the file for zeros.
fn read_padded(file: &dyn DiskFile, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
    let filled = file.read_at(offset, bytes)?;
    bytes[filled..].fill(0);
    Ok(())
}

/// Splits the numbers of pages or frames into runs that the scrub reads in one call.
fn runs(numbers: Range<u64>) -> impl Iterator<Item = (u64, usize)> {
    let end = numbers.end;
    numbers.step_by(RUN_PAGES).map(move |first| (first, RUN_PAGES.min((end - first) as usize)))
}

fn place_of(offset: u64) -> u64 {
    offset / PAGE as u64 * CHECKSUM_BYTES
}

pub(super) struct Checksums {
    file: Arc<dyn DiskFile>,
    /// The offsets of the pages that may differ from their checksums, because a write or a crash has come between.
    unsettled: Mutex<BTreeSet<u64>>,
    /// The checksum of the page in each frame of the WAL.
    frames: Mutex<Vec<u32>>,
}

impl Checksums {
    pub(super) fn new(file: Arc<dyn DiskFile>) -> Checksums {
        Checksums { file, unsettled: Mutex::default(), frames: Mutex::default() }
    }

    /// Verifies bytes of the database file. Returns whether they have a checksum.
    pub(super) fn verify(&self, offset: u64, bytes: &[u8]) -> io::Result<bool> {
        if offset + bytes.len() as u64 <= DATABASE_HEADER_BYTES {
            return Ok(false);
        }
        let mut expected = [0; CHECKSUM_BYTES as usize];
        read_padded(&*self.file, place_of(offset), &mut expected)?;
        verify_page(offset, bytes, expected)
    }

    /// Called before a page is written.
    pub(super) fn unsettle(&self, offset: u64) {
        lock(&self.unsettled).insert(offset);
    }

    /// Called after pages were written.
    pub(super) fn record(&self, offset: u64, pages: &[u8]) -> io::Result<()> {
        self.write(offset, pages)?;
        lock(&self.unsettled).remove(&offset);
        Ok(())
    }

    fn write(&self, offset: u64, pages: &[u8]) -> io::Result<()> {
        let checksums: Vec<u8> = pages.chunks(PAGE).flat_map(|page| checksum(page).to_le_bytes()).collect();
        self.file.write_at(place_of(offset), &checksums)
    }

    /// The length of the database file that the checksums cover.
    pub(super) fn covered_bytes(&self) -> io::Result<u64> {
        Ok(self.file.len()? / CHECKSUM_BYTES * PAGE as u64)
    }

    pub(super) fn truncate(&self, length: u64) -> io::Result<()> {
        if self.covered_bytes()? > length { self.file.set_len(place_of(length)) } else { Ok(()) }
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Verifies pages of the database file, or gives them their first checksums. The numbers count from 0.
    pub(super) fn scrub_pages(&self, database: &dyn DiskFile, numbers: Range<u64>) -> io::Result<()> {
        let mut pages = vec![[0; PAGE]; RUN_PAGES];
        let mut checksums = [[0; CHECKSUM_BYTES as usize]; RUN_PAGES];
        for (first, count) in runs(numbers) {
            let start = first * PAGE as u64;
            // The lock keeps a checkpoint from beginning to write these pages.
            let unsettled = lock(&self.unsettled);
            read_padded(database, start, pages[..count].as_flattened_mut())?;
            read_padded(&*self.file, place_of(start), checksums[..count].as_flattened_mut())?;
            for ((offset, page), expected) in (start..).step_by(PAGE).zip(&pages[..count]).zip(checksums) {
                if !unsettled.contains(&offset) && !verify_page(offset, page, expected)? {
                    self.write(offset, page)?;
                }
            }
        }
        Ok(())
    }

    /// The WAL's file has at least this many frames.
    pub(super) fn frame_count(&self) -> usize {
        lock(&self.frames).len()
    }

    /// Called with `None` before the page of a frame is written, and with that page afterwards.
    pub(super) fn record_frame(&self, frame: usize, page: Option<&[u8]>) {
        let checksum = page.map_or(UNKNOWN, checksum);
        let mut frames = lock(&self.frames);
        if frames.len() <= frame {
            frames.resize(frame + 1, UNKNOWN);
        }
        frames[frame] = checksum;
    }

    pub(super) fn truncate_wal(&self, length: u64) {
        let mut frames = lock(&self.frames);
        frames.truncate(frame_at(length).map_or(0, |(frame, _)| frame));
        frames.shrink_to_fit();
    }

    /// Verifies bytes of the WAL, if they include a page.
    pub(super) fn verify_wal(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (Some((frame, _)), Some(page)) = (frame_at(offset), bytes.last_chunk::<PAGE>()) else {
            return Ok(());
        };
        let expected = lock(&self.frames).get(frame).copied().unwrap_or(UNKNOWN);
        if expected == UNKNOWN && bytes.len() == FRAME {
            // SQLite recovers this frame, and checks it by its own means. A checkpoint may have been copying it.
            self.record_frame(frame, Some(page));
            self.unsettle(page_of(bytes).saturating_sub(1) * PAGE as u64);
        }
        verify_frame(frame, page, expected)
    }

    pub(super) fn scrub_frames(&self, wal: &dyn DiskFile, numbers: Range<u64>) -> io::Result<()> {
        let mut frames = vec![[0; FRAME]; RUN_PAGES];
        for (first, count) in runs(numbers) {
            // The lock keeps the writer from beginning to overwrite these frames.
            let expected = lock(&self.frames);
            read_padded(wal, WAL_HEADER_BYTES + first * FRAME as u64, frames[..count].as_flattened_mut())?;
            for (frame, bytes) in (first as usize..).zip(&frames[..count]) {
                verify_frame(frame, &bytes[FRAME_HEADER..], expected.get(frame).copied().unwrap_or(UNKNOWN))?;
            }
        }
        Ok(())
    }

    /// Verifies those of these frames that a checkpoint reads: the newest one of each page. Nobody may write meanwhile.
    pub(super) fn verify_newest_frames(&self, wal: &dyn DiskFile, numbers: Range<u64>) -> io::Result<()> {
        let expected = lock(&self.frames);
        let mut pages = BTreeSet::new();
        let mut bytes = [0; FRAME];
        for number in numbers.rev() {
            read_padded(wal, WAL_HEADER_BYTES + number * FRAME as u64, &mut bytes)?;
            let frame = number as usize;
            if pages.insert(page_of(&bytes)) {
                verify_frame(frame, &bytes[FRAME_HEADER..], expected.get(frame).copied().unwrap_or(UNKNOWN))?;
            }
        }
        Ok(())
    }
}

/// Returns whether the page has a checksum.
fn verify_page(offset: u64, page: &[u8], expected: [u8; CHECKSUM_BYTES as usize]) -> io::Result<bool> {
    match u32::from_le_bytes(expected) {
        UNKNOWN => Ok(false),
        expected if expected == checksum(page) => Ok(true),
        _ => Err(damaged(format!("the page at offset {offset} does not match its checksum"))),
    }
}

fn verify_frame(frame: usize, page: &[u8], expected: u32) -> io::Result<()> {
    if expected == UNKNOWN || expected == checksum(page) {
        return Ok(());
    }
    Err(damaged(format!("frame {frame} of the write-ahead log does not match its checksum")))
}
