//! A clock for timeouts. In a slow world it runs slower, so all timeouts grow together, even those that have begun.
//!
//! It never runs faster than the node's own clock. So a promise to wait, such as a follower's lease, is never cut short.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant};

use super::{Elapsed, Raft, lock, sleep};

/// A reading of the node's own clock, or of a [`Patience`].
pub(crate) type Reading = <Raft as AsyncRuntime>::Instant;

/// A stretched wait looks at the clock at least this often, because the factor may have fallen.
const SLICE: Duration = Duration::from_millis(250);

/// The value of [`Patience::lost_ns`] while the clock is slow.
const LOSING: u64 = u64::MAX;

/// See the module.
#[derive(Debug)]
pub(crate) struct Patience {
    factor: AtomicU32,
    /// How far this clock is behind. With it, a fast world needs no lock.
    lost_ns: AtomicU64,
    /// The readings of the node's clock and of this one at the last change of the factor.
    changed: Mutex<(Reading, Reading)>,
}

impl Default for Patience {
    fn default() -> Self {
        let now = Reading::now();
        Patience { factor: AtomicU32::new(1), lost_ns: AtomicU64::new(0), changed: Mutex::new((now, now)) }
    }
}

impl Patience {
    /// Timeouts take this many times as long as usual.
    pub(crate) fn factor(&self) -> u32 {
        self.factor.load(Ordering::Relaxed)
    }

    pub(crate) fn set_factor(&self, factor: u32) {
        assert!(factor >= 1, "this clock must not run fast");
        let mut changed = lock(&self.changed);
        if factor != self.factor() {
            self.lost_ns.store(LOSING, Ordering::SeqCst);
            *changed = self.read(*changed);
            self.factor.store(factor, Ordering::Relaxed);
            if factor == 1 {
                let lost = changed.0.saturating_duration_since(changed.1);
                self.lost_ns.store(lost.as_nanos() as u64, Ordering::SeqCst);
            }
        }
    }

    fn read(&self, (then, shown): (Reading, Reading)) -> (Reading, Reading) {
        let now = Reading::now();
        (now, shown + now.saturating_duration_since(then) / self.factor())
    }

    pub(crate) fn now(&self) -> Reading {
        let (lost_ns, now) = (self.lost_ns.load(Ordering::SeqCst), Reading::now());
        if lost_ns != LOSING && lost_ns == self.lost_ns.load(Ordering::SeqCst) {
            return now - Duration::from_nanos(lost_ns);
        }
        let changed = lock(&self.changed);
        self.read(*changed).1
    }

    /// The length of a timeout, if the factor stays as it is.
    pub(crate) fn stretch(&self, usual: Duration) -> Duration {
        usual.saturating_mul(self.factor())
    }

    /// Waits until `usual` has passed on this clock.
    pub(crate) async fn sleep(&self, usual: Duration) {
        let (begun, mut left) = (self.now(), usual);
        while !left.is_zero() {
            sleep(self.stretch(left).min(left.max(SLICE))).await;
            left = usual.saturating_sub(self.now().saturating_duration_since(begun));
        }
    }

    pub(crate) async fn sleep_until(&self, end: Reading) {
        self.sleep(end.saturating_duration_since(self.now())).await;
    }

    /// Like [`timeout`](super::timeout), on this clock.
    pub(crate) async fn timeout<F: Future>(&self, usual: Duration, future: F) -> Result<F::Output, Elapsed> {
        tokio::select! {
            biased;
            output = future => Ok(output),
            () = self.sleep(usual) => Err(Elapsed),
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_follows_each_change_of_the_factor() {
        let (patience, begun, second) = (Patience::default(), Reading::now(), Duration::from_secs(1));
        let changes = async {
            for (after, factor) in [(second, 8), (8 * second, 1)] {
                sleep(after).await;
                patience.set_factor(factor);
            }
        };
        tokio::join!(patience.sleep(4 * second), changes);
        assert_eq!([Reading::now(), patience.now()].map(|now| (now - begun).as_secs()), [11, 4]);
    }
}
