//! Points in time, by a node's clock.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

use super::{job, node};

/// A point in time by the clock of one node. That clock never goes back. The value has no meaning on other nodes or outside the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant {
    nanos: u64,
}

impl Instant {
    /// Every node's clock begins at this time. It is ten years after zero, because consensus subtracts its timeouts from the current time.
    pub(super) const START: Instant = Instant { nanos: 10 * 365 * 24 * 3600 * 1_000_000_000 };

    /// The current time, by the clock of the node whose task calls this.
    pub fn now() -> Self {
        node::current().now() + job::lead()
    }

    /// The time from `self` until `later`. Zero if `later` is not after `self`.
    pub fn until(self, later: Instant) -> Duration {
        Duration::from_nanos(later.nanos.saturating_sub(self.nanos))
    }

    pub(super) fn from_nanos(nanos: u64) -> Self {
        Instant { nanos }
    }

    pub(super) fn nanos(self) -> u64 {
        self.nanos
    }
}

pub(super) fn nanos_of(duration: Duration) -> u64 {
    // A `u64` can count the nanoseconds of 584 years. No run lasts that long.
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, duration: Duration) -> Instant {
        // If this type cannot represent the deadline, use a time in thirty years. Later additions then do not overflow.
        const NANOS_MAX: u64 = 1_000_000_000 * 1_000_000_000;
        Instant { nanos: self.nanos.saturating_add(nanos_of(duration).min(NANOS_MAX)) }
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    fn sub(self, duration: Duration) -> Instant {
        let nanos = self.nanos.checked_sub(nanos_of(duration));
        Instant { nanos: nanos.unwrap_or_else(|| panic!("{self:?} minus {duration:?} is negative")) }
    }
}

impl Sub<Instant> for Instant {
    type Output = Duration;

    fn sub(self, earlier: Instant) -> Duration {
        earlier.until(self)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl openraft_rt::Instant for Instant {
    fn now() -> Self {
        Instant::now()
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.nanos.checked_add(duration.as_nanos().try_into().ok()?).map(Instant::from_nanos)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.nanos.checked_sub(duration.as_nanos().try_into().ok()?).map(Instant::from_nanos)
    }
}
