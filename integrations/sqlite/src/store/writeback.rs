//! Hands written pages to the disk in small portions, without waiting for it.
//!
//! A busy store writes megabytes between two syncs. If they all reached the disk at the sync, the syncs of the Raft log
//! would wait behind them, and so would every command. Durability still comes from the syncs alone.

use std::sync::atomic::{AtomicUsize, Ordering};

use lovebird_core::ports::disk_calls;
use lovebird_sqlite_vfs::{Role, start_writeback};
use lovebird_storage::DiskFile;

const PORTION_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Writeback {
    wal_bytes: AtomicUsize,
    database_bytes: AtomicUsize,
}

impl Writeback {
    /// Called after each write. Each file has one writer at a time.
    pub(super) fn count(&self, role: Role, file: &dyn DiskFile, bytes: usize) {
        let waiting = if role == Role::Wal { &self.wal_bytes } else { &self.database_bytes };
        if waiting.fetch_add(bytes, Ordering::Relaxed) + bytes >= PORTION_BYTES {
            waiting.store(0, Ordering::Relaxed);
            // The call waits if the queue of the device is full.
            disk_calls::timed(|| file.of_system().into_iter().for_each(start_writeback));
        }
    }
}
