//! Tells how much of its budgets for keys a replica uses.

use std::sync::TryLockError;

use super::{Replica, lock};
use crate::monitoring::keys::KeyGauges;
use crate::session::KeyUsage;

impl Replica {
    pub(crate) fn key_usage(&self) -> KeyUsage {
        lock(&self.applying.sessions).usage()
    }

    /// Adds this replica to a sample, and warns of its budgets that are nearly used up. Never waits.
    pub(crate) fn sample_keys(&self, gauges: &mut KeyGauges) {
        let usage = self.applying.sessions.try_lock().map(|sessions| sessions.usage());
        match usage {
            Ok(usage) => gauges.add(&usage, self.telemetry()),
            Err(TryLockError::WouldBlock) => gauges.miss(),
            // The replica has stopped.
            Err(TryLockError::Poisoned(_)) => {}
        }
    }
}
