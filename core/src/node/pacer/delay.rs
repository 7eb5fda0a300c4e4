//! Estimates how long something takes, from samples. Reads no clock.

use std::time::Duration;

use crate::ports::runtime::Instant;

/// Highest factor for timeouts. With the default settings, it suffices for syncs of 8 s, or round trips of 2.7 s.
const FACTOR_MAX: u32 = 64;

/// A peak lasts for its own length, plus this many usual delays. Then it fades for as long again.
const HOLD: u32 = 8;

/// The longest recent sample. One stall is no slow world, so a sample counts at most twice as much as what was seen before it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delay {
    /// The longest delay with which the usual timeouts work.
    usual: Duration,
    /// The end and the length of the last sample, and of the peak.
    last: (Instant, Duration),
    peak: (Instant, Duration),
}

impl Delay {
    pub(super) fn new(usual: Duration, now: Instant) -> Self {
        Delay { usual, last: (now, Duration::ZERO), peak: (now, Duration::ZERO) }
    }

    /// Adds a sample that was measured from `begun` until `now`.
    pub(super) fn add(&mut self, begun: Instant, now: Instant, length: Duration) {
        // Samples that overlap may have waited for the same stall.
        if begun < self.last.0 {
            return;
        }
        let present = self.at(now);
        let counted = length.min(2 * self.last.1.max(present).max(self.usual)).min(self.usual * FACTOR_MAX);
        self.last = (now, length);
        if counted >= present {
            self.peak = (now, counted);
        }
    }

    pub(super) fn at(&self, now: Instant) -> Duration {
        let (end, length) = self.peak;
        let holds = end.until(now).div_duration_f64(length + self.usual * HOLD);
        length.mul_f64((2.0 - holds).clamp(0.0, 1.0))
    }
}

/// The factor with which timeouts suffice for `delay`.
pub(super) fn factor(delay: Duration, usual: Duration) -> u32 {
    (delay.div_duration_f64(usual).ceil() as u32).clamp(1, FACTOR_MAX)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    /// The factor after each sample, which is given by its beginning and its end in milliseconds.
    fn factors<const N: usize>(samples: [(u64, u64); N]) -> [u32; N] {
        let (usual, start) = (Duration::from_millis(125), Instant::now());
        let mut delay = Delay::new(usual, start);
        samples.map(|(begun, end)| {
            let [begun, end] = [begun, end].map(|ms| start + Duration::from_millis(ms));
            delay.add(begun, end, begun.until(end));
            factor(delay.at(end), usual)
        })
    }

    #[test]
    fn one_stall_only_doubles_the_timeouts() {
        assert_eq!(
            factors([(0, 1), (500, 9000), (1000, 9000), (9500, 9501), (11_000, 11_001)]),
            [1, 2, 2, 2, 1]
        );
    }

    #[test]
    fn the_second_slow_sample_counts_in_full_and_then_fades() {
        assert_eq!(
            factors([(0, 2000), (60_000, 62_000), (64_000, 64_001), (66_499, 66_500), (68_000, 68_001)]),
            [2, 16, 16, 8, 1]
        );
    }
}
