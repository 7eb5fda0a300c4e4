//! Tells how much memory a replica uses for keys, and frees some.

use std::sync::TryLockError;

use super::{Replica, lock};
use crate::monitoring::keys::{KeyGauges, warn_of_count};
use crate::session::KeyUsage;

/// The memory of a replica's keys.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeyBytes {
    pub(crate) bytes: u64,
    /// The part that holds replies which the replica may drop.
    pub(crate) reply_bytes: u64,
}

impl Replica {
    pub(crate) fn key_usage(&self) -> KeyUsage {
        lock(&self.applying.sessions).usage()
    }

    /// Drops this part of the keys' replies, oldest first, and frees some memory of forgotten keys. Returns what is left.
    pub(crate) fn tidy_keys(&self, part: f64, entries: usize) -> KeyBytes {
        // The lock is poisoned if the replica has stopped.
        let Ok(mut table) = self.applying.sessions.lock() else { return KeyBytes::default() };
        let assured = table.sessions().budgets.assured_reply_bytes();
        let spare = table.keys().reply_bytes().saturating_sub(assured);
        table.tidy_keys((spare as f64 * part) as u64, entries);
        KeyBytes {
            bytes: table.keys().bytes(),
            reply_bytes: table.keys().reply_bytes().saturating_sub(assured),
        }
    }

    /// Whether an entry at this log time could free the memory of any key.
    pub(crate) fn can_shrink_keys(&self, time: u64) -> bool {
        self.applying
            .sessions
            .lock()
            .is_ok_and(|table| table.keys().can_shrink(&table.sessions().aging.at(time)))
    }

    /// Adds this replica to a sample, and warns of its budgets that are nearly used up. Never waits.
    pub(crate) fn sample_keys(&self, gauges: &mut KeyGauges) {
        let sample =
            self.applying.sessions.try_lock().map(|table| (table.usage(), table.keys().now().window()));
        match sample {
            Ok((usage, window)) => {
                gauges.add(&usage, window, self.telemetry());
                warn_of_count(&usage, !self.version_entry().versions.allow_notes(), self.telemetry());
            }
            Err(TryLockError::WouldBlock) => gauges.miss(),
            // The replica has stopped.
            Err(TryLockError::Poisoned(_)) => {}
        }
    }
}
