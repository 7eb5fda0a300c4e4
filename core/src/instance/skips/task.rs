//! Keeps a leader's task from using up the skips of its group.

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

    /// The time until the task may risk another skip.
    pub(crate) fn pause(&self) -> Duration {
        lock(&self.0)[0].map_or(Duration::ZERO, |earlier| Instant::now().until(earlier + RATE_PERIOD))
    }
}
