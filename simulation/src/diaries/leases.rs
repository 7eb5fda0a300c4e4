//! The leases of a diary, and its own account of what their holders were promised.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use lovebird::{Context, Timers};
use serde::{Deserialize, Serialize};

/// A promise about leases that the library has broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LeaseFlaw {
    EndsEarly,
    NoGraceAfterElection,
    /// So a dead holder would keep its lease for as long as elections come.
    SecondGrace,
}

/// What has happened to a lease since its last renewal.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Promise {
    duration: Duration,
    until: SystemTime,
    term: u64,
    graces: u32,
}

impl Promise {
    fn new(context: &Context, duration: Duration) -> Promise {
        Promise { duration, until: context.time() + duration, term: context.term(), graces: 0 }
    }
}

/// Most holders are dead: a command renews only the lease with the lowest key.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Leases {
    timers: Timers<u64>,
    promises: BTreeMap<u64, Promise>,
}

impl Leases {
    pub(super) fn next_wake(&self) -> Option<SystemTime> {
        self.timers.next_wake()
    }

    pub(super) fn begin(&mut self, context: &Context, key: u64, duration: Duration) {
        if self.timers.lease(context, key, duration).is_some() {
            self.promises.insert(key, Promise::new(context, duration));
        }
    }

    /// Also retries a lease that is set aside.
    pub(super) fn renew_first(&mut self, context: &Context) {
        if let Some((key, promise)) = self.promises.iter_mut().next()
            && self.timers.token(key).is_some_and(|token| self.timers.renew(context, key, token))
        {
            *promise = Promise::new(context, promise.duration);
        }
        let failed = self.timers.failed().next().copied();
        if failed.is_some_and(|key| self.timers.retry(&key)) {
            lovebird_core::sometimes!("a service retries a timer that was set aside");
        }
    }

    /// Returns the key of the lease that this wake has ended or wronged.
    pub(super) fn wake(&mut self, context: &Context) -> Option<(u64, Option<LeaseFlaw>)> {
        if let Some(key) = self.timers.pop_due(context) {
            let promise = self.promises.remove(&key)?;
            let flaws = [
                (context.time() < promise.until, LeaseFlaw::EndsEarly),
                (promise.graces == 0 && promise.term != context.term(), LeaseFlaw::NoGraceAfterElection),
            ];
            return Some((key, flaws.into_iter().find_map(|(applies, flaw)| applies.then_some(flaw))));
        }
        for ((key, timer), promise) in self.timers.iter().zip(self.promises.values_mut()) {
            if timer.has_failed() {
                // It was due already, and a retry lets it end at once.
                promise.graces = 1;
            } else if timer.deadline() != promise.until {
                lovebird_core::sometimes!("a lease gets its grace");
                (promise.until, promise.graces) = (timer.deadline(), promise.graces + 1);
                if promise.graces > 1 {
                    return Some((*key, Some(LeaseFlaw::SecondGrace)));
                }
            }
        }
        None
    }
}
