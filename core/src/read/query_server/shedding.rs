//! Ends the queries that have waited too long behind other queries. Otherwise all of them would share the replica until none is in time.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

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

/// The moment from which some queries have waited only for their turn.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    at: Instant,
    jobs: u64,
}

impl Shedding {
    pub(super) fn arrive(&self) -> Arrival {
        Arrival { at: Instant::now(), jobs: self.jobs.load(Ordering::Relaxed) }
    }

    /// Whether a job may begin for these queries, now that it is their turn.
    pub(super) fn admits(&self, arrival: Arrival, deadline: Instant) -> bool {
        let now = Instant::now();
        let waited = arrival.at.until(now);
        if waited > WAIT_MIN {
            let mut overload = lock(&self.overload);
            let has_queued =
                overload.lasts(now) || self.jobs.load(Ordering::Relaxed) - arrival.jobs >= JOBS_MIN;
            if has_queued && overload.refuses(waited, arrival.at.until(deadline), now) {
                crate::sometimes!("a replica refuses queries that have waited too long");
                return false;
            }
        }
        self.jobs.fetch_add(1, Ordering::Relaxed);
        true
    }
}
