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
    waiters: BTreeMap<u64, Vec<oneshot::Sender<()>>>,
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
            let later = state.waiters.split_off(&reached);
            std::mem::replace(&mut state.waiters, later)
        };
        for waiter in woken.into_values().flatten() {
            // An error means that the task no longer waits.
            let _ = waiter.send(());
        }
    }

    /// Waits until `index` is reached. To stop waiting, drop the future.
    pub(crate) async fn wait(&self, index: u64) {
        // The receiver is declared after this guard, so the receiver is dropped first. When the guard then calls `forget`, the channel is
        // already closed.
        let _forget = ForgetOnDrop { progress: self, index };
        let reached = {
            let mut state = lock(&self.state);
            if state.reached > index {
                return;
            }
            let (waiter, reached) = oneshot::channel();
            state.waiters.entry(index).or_default().push(waiter);
            reached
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

    /// Removes the waiters for `index` whose tasks have stopped waiting. If `index` is never reached, these waiters would otherwise stay
    /// in memory.
    fn forget(&self, index: u64) {
        let mut state = lock(&self.state);
        if let Some(waiters) = state.waiters.get_mut(&index) {
            waiters.retain(|waiter| !waiter.is_closed());
            if waiters.is_empty() {
                state.waiters.remove(&index);
            }
        }
    }
}

/// Removes a waiter when its future ends or is dropped.
struct ForgetOnDrop<'a> {
    progress: &'a Progress,
    index: u64,
}

impl Drop for ForgetOnDrop<'_> {
    fn drop(&mut self) {
        self.progress.forget(self.index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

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
        assert_eq!(progress.state.lock().unwrap().waiters[&u64::MAX].len(), 1);
        drop(other);
        assert!(progress.state.lock().unwrap().waiters.is_empty());
    }
}
