//! Pauses a leader's task whose commands keep failing, because each skip holds up the other writes of its group.

use std::sync::Mutex;
use std::time::Duration;

use crate::ports::runtime::{Instant, lock};
use crate::replica::guard::RATE_PERIOD;

/// The times at which the last two commands of this replica's task were skipped, the earlier one first.
#[derive(Default)]
pub(crate) struct TaskSkips(Mutex<[Option<Instant>; 2]>);

impl TaskSkips {
    pub(crate) fn note(&self) {
        let mut times = lock(&self.0);
        *times = [times[1], Some(Instant::now())];
    }

    /// How long the task must wait before its next command, so that at most two of its commands are skipped within `RATE_PERIOD`.
    pub(crate) fn pause(&self) -> Duration {
        lock(&self.0)[0].map_or(Duration::ZERO, |earlier| Instant::now().until(earlier + RATE_PERIOD))
    }
}
