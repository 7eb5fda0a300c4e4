//! Waits for a condition, up to a timeout.

use std::thread::sleep;
use std::time::{Duration, Instant};

/// Timeout for everything that must happen sooner or later. It is far longer than needed: only failing tests wait this long.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Time between two checks of a condition.
const INTERVAL: Duration = Duration::from_millis(5);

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
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(value) = condition() {
            return Some(value);
        }
        if Instant::now() >= deadline {
            return None;
        }
        sleep(INTERVAL);
    }
}
