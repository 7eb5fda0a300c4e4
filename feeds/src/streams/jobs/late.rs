//! The rule for late records, and their count.
//!
//! The count is no part of a job's state, so that replicas of different releases have equal snapshots.

use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use lovebird_core::service::context::Context;
use thiserror::Error;

use crate::lock;

thread_local! {
    /// The late records that the user's code has found on this thread.
    static FOUND: Cell<u64> = const { Cell::new(0) };
}

/// A record is missing in a window, because the watermark had reached that window's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the record is late: the watermark has passed its window")]
#[non_exhaustive]
pub struct Late;

impl Late {
    /// Applies the rule for late records to a window of your own, such as one in a database.
    ///
    /// # Errors
    /// If `window_end` is at or before [`Context::time`]. The job's metrics then count a late record.
    pub fn check(context: &Context, window_end: SystemTime) -> Result<(), Late> {
        if window_end > context.time() {
            return Ok(());
        }
        FOUND.set(FOUND.get() + 1);
        Err(Late)
    }
}

/// Counts the late records of one group in this process. Its replica and its replays share it.
#[derive(Clone, Debug, Default)]
pub(super) struct LateCounter(Arc<Mutex<Counted>>);

#[derive(Debug, Default)]
struct Counted {
    /// The log time and the log index of the last record that was counted. A replay repeats earlier ones.
    last: Option<(SystemTime, u64)>,
    total: u64,
}

impl LateCounter {
    /// Counts what the user's code finds while it applies the record with this context.
    pub(super) fn during<T>(&self, context: &Context, apply: impl FnOnce() -> T) -> T {
        let before = FOUND.get();
        let result = apply();
        let place = Some((context.time(), context.index()));
        let mut counted = lock(&self.0);
        if place > counted.last {
            counted.last = place;
            counted.total += FOUND.get() - before;
        }
        result
    }

    pub(super) fn total(&self) -> u64 {
        lock(&self.0).total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_does_not_count_a_record_again() {
        let counter = LateCounter::default();
        for index in [1, 2, 1, 2, 3] {
            let context = Context::for_test(index, SystemTime::UNIX_EPOCH);
            assert_eq!(counter.during(&context, || Late::check(&context, context.time())), Err(Late));
        }
        assert_eq!(counter.total(), 3);
    }
}
