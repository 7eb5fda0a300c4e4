//! Keeps reprocessing from taking the processors that the live writes need.
//!
//! After each batch from a busy source, the pump pauses. It still reads faster than the source grows, so it always catches up.

use std::ops::Range;
use std::time::Duration;

use lovebird_core::ports::runtime::{self, Instant};

/// A pause lasts at most so many times as long as its batch.
const PAUSE_FACTOR: u32 = 6;

/// A slow batch has waited, not worked. It counts as this long.
const BATCH_TIME_MAX: Duration = Duration::from_millis(250);

/// The source is busy if it gets a record for so many of the batch.
const BUSY_SHARE: u64 = 64;

/// A batch in progress.
pub(super) struct Pace {
    began: Instant,
    records: u64,
    source_end: u64,
}

impl Pace {
    /// Returns `None` unless several more batches of this size are waiting.
    pub(super) fn begin(batch: Range<u64>, source_end: u64) -> Option<Pace> {
        let records = batch.end.saturating_sub(batch.start);
        let is_far_behind = source_end.saturating_sub(batch.end) / 4 > records.max(BUSY_SHARE);
        is_far_behind.then(|| Pace { began: Instant::now(), records, source_end })
    }

    pub(super) async fn yield_to_writers(self, source_end: impl Fn() -> Option<u64>) {
        let step = self.began.until(Instant::now()).min(BATCH_TIME_MAX) / 4;
        let growth = self.records / BUSY_SHARE + 1..self.records / 3 * 2;
        for _ in 0..4 * PAUSE_FACTOR {
            if !source_end().is_some_and(|end| growth.contains(&end.saturating_sub(self.source_end))) {
                return;
            }
            runtime::sleep(step).await;
        }
    }
}
