//! Functions for taking locks. The whole crate uses them.

use std::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

const POISONED: &str = "a thread panicked while it held this lock; the data may be inconsistent";

/// Takes a lock.
///
/// # Panics
/// Panics if another thread panicked while it held the lock. The data may then be inconsistent.
pub(crate) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect(POISONED)
}

/// Takes a shared lock for reading.
///
/// # Panics
/// Panics in the same cases as [`lock`].
pub(crate) fn read<T: ?Sized>(shared: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    shared.read().expect(POISONED)
}

/// Takes a shared lock for writing.
///
/// # Panics
/// Panics in the same cases as [`lock`].
pub(crate) fn write<T: ?Sized>(shared: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    shared.write().expect(POISONED)
}
