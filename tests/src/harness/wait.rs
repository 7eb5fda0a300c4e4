//! Waits for a condition, up to a timeout.

use std::thread::sleep;
use std::time::{Duration, Instant};

/// Timeout for everything that must happen sooner or later. It is far longer than needed: only failing tests wait this long.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Bounds of the pause between two checks of a condition. The pause grows, because most checks cost the nodes processor time.
const INTERVAL_MIN: Duration = Duration::from_millis(5);
const INTERVAL_MAX: Duration = Duration::from_millis(80);

/// Waits until `condition` returns a value, and returns this value.
///
/// # Panics
/// Panics if `condition` returns no value within [`WAIT_TIMEOUT`]. The panic message contains `what`.
#[track_caller]
pub fn until<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    match within(WAIT_TIMEOUT, condition) {
        Some(value) => value,
        None => panic!("timed out after {WAIT_TIMEOUT:?}, waiting until {what}"),
    }
}

/// Waits until `condition` returns a value, but at most for `timeout`.
pub fn within<T>(timeout: Duration, mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let started_at = Instant::now();
    loop {
        if let Some(value) = condition() {
            return Some(value);
        }
        if started_at.elapsed() >= timeout {
            return None;
        }
        sleep((started_at.elapsed() / 4).clamp(INTERVAL_MIN, INTERVAL_MAX));
    }
}
