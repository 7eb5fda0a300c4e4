//! The size of a connection's cache of pages.
//!
//! A page that leaves the writer's cache goes to the WAL, and ends the postponement of the commit. With random keys, that would write a
//! page for nearly each row. A large cache for each store would not fit a thousand shards. So the process has a few large caches, and
//! lends them to transactions with many calls.

use std::sync::atomic::{AtomicU32, Ordering};

/// In the simulator, a small store must already read from its disk.
pub(super) const READER_KIB: u32 = if cfg!(madsim) { 32 } else { 512 };
pub(super) const WRITER_KIB: u32 = if cfg!(madsim) { 64 } else { 4 << 10 };
pub(super) const LARGE_KIB: u32 = 8 * WRITER_KIB;

/// A transaction asks for a large cache after this many calls. If each has changed a few pages, the usual cache still holds them.
pub(super) const CALLS_BEFORE_LOAN: u32 = if cfg!(madsim) { 4 } else { 128 };

/// Simulated runs may share a process, and must not influence each other.
static UNLENT: AtomicU32 = AtomicU32::new(if cfg!(madsim) { u32::MAX } else { 4 });

/// The changed pages in a cache of this size need less room than the result, in the WAL and the database file together.
pub(super) const fn room_bytes(cache_kib: u32) -> u64 {
    3 * 1024 * cache_kib as u64
}

/// The right to a large cache.
pub(super) struct Loan(());

impl Loan {
    pub(super) fn take() -> Option<Loan> {
        UNLENT
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
            .ok()
            .map(|_| Loan(()))
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        UNLENT.fetch_add(1, Ordering::Relaxed);
    }
}

pub(super) fn resize(raw: &rusqlite::Connection, kib: u32) -> rusqlite::Result<()> {
    raw.pragma_update(None, "cache_size", -i64::from(kib))
}
