//! Prevents all changes in the snapshot directory after the snapshots are closed.

use std::io;
use std::sync::{RwLock, RwLockReadGuard};

use crate::sync::{read, write};

/// A gate that every change must pass. It is open at first. After it was closed, it never opens again.
#[derive(Default)]
pub(super) struct CloseGate {
    is_closed: RwLock<bool>,
}

/// Permission to change the directory. The gate cannot close until this value is dropped. While you hold this value, do not call user code
/// or [`CloseGate::permit`], because such a call can cause a deadlock.
pub(super) struct Permit<'a>(
    #[expect(dead_code, reason = "dropping the guard releases the lock")] RwLockReadGuard<'a, bool>,
);

impl CloseGate {
    /// Asks for permission to change the directory. Hold the result during one call to the disk, or during a few calls that belong
    /// together.
    ///
    /// # Errors
    /// Fails if the gate is closed.
    pub(super) fn permit(&self) -> io::Result<Permit<'_>> {
        let is_closed = read(&self.is_closed);
        if *is_closed {
            return Err(io::Error::other("the snapshots are closed"));
        }
        Ok(Permit(is_closed))
    }

    /// Waits until every [`Permit`] is dropped, then closes the gate permanently.
    pub(super) fn close(&self) {
        *write(&self.is_closed) = true;
    }
}
