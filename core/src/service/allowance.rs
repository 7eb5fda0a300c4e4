//! How much time, memory and disk one call of a service may use on this node.
//!
//! These limits are local: another replica may have other limits, or more room. So exceeding them must never become a
//! reply, even if the service ignores the error. A store ends such a call with [`Allowance::exceeded`].

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The limits of a call. A store reads them while the call runs, and another thread may interrupt it.
#[derive(Debug)]
pub struct Allowance {
    is_interrupted: AtomicBool,
    memory_bytes: AtomicU64,
    disk_bytes: AtomicU64,
}

/// No limits.
impl Default for Allowance {
    fn default() -> Self {
        Allowance {
            is_interrupted: AtomicBool::new(false),
            memory_bytes: AtomicU64::new(u64::MAX),
            disk_bytes: AtomicU64::new(u64::MAX),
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
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Exceeded(String);
