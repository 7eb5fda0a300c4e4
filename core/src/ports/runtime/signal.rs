//! Wakes many tasks after a change, in the order in which they began to wait.
//!
//! tokio's watch channel wakes its waiters in a random order, which no seed controls.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// Counts changes. To miss none, call [`Signal::count`] before you look at the state.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    count: AtomicU64,
    raised: Notify,
}

impl Signal {
    /// Announces a change.
    pub(crate) fn raise(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
        self.raised.notify_waiters();
    }

    /// Number of changes so far.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    /// Waits until there have been more than `count` changes.
    pub(crate) async fn after(&self, count: u64) {
        let raised = self.raised.notified();
        if self.count() == count {
            raised.await;
        }
    }

    /// Waits until `check` returns a value. Calls it at once, and after each change.
    pub(crate) async fn until<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        loop {
            let count = self.count();
            match check() {
                Some(value) => return value,
                None => self.after(count).await,
            }
        }
    }
}
