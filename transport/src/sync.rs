//! The function with which this crate takes its locks.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Takes a lock and ignores poisoning. No code in this crate panics while the locked data is inconsistent.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
