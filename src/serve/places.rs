//! Limits the number of HTTP connections. A new caller gets the place that has been unused for the longest time.
//! If all are in use, it gets the place of the next connection that finishes a request.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird_core::ports::access::Rejection;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::crowd::Crowd;
use super::lock;
use super::refusals::Refusals;
use super::usage::Usage;

/// A waiting caller looks for an unused connection at this interval.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Places {
    free: Arc<Semaphore>,
    taken: Mutex<Vec<Arc<Usage>>>,
    waiting: AtomicUsize,
    /// The requests with a body. Each kind leaves room for the other.
    pub(super) commands: Crowd,
    pub(super) queries: Crowd,
    /// Gets the connections that lose their place.
    refusals: Refusals,
}

/// The place of one connection. Dropping it frees the place.
pub(super) struct Place {
    pub(super) usage: Arc<Usage>,
    pub(super) places: Arc<Places>,
    _permit: OwnedSemaphorePermit,
}

/// Counts as a waiting caller until it is dropped.
struct Waiting<'a>(&'a Places);

impl Places {
    pub(super) fn new(count: usize, refusals: Refusals) -> Arc<Places> {
        let free = Arc::new(Semaphore::new(count));
        Arc::new(Places {
            free,
            taken: Mutex::default(),
            waiting: AtomicUsize::new(0),
            commands: Crowd::on(count),
            queries: Crowd::on(count),
            refusals,
        })
    }

    pub(super) fn are_awaited(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    pub(super) fn try_take(self: &Arc<Self>) -> Option<Place> {
        Some(self.occupy(self.free.clone().try_acquire_owned().ok()?, Usage::new()))
    }

    /// Callers get their places in the order of their arrival.
    pub(super) async fn take(self: &Arc<Self>) -> Place {
        let permit = self.permit().await;
        self.occupy(permit, Usage::new())
    }

    /// Like [`Places::take`], for a connection that is open already.
    pub(super) async fn take_for(self: &Arc<Self>, usage: Arc<Usage>) -> Place {
        self.occupy(self.permit().await, usage)
    }

    async fn permit(&self) -> OwnedSemaphorePermit {
        if let Ok(permit) = self.free.clone().try_acquire_owned() {
            return permit;
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(self);
        let mut turn = pin!(self.free.clone().acquire_owned());
        loop {
            if self.close_one_unused() {
                let text = "all --http-connections are taken, so an unused connection is closed";
                self.refusals.count(Rejection::Connections, text);
            }
            if let Ok(permit) = timeout(SEARCH_INTERVAL, &mut turn).await {
                return permit.expect("the semaphore is never closed");
            }
        }
    }

    fn occupy(self: &Arc<Self>, permit: OwnedSemaphorePermit, usage: Arc<Usage>) -> Place {
        lock(&self.taken).push(usage.clone());
        Place { usage, places: self.clone(), _permit: permit }
    }

    fn close_one_unused(&self) -> bool {
        let taken = lock(&self.taken);
        let spare = taken.iter().filter_map(|usage| Some((usage.spare_since()?, usage)));
        let Some((_, longest)) = spare.min_by_key(|(since, _)| *since) else { return false };
        longest.ask_to_close();
        true
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        lock(&self.places.taken).retain(|usage| !Arc::ptr_eq(usage, &self.usage));
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}
