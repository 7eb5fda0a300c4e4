//! Hands written pages to the disk in small portions, without waiting for it.
//!
//! A busy store writes megabytes between two syncs. If they all reached the disk at the sync, the syncs of the Raft log
//! would wait behind them, and so would every command. Durability still comes from the syncs alone.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use lovebird_sqlite_vfs::{Role, start_writeback};

use super::wal::Descriptors;

const PORTION_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Writeback {
    /// The WAL exists only after the first connection has opened.
    files: OnceLock<Weak<Descriptors>>,
    wal_bytes: AtomicUsize,
    database_bytes: AtomicUsize,
}

impl Writeback {
    pub(super) fn attach(&self, files: &Arc<Descriptors>) {
        self.files.get_or_init(|| Arc::downgrade(files));
    }

    /// Called after each write. Each file has one writer at a time.
    pub(super) fn count(&self, role: Role, bytes: usize) {
        let Some(files) = self.files.get().and_then(Weak::upgrade) else { return };
        let (file, waiting) = match role {
            Role::Wal => (&files.wal, &self.wal_bytes),
            Role::Database => (&files.database, &self.database_bytes),
            _ => return,
        };
        if waiting.fetch_add(bytes, Ordering::Relaxed) + bytes >= PORTION_BYTES {
            waiting.store(0, Ordering::Relaxed);
            start_writeback(file);
        }
    }
}
