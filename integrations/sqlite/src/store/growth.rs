//! Allocates the room for new pages when they are committed.
//!
//! Such pages lie only in the WAL at first. If the disk still showed their room as free, the next command could take it,
//! and the checkpoint would fail.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use lovebird_storage::DiskFile;

/// Less growth than this is not worth a call of the system.
const STEP_BYTES: u64 = 256 << 10;

/// How much of the database file is allocated.
pub(super) struct Growth(AtomicU64);

impl Growth {
    pub(super) fn of(database: &dyn DiskFile) -> io::Result<Growth> {
        Ok(Growth(AtomicU64::new(database.len()?)))
    }

    /// Called by the writer, with the length that the file will have after a checkpoint.
    pub(super) fn prepare_for(&self, database: &dyn DiskFile, length: u64) {
        let allocated = self.0.load(Ordering::Relaxed);
        if length >= allocated + STEP_BYTES {
            allocate(database, allocated, length - allocated);
            self.0.store(length, Ordering::Relaxed);
        }
    }
}

/// Not every file system can do this. If the disk is full, the checkpoint will say so.
#[cfg(target_os = "linux")]
fn allocate(file: &dyn DiskFile, offset: u64, bytes: u64) {
    let Some(file) = file.of_system() else { return };
    _ = rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, offset, bytes);
}

#[cfg(not(target_os = "linux"))]
fn allocate(_: &dyn DiskFile, _: u64, _: u64) {}
