//! Controls how long each sync of a node's log takes.
//!
//! A disk in memory syncs immediately, so a node could never crash between a write and its sync. But some typical bugs show only if a node
//! crashes at this moment. For example, a node may wrongly acknowledge an entry before the sync, or a leader may wrongly send entries
//! before its own sync. So a task of the node writes and syncs the log in two steps, and sleeps between them. The node's own random numbers
//! decide how long it sleeps. The latency can change while the node runs.
//!
//! Some syncs take no time, because they happen inside calls that cannot wait for a task. These are the syncs of new and finished segments,
//! of snapshots, and of directories.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lovebird_core::ports::runtime;

use crate::lock;

/// The shortest sleep that is possible in simulated time.
const SLEEP_MIN: Duration = Duration::from_millis(1);

/// A sync takes at least `base` and less than `base + jitter`. All times in this range are equally likely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Latency {
    /// The shortest duration.
    pub base: Duration,
    /// The difference between the longest and the shortest duration.
    pub jitter: Duration,
}

impl Default for Latency {
    /// A good disk: 0.2 to 1.5 ms.
    fn default() -> Self {
        Latency { base: Duration::from_micros(200), jitter: Duration::from_micros(1300) }
    }
}

/// A finished sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncEvent {
    /// The file or directory that was synced.
    pub path: PathBuf,
    /// The duration of the sync, in simulated time.
    pub took: Duration,
    /// Its result.
    pub result: Result<(), io::ErrorKind>,
}

/// A function that is called for each sync, just before the sync returns. This function must not use the disk.
pub type Observer = Arc<dyn Fn(&SyncEvent) + Send + Sync>;

/// The sync latency of one node's disk. All runs of the node use the same object. Clones share their state.
#[derive(Clone, Default)]
pub struct SyncLatency(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    latency: Latency,
    /// Each of the next `stalled` syncs takes the time `stall` instead of the usual latency.
    stalled: u64,
    stall: Duration,
    /// Some syncs are too short for a simulated sleep. This field is the sum of their durations. When the sum is long enough, a sync sleeps
    /// for this time.
    sleep_debt: Duration,
    /// The time for which the current sync sleeps.
    current_sleep: Duration,
    syncs: u64,
    observer: Option<Observer>,
}

impl fmt::Debug for SyncLatency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state();
        f.debug_struct("SyncLatency")
            .field("latency", &state.latency)
            .field("syncs", &state.syncs)
            .finish_non_exhaustive()
    }
}

impl SyncLatency {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// Sets the latency of all syncs from now on.
    pub fn set(&self, latency: Latency) {
        self.state().latency = latency;
    }

    /// Each of the next `syncs` syncs takes the time `each`, like an SSD during garbage collection. Replaces an earlier stall.
    pub fn stall(&self, syncs: u64, each: Duration) {
        let mut state = self.state();
        (state.stalled, state.stall) = (syncs, each);
    }

    /// Number of syncs in all runs of the node.
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// Calls `observer` for each sync from now on. Replaces an earlier observer.
    pub fn observe(&self, observer: Observer) {
        self.state().observer = Some(observer);
    }

    /// Sleeps for the duration of one sync. Must run in a task of the node.
    pub(super) async fn sleep(self) {
        let random = runtime::random_u64();
        let wait = self.state().begin(random);
        if wait.is_zero() {
            runtime::yield_now().await;
        } else {
            runtime::sleep(wait).await;
        }
    }

    /// Counts a finished sync and reports it.
    pub(crate) fn on_sync(&self, path: &Path, result: &io::Result<()>) {
        let mut state = self.state();
        state.syncs += 1;
        let took = std::mem::take(&mut state.current_sleep);
        let Some(observer) = state.observer.clone() else { return };
        drop(state);
        let result = result.as_ref().copied().map_err(io::Error::kind);
        observer(&SyncEvent { path: path.to_owned(), took, result });
    }
}

impl State {
    /// Returns how long the next sync must sleep. If this time is too short for a simulated sleep, returns zero.
    fn begin(&mut self, random: u64) -> Duration {
        let takes = self.next(random);
        self.sleep_debt += takes;
        self.current_sleep =
            if self.sleep_debt < SLEEP_MIN { Duration::ZERO } else { std::mem::take(&mut self.sleep_debt) };
        self.current_sleep
    }

    /// Returns the duration of the next sync. `random` is a random number.
    fn next(&mut self, random: u64) -> Duration {
        if self.stalled > 0 {
            self.stalled -= 1;
            return self.stall;
        }
        let jitter = u64::try_from(self.latency.jitter.as_nanos()).unwrap_or(u64::MAX);
        self.latency.base + Duration::from_nanos(random % jitter.max(1))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn latency_lies_between_its_bounds_and_stalls_end() {
        let mut state = State { latency: Latency { base: 2 * MS, jitter: 3 * MS }, ..State::default() };
        let random = [0, 1, 2_999_999, 3_000_000, u64::MAX].map(|random| state.next(random));
        assert!(random.iter().all(|time| (2 * MS..5 * MS).contains(time)), "{random:?}");
        (state.stalled, state.stall) = (2, 800 * MS);
        assert_eq!([0; 3].map(|random| state.next(random)), [800 * MS, 800 * MS, 2 * MS]);
        state.latency = Latency { base: MS, jitter: Duration::ZERO };
        assert_eq!(state.next(7), MS);
    }

    #[test]
    fn syncs_that_are_too_short_for_a_sleep_add_up() {
        let latency = Latency { base: MS * 2 / 5, jitter: Duration::ZERO };
        let mut state = State { latency, ..State::default() };
        let waits = [0; 6].map(|random| state.begin(random));
        let (none, some) = (Duration::ZERO, MS * 6 / 5);
        assert_eq!(waits, [none, none, some, none, none, some]);
    }

    #[test]
    fn observer_is_called_for_each_sync_once() {
        let (sync_latency, events) = (SyncLatency::default(), Arc::new(Mutex::new(Vec::new())));
        sync_latency.on_sync(Path::new("/before"), &Ok(()));
        let list = events.clone();
        sync_latency.observe(Arc::new(move |event: &SyncEvent| list.lock().unwrap().push(event.clone())));
        sync_latency.state().current_sleep = 3 * MS;
        sync_latency.on_sync(Path::new("/a"), &Ok(()));
        sync_latency.on_sync(Path::new("/b"), &Err(io::ErrorKind::StorageFull.into()));
        let event = |path: &str, took, result| SyncEvent { path: path.into(), took, result };
        let expected =
            [event("/a", 3 * MS, Ok(())), event("/b", Duration::ZERO, Err(io::ErrorKind::StorageFull))];
        assert_eq!(*events.lock().unwrap(), expected);
        assert_eq!(sync_latency.syncs(), 3);
    }
}
