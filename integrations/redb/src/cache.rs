//! Counts the changes that wait in redb's cache against the limits of a call.
//!
//! redb keeps changed pages in memory until the next sync, up to half of its cache. A sync is too late to blame a call. So
//! when a call ends, the store either reserves (*books*) disk space for all such pages, or makes redb write them.
//!
//! redb has no function for that. But when it allocates a page, it first writes as many others as it must to stay within
//! that half. So the store inserts a value, the *ballast*, and removes it again before redb could write it, too.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};
use std::time::Duration;

use lovebird_core::ports::room::CacheBooking;
use redb::{TableDefinition, WriteTransaction};

use crate::limits::Limits;

/// The size of redb's cache. The operating system caches the rest. It is tiny in the simulator, so that even a small store reads and writes
/// between its syncs.
pub(crate) const CACHE_BYTES: usize = if cfg!(madsim) { 64 << 10 } else { 32 << 20 };

/// The most that waits to be written, unless the last value alone is larger.
pub(crate) const UNWRITTEN_BYTES_MAX: usize = CACHE_BYTES / 2;

/// A call that is shorter than this cannot have written a value larger than `UNWRITTEN_BYTES_MAX`, because no machine copies that fast.
const SHORT_CALL: Duration = Duration::from_micros(100);

/// The table for the ballast. It is deleted again before any commit.
const BALLAST: TableDefinition<(), &[u8]> = TableDefinition::new("lovebird.notes\0ballast");

/// Whether the store may empty the cache with a large ballast. That lengthens the file, which costs no disk space only where files have
/// [holes](crate::holes).
const CAN_EMPTY_CACHE: bool = cfg!(any(target_os = "linux", madsim));

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    booking: Mutex<Option<CacheBooking>>,
    /// The thread that has put the ballast into the cache.
    ballasting: Mutex<Option<ThreadId>>,
}

impl Cache {
    /// Books disk space for the cache's changed pages, or makes redb write them. Call this at the end of each call that has succeeded,
    /// while the files still count their writes against `limits`.
    pub(crate) fn count(&self, transaction: &WriteTransaction, limits: &Limits) -> Result<(), redb::Error> {
        let Some((allowance, time)) = limits.allowance_and_time() else { return Ok(()) };
        let is_booked = allowance.keep_cache(&mut lock(&self.booking), UNWRITTEN_BYTES_MAX as u64);
        let ballast_bytes = if !is_booked && CAN_EMPTY_CACHE {
            // redb rounds a page up to a power of two.
            UNWRITTEN_BYTES_MAX / 2 + 1
        } else if time > SHORT_CALL {
            // Any new page pushes out a value that is larger than the booking.
            0
        } else {
            return Ok(());
        };
        *lock(&self.ballasting) = Some(thread::current().id());
        let displaced = displace(transaction, ballast_bytes);
        *lock(&self.ballasting) = None;
        displaced
    }

    /// Fails if the page that this thread wants to write could be the ballast. Only a reader that makes room in the cache does
    /// that. redb then keeps the page, and ignores the error.
    pub(crate) fn permit_write(&self) -> io::Result<()> {
        match *lock(&self.ballasting) {
            Some(writer) if writer != thread::current().id() => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        }
    }

    /// Takes out the booking of disk space. Call this before a durable commit, under redb's lock for writers, and drop the result after it.
    pub(crate) fn take_booking(&self) -> Option<CacheBooking> {
        lock(&self.booking).take()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn displace(transaction: &WriteTransaction, ballast_bytes: usize) -> Result<(), redb::Error> {
    // The only row of a table is its root, so its removal allocates no page.
    let mut table = transaction.open_table(BALLAST)?;
    table.insert((), &vec![0; ballast_bytes][..])?;
    table.remove(())?;
    transaction.delete_table(table)?;
    Ok(())
}
