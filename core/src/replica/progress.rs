//! Lets tasks wait until a replica has applied an entry.

use std::collections::BTreeMap;
use std::sync::Mutex;

use tokio::sync::{Notify, oneshot};

use crate::ports::runtime::lock;

/// A number that only grows, and the tasks that wait until this number reaches their target. Tasks with a lower target are woken first.
/// Tasks with the same target are woken in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    state: Mutex<State>,
    /// Notified when a task begins to wait.
    awaited: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The highest number that was reached, plus one. The value 0 means that no number was reached yet.
    reached: u64,
    /// Number of tasks that have begun to wait so far.
    arrivals: u64,
    /// The key is the target, and then the order of arrival.
    waiters: BTreeMap<(u64, u64), oneshot::Sender<()>>,
}

impl Progress {
    /// Sets the progress to `index`, unless the progress is already higher. Wakes the tasks whose target is reached.
    pub(crate) fn reach(&self, index: u64) {
        let woken = {
            let mut state = lock(&self.state);
            state.reached = state.reached.max(index + 1);
            let reached = state.reached;
            if state.waiters.is_empty() {
                return;
            }
            let later = state.waiters.split_off(&(reached, 0));
            std::mem::replace(&mut state.waiters, later)
        };
        for waiter in woken.into_values() {
            // An error means that the task no longer waits.
            let _ = waiter.send(());
        }
    }

    /// Waits until `index` is reached. To stop waiting, drop the future.
    pub(crate) async fn wait(&self, index: u64) {
        let (reached, _forget) = {
            let mut state = lock(&self.state);
            if state.reached > index {
                return;
            }
            let (waiter, reached) = oneshot::channel();
            state.arrivals += 1;
            let key = (index, state.arrivals);
            state.waiters.insert(key, waiter);
            (reached, ForgetOnDrop { progress: self, key })
        };
        self.awaited.notify_one();
        if reached.await.is_err() {
            // The replica has ended and will never reach `index`.
            std::future::pending::<()>().await;
        }
    }

    /// Returns as soon as a task waits. Also returns if a task has waited since the last call.
    pub(crate) async fn until_awaited(&self) {
        if lock(&self.state).waiters.is_empty() {
            self.awaited.notified().await;
        }
    }
}

/// Removes a waiter when its future ends or is dropped. If its target is never reached, the waiter would otherwise stay in memory.
struct ForgetOnDrop<'a> {
    progress: &'a Progress,
    key: (u64, u64),
}

impl Drop for ForgetOnDrop<'_> {
    fn drop(&mut self) {
        lock(&self.progress.state).waiters.remove(&self.key);
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;
    use crate::ports::runtime::Instant;

    #[test]
    fn a_waiter_is_woken_when_its_number_is_reached() {
        let progress = Progress::default();
        let mut zero = Box::pin(progress.wait(0));
        let mut five = Box::pin(progress.wait(5));
        assert!((&mut zero).now_or_never().is_none());
        progress.reach(0);
        assert!(zero.now_or_never().is_some());
        assert!((&mut five).now_or_never().is_none());
        progress.reach(9);
        assert!(five.now_or_never().is_some());
        assert!(progress.wait(9).now_or_never().is_some());
        assert!(progress.wait(10).now_or_never().is_none());
    }

    #[test]
    fn a_dropped_wait_is_removed() {
        let progress = Progress::default();
        let mut never = Box::pin(progress.wait(u64::MAX));
        let mut other = Box::pin(progress.wait(u64::MAX));
        assert!((&mut never).now_or_never().is_none() && (&mut other).now_or_never().is_none());
        drop(never);
        assert_eq!(progress.state.lock().unwrap().waiters.len(), 1);
        drop(other);
        assert!(progress.state.lock().unwrap().waiters.is_empty());
    }

    /// A client can make this many queries wait for one index, and then disconnect. With quadratic work, this test takes minutes.
    #[test]
    fn many_waits_for_one_number_are_dropped_quickly() {
        let progress = Progress::default();
        let mut waits: Vec<_> = (0..50_000).map(|_| Box::pin(progress.wait(5))).collect();
        assert!(waits.iter_mut().all(|wait| wait.now_or_never().is_none()));
        let begun = Instant::now();
        for wait in waits {
            drop(wait);
            assert!(begun.until(Instant::now()) < Duration::from_secs(20));
        }
    }
}
