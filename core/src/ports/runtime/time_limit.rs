//! A time limit for a loop whose steps may be much faster than a read of the clock.

use std::time::Duration;

use super::{Instant, chosen};

/// Steps are fast if all steps since the last read of the clock took less than this time together.
const FAST: Duration = Duration::from_micros(50);

/// Maximum number of fast steps between two reads of the clock.
const STRIDE_MAX: u32 = 64;

/// Ends a loop after a time. Slow steps read the clock every time; fast steps read it seldom.
///
/// A slow step may follow fast ones. So each step reads the system's coarse clock, which is much cheaper. It ticks every 1 to 10 ms, and
/// each tick forces a read of the exact clock. So a loop overruns its limit by at most one tick and one step.
#[derive(Debug)]
pub(crate) struct TimeLimit {
    until: Instant,
    /// The exact clock and the coarse clock at the last read.
    read_at: Instant,
    tick: Option<u64>,
    /// Number of steps from the last read to the next one.
    stride: u32,
    /// Number of steps since the last read.
    steps: u32,
}

impl TimeLimit {
    /// Creates a limit that ends after `time` from now.
    pub(crate) fn new(time: Duration) -> Self {
        let now = Instant::now();
        TimeLimit { until: now + time, read_at: now, tick: None, stride: 1, steps: 0 }
    }

    /// Called after each step. Once the result is `true`, it stays `true`.
    #[inline]
    pub(crate) fn is_over(&mut self) -> bool {
        self.is_over_at(chosen::coarse_tick(), Instant::now)
    }

    #[inline]
    fn is_over_at(&mut self, tick: Option<u64>, read_clock: impl FnOnce() -> Instant) -> bool {
        self.steps += 1;
        if self.steps >= self.stride || tick.is_none() || tick != self.tick {
            let now = read_clock();
            self.stride = if self.read_at.until(now) < FAST { (2 * self.stride).min(STRIDE_MAX) } else { 1 };
            (self.read_at, self.tick, self.steps) = (now, tick, 0);
        }
        self.read_at >= self.until
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    /// Runs steps of the given lengths under a limit of 2 ms. Returns the length of the loop in µs, and the number of reads of the clock.
    fn run(steps_us: impl Iterator<Item = u64>, tick_us: Option<u64>) -> (u64, u32) {
        let mut limit = TimeLimit::new(Duration::from_millis(2));
        let (begun, mut now_us, mut reads) = (limit.read_at, 0, 0);
        for step_us in steps_us {
            now_us += step_us;
            let read_clock = || {
                reads += 1;
                begun + Duration::from_micros(now_us)
            };
            if limit.is_over_at(tick_us.map(|tick_us| now_us / tick_us), read_clock) {
                return (now_us, reads);
            }
        }
        panic!("the limit has not ended the loop after {now_us} µs");
    }

    fn slow_after_fast(fast: usize, slow_us: u64) -> impl Iterator<Item = u64> {
        std::iter::repeat_n(0, fast).chain(std::iter::repeat_n(slow_us, 10_000))
    }

    #[test]
    fn fast_steps_seldom_read_the_clock() {
        let (took_us, reads) = run(slow_after_fast(10_000, 1), Some(4_000));
        assert!((2_000..2_064).contains(&took_us) && reads < 600, "{took_us} µs, {reads} reads");
    }

    #[test]
    fn slow_steps_end_the_loop_exactly() {
        assert_eq!(run(slow_after_fast(0, 100), Some(4_000)), (2_000, 20));
    }

    #[test]
    fn slow_steps_after_fast_ones_end_the_loop_within_a_tick() {
        for fast in 0..200 {
            assert_eq!(run(slow_after_fast(fast, 1_000_000), Some(4_000)).0, 1_000_000);
            assert!(run(slow_after_fast(fast, 500), Some(4_000)).0 <= 4_000);
            assert_eq!(run(slow_after_fast(fast, 500), None).0, 2_000, "without a coarse clock");
        }
    }

    #[test]
    fn the_coarse_clock_ticks() {
        let before = chosen::coarse_tick();
        assert_eq!(before.is_some(), cfg!(target_os = "linux"));
        let give_up = Instant::now() + Duration::from_secs(60);
        while before.is_some() && chosen::coarse_tick() == before {
            assert!(Instant::now() < give_up, "the coarse clock stands still");
            chosen::rest(Duration::from_millis(1));
        }
    }
}
