//! The time in which a node must accept a client's stream.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::ports::runtime::{self, Instant};
use crate::ports::transport::TransportResult;
use crate::ports::transport::request_stream::no_answer;

const USUAL: Duration = Duration::from_secs(1);

/// After a partition, a client may wait this long for an attempt that was lost.
pub(in crate::client) const LONGEST: Duration = Duration::from_secs(4);

/// Grows while attempts time out, and shrinks after a quick answer.
#[derive(Debug, Default)]
pub(in crate::client) struct OpenTimeout {
    timeouts: AtomicUsize,
}

impl OpenTimeout {
    pub(in crate::client) async fn limit<T>(
        &self,
        call: impl Future<Output = TransportResult<T>>,
    ) -> TransportResult<T> {
        // Two silent nodes of five are no slow world.
        let doublings = (self.timeouts.load(Ordering::Relaxed) / 3).min(8);
        let begun = Instant::now();
        let Ok(result) = runtime::timeout(LONGEST.min(USUAL * (1 << doublings)), call).await else {
            self.timeouts.fetch_add(1, Ordering::Relaxed);
            return Err(no_answer());
        };
        if result.is_ok() && begun.until(Instant::now()) < USUAL / 2 {
            self.timeouts.store(0, Ordering::Relaxed);
        }
        result
    }
}
