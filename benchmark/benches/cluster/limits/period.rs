//! The time span in which operations are counted.

use std::time::{Duration, Instant};

/// Time to open connections and to warm up code and caches. Operations in this time do not count.
const WARM_UP: Duration = Duration::from_millis(300);

/// Start and end of the time in which operations count.
#[derive(Clone, Copy, Debug)]
pub(super) struct Period {
    pub(super) begins: Instant,
    pub(super) ends: Instant,
}

impl Period {
    /// Returns a period that lasts for `time`. It begins after a warm-up, which starts now.
    pub(super) fn of(time: Duration) -> Period {
        let begins = Instant::now() + WARM_UP;
        Period { begins, ends: begins + time }
    }

    /// Whether the period includes an operation that ended at the time `now`.
    pub(super) fn counts(&self, now: Instant) -> bool {
        (self.begins..self.ends).contains(&now)
    }

    /// Whether the period is over at the time `now`.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        now >= self.ends
    }
}
