//! Ends the queries that have waited too long behind other queries. Otherwise all of them would share the replica until none is in time.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::ports::overload::{Overload, WAIT_MIN};
use crate::ports::runtime::{Instant, lock};

pub(super) const OVERLOADED: &str =
    "this replica gets more queries than it can answer in time; try again later";

/// If fewer jobs have begun during a wait, its cause is a slow command or a slow query, and not their number.
const JOBS_MIN: u64 = 32;

/// The queries of one replica.
#[derive(Debug, Default)]
pub(super) struct Shedding {
    jobs: AtomicU64,
    overload: Mutex<Overload>,
}

/// How long some queries have waited for their turns so far, and behind how many jobs of others.
#[derive(Default)]
pub(super) struct Waited {
    time: Duration,
    jobs: u64,
}

impl Shedding {
    /// Counts the wait for `turn`.
    pub(super) async fn wait<T>(&self, turn: impl Future<Output = T>, waited: &mut Waited) -> T {
        let jobs_before = self.jobs.load(Ordering::Relaxed);
        let begun = Instant::now();
        let turn = turn.await;
        waited.time += begun.until(Instant::now());
        waited.jobs += self.jobs.load(Ordering::Relaxed) - jobs_before;
        turn
    }

    /// Waits for the next job of some queries that must be answered within `timeout`. Returns `None` if they are refused instead.
    pub(super) async fn admit<T>(
        &self,
        job: impl Future<Output = T>,
        waited: &mut Waited,
        timeout: Duration,
    ) -> Option<T> {
        let job = self.wait(job, waited).await;
        if waited.time > WAIT_MIN {
            let now = Instant::now();
            let mut overload = lock(&self.overload);
            if (overload.lasts(now) || waited.jobs >= JOBS_MIN) && overload.refuses(waited.time, timeout, now)
            {
                crate::sometimes!("a replica refuses queries that have waited too long");
                return None;
            }
        }
        self.jobs.fetch_add(1, Ordering::Relaxed);
        Some(job)
    }
}
