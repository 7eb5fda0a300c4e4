//! Keeps a trouble that repeats from flooding the log.

use std::sync::Mutex;
use std::time::Duration;

use crate::ports::runtime::{Instant, lock};

/// Shortest time between two log lines about the same trouble.
pub(crate) const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The time at which a line was last logged.
#[derive(Debug, Default)]
pub struct Throttle(Mutex<Option<Instant>>);

impl Throttle {
    /// Creates a throttle that lets the next line pass.
    pub const fn new() -> Self {
        Throttle(Mutex::new(None))
    }

    /// Returns `true` at most once a minute. The simulator logs every line, because its nodes share a process but not a clock.
    pub fn allows(&self) -> bool {
        if cfg!(madsim) {
            return true;
        }
        let (mut last, now) = (lock(&self.0), Instant::now());
        let is_due = last.is_none_or(|last| last.until(now) >= LOG_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

/// Logs a line at the given level once a minute in this process, and otherwise at the level `debug`.
#[doc(hidden)]
#[macro_export]
macro_rules! throttled {
    ($level:ident, $($line:tt)+) => {{
        static THROTTLE: $crate::ports::throttle::Throttle = $crate::ports::throttle::Throttle::new();
        if THROTTLE.allows() { tracing::$level!($($line)+) } else { tracing::debug!($($line)+) }
    }};
}
