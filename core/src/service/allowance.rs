//! How much time, memory and disk one call of a service may use on this node.
//!
//! These limits are local: another replica may have other limits, or more room. So exceeding them must never become a
//! reply, even if the service ignores the error. A store ends such a call with [`Allowance::exceeded`].

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::ports::room::{CacheBooking, Room, TransactionRoom};
use crate::ports::runtime::lock;

/// When the bytes of a call disappear from the free space of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskUse {
    /// The store writes them now.
    Now,
    /// The store allocates them when it commits.
    AtCommit,
}

/// The limits of a call. A store reads them while the call runs, and another thread may interrupt it.
#[derive(Debug)]
pub struct Allowance {
    is_interrupted: AtomicBool,
    memory_bytes: AtomicU64,
    disk_bytes: AtomicU64,
    room: Mutex<Option<TransactionRoom>>,
}

/// No limits.
impl Default for Allowance {
    fn default() -> Self {
        Allowance {
            is_interrupted: AtomicBool::new(false),
            memory_bytes: AtomicU64::new(u64::MAX),
            disk_bytes: AtomicU64::new(u64::MAX),
            room: Mutex::default(),
        }
    }
}

impl Allowance {
    /// The error of a call that was interrupted, or has exceeded a limit. `text` says which.
    pub fn exceeded(text: impl Into<String>) -> io::Error {
        io::Error::new(io::ErrorKind::QuotaExceeded, Exceeded(text.into()))
    }

    /// Whether this error comes from [`Allowance::exceeded`].
    pub fn is_exceeded(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<Exceeded>())
    }

    /// Whether the call must end now, because its time is over or nobody waits for it.
    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::Relaxed)
    }

    /// Interrupts the call, or lets later calls run again.
    pub fn set_interrupted(&self, is_interrupted: bool) {
        self.is_interrupted.store(is_interrupted, Ordering::Relaxed);
    }

    /// The memory that the call may allocate.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes.load(Ordering::Relaxed)
    }

    /// Sets [`Allowance::memory_bytes`].
    pub fn set_memory_bytes(&self, bytes: u64) {
        self.memory_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The room that the call may take on the disk. That includes temporary files, and what the store will need
    /// later to make the call's changes permanent.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// Sets [`Allowance::disk_bytes`].
    pub fn set_disk_bytes(&self, bytes: u64) {
        self.disk_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Reports room that the call takes. The stores of other groups write to the same disk, so the room may end before
    /// [`Allowance::disk_bytes`]. Returns about how much is left for all of them. At 0, the call must end.
    pub fn take_disk(&self, bytes: u64, when: DiskUse) -> u64 {
        let Some(room) = &mut *lock(&self.room) else { return u64::MAX };
        if when == DiskUse::AtCommit {
            room.owe(bytes);
        }
        room.grow(bytes);
        // A call that takes nothing may go on, even on a full disk.
        room.spare.max(u64::from(bytes == 0))
    }

    /// Books room for the changes that the store has in its cache, and will write only when it commits. `bytes` is the most that they
    /// can take. Returns `false` unless room is plentiful. The store must then write them before the call ends, so that they count.
    pub fn book_cache(&self, bytes: u64) -> bool {
        lock(&self.room).as_mut().is_none_or(|room| room.book_cache(bytes))
    }

    /// Like [`Allowance::book_cache`], for a store whose changes stay in its cache beyond the commit. The store keeps `booking` until it
    /// has written them. A result of `false` ends the booking.
    #[doc(hidden)]
    pub fn keep_cache(&self, booking: &mut Option<CacheBooking>, bytes: u64) -> bool {
        lock(&self.room).as_ref().is_none_or(|room| room.keep_cache(booking, bytes))
    }

    /// Limits the calls of one transaction to the node's room. Drop the result when that transaction has ended.
    pub(crate) fn share_disk(&self, room: &Room) -> DiskShare<'_> {
        let room = room.for_transaction();
        self.set_disk_bytes(room.as_ref().map_or(u64::MAX, |room| room.spare));
        *lock(&self.room) = room;
        DiskShare(self)
    }
}

/// See [`Allowance::share_disk`].
#[must_use]
pub(crate) struct DiskShare<'a>(&'a Allowance);

impl Drop for DiskShare<'_> {
    fn drop(&mut self) {
        *lock(&self.0.room) = None;
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Exceeded(String);
