//! Measures suspends. `CLOCK_BOOTTIME` counts them, and `CLOCK_MONOTONIC` does not.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A smaller difference is only the time between two readings.
const SUSPEND_NS_MIN: u64 = 1_000_000;

pub(crate) fn time_suspended() -> Duration {
    static AT_START: OnceLock<i128> = OnceLock::new();
    static KNOWN_NS: AtomicU64 = AtomicU64::new(0);
    let at_start = AT_START.get_or_init(|| lead_ns().max(lead_ns()));
    raise(&KNOWN_NS, lead_ns() - at_start)
}

/// How far the first clock is ahead of the second. A delay between the readings makes the result too low, but never too high.
fn lead_ns() -> i128 {
    let [boot, monotonic] = [ClockId::Boottime, ClockId::Monotonic].map(clock_gettime);
    i128::from(boot.tv_sec - monotonic.tv_sec) * 1_000_000_000 + i128::from(boot.tv_nsec - monotonic.tv_nsec)
}

fn raise(known_ns: &AtomicU64, measured_ns: i128) -> Duration {
    let measured_ns = u64::try_from(measured_ns).unwrap_or(0);
    if measured_ns >= known_ns.load(Ordering::SeqCst) + SUSPEND_NS_MIN {
        known_ns.fetch_max(measured_ns, Ordering::SeqCst);
    }
    Duration::from_nanos(known_ns.load(Ordering::SeqCst))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_suspend_changes_the_time() {
        let known = AtomicU64::new(0);
        let times = [-70, 40, 5_000_000_000, 4_000_000_000, 5_000_000_040].map(|ns| raise(&known, ns));
        assert_eq!(times, [0, 0, 5, 5, 5].map(Duration::from_secs));
    }
}
