//! Lets a long copy leave half of the disk's time to the log.

use std::time::{Duration, Instant};

/// Shorter work never rests.
const FREE_TIME: Duration = Duration::from_millis(200);
const SLICE: Duration = Duration::from_millis(2);
/// A slice may have been slow because the process was paused.
const REST_MAX: Duration = Duration::from_millis(100);

/// The beginning of the current slice of work.
pub(super) struct Pace(Instant);

impl Pace {
    pub(super) fn new() -> Self {
        Pace(Instant::now() + FREE_TIME)
    }

    /// Call this between two steps.
    pub(super) fn rest(&mut self) {
        let worked = self.0.elapsed();
        if worked >= SLICE {
            std::thread::sleep(worked.min(REST_MAX));
            self.0 = Instant::now();
        }
    }
}
