//! Keeps some connections moving while slow writes take all others.
//!
//! A caller that waits for a connection gets no answer, and nobody knows its deadline. So while callers wait, slow writes may take only
//! three quarters of the connections. The rest serves reads, and tells further writers at once to come back later. Writes to a
//! path that is fast still pass, so a busy name does not shut out the others.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::StatusCode;
use lovebird_core::ports::runtime::Instant;

use super::Failure;

/// Faster writes free their connections soon enough for those who wait.
const SLOW: Duration = Duration::from_millis(100);

/// Callers choose the paths, so these share a fixed number of flags.
const PATH_FLAGS: usize = 1024;

/// The writes on the connections of one port.
pub(super) struct Crowd {
    writes: AtomicUsize,
    writes_max: usize,
    /// For each path: whether the write that has ended last was slow.
    are_slow: [AtomicBool; PATH_FLAGS],
}

/// Counts as a write until it is dropped.
pub(super) struct Write<'a> {
    crowd: &'a Crowd,
    is_slow: &'a AtomicBool,
    begun: Instant,
}

impl Crowd {
    pub(super) fn on(connections: usize) -> Crowd {
        Crowd {
            writes: AtomicUsize::new(0),
            writes_max: connections - connections / 4,
            are_slow: [const { AtomicBool::new(false) }; PATH_FLAGS],
        }
    }

    pub(super) fn admit(&self, path: &str, callers_wait: bool) -> Result<Write<'_>, Failure> {
        let mut hasher = DefaultHasher::new();
        path.hash(&mut hasher);
        let is_slow = &self.are_slow[hasher.finish() as usize % PATH_FLAGS];
        if callers_wait
            && is_slow.load(Ordering::Relaxed)
            && self.writes.load(Ordering::Relaxed) >= self.writes_max
        {
            let text = "the node is overloaded: slow requests take its --http-connections; try again later";
            return Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, text).with("outcome", "not-committed"));
        }
        self.writes.fetch_add(1, Ordering::Relaxed);
        Ok(Write { crowd: self, is_slow, begun: Instant::now() })
    }
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        self.crowd.writes.fetch_sub(1, Ordering::Relaxed);
        self.is_slow.store(self.begun.until(Instant::now()) >= SLOW, Ordering::Relaxed);
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use lovebird_core::ports::runtime;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_is_refused_only_if_slow_writes_keep_callers_waiting() {
        for (last_ms, writes, callers_wait, is_admitted) in
            [(150, 6, true, false), (50, 6, true, true), (150, 5, true, true), (150, 7, false, true)]
        {
            let crowd = Crowd::on(8);
            let last = crowd.admit("/busy", false);
            runtime::sleep(Duration::from_millis(last_ms)).await;
            drop(last);
            let _writes: Vec<_> = (0..writes).map(|_| crowd.admit("/busy", false)).collect();
            assert!(crowd.admit("/calm", callers_wait).is_ok());
            assert_eq!(
                crowd.admit("/busy", callers_wait).is_ok(),
                is_admitted,
                "{writes} writes of {last_ms} ms"
            );
        }
    }
}
