//! Times the single writes and syncs of stores, so that a node can tell a disk that hangs from one that is slow.
//!
//! The length of a whole commit or sync would not tell. It may consist of many calls, or wait for a long command.
//!
//! A store opens its own files, and does not know its node. So the two meet in the thread:
//!
//! 1. The node calls `DiskCalls::watch_thread` before it lets a store work.
//! 2. The real disk, and the hooks in SQLite, make each write and each sync through [`timed`].
//!
//! The import of an image is not watched, because it may end with one long sync of the whole store.

use std::cell::RefCell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::runtime::{Instant, lock};

thread_local! {
    static WATCHER: RefCell<Option<Arc<DiskCalls>>> = const { RefCell::new(None) };
}

/// The start times of the calls that have not returned yet.
#[derive(Debug, Default)]
pub(crate) struct DiskCalls(Mutex<Vec<Instant>>);

/// While this value lives, the calls of its thread are timed. It holds the watcher that it has replaced, and must not be kept
/// across an `await`.
pub(crate) struct Watch(Option<Arc<DiskCalls>>);

/// A call that is in progress until this value is dropped.
struct Call(Arc<DiskCalls>, Instant);

impl DiskCalls {
    pub(crate) fn watch_thread(self: &Arc<Self>) -> Watch {
        Watch(WATCHER.replace(Some(self.clone())))
    }

    /// The age of the oldest call that has not returned yet.
    pub(crate) fn longest_wait(&self, now: Instant) -> Duration {
        lock(&self.0).iter().min().map_or(Duration::ZERO, |began| began.until(now))
    }

    fn begin(self: Arc<Self>) -> Call {
        let now = Instant::now();
        lock(&self.0).push(now);
        Call(self, now)
    }
}

/// Makes one call that writes or syncs a file. If a node watches this thread, it sees how long the call has waited.
pub fn timed<T>(call: impl FnOnce() -> T) -> T {
    // A file may be written while its thread ends, and has lost its thread-local values already.
    let watcher = WATCHER.try_with(|watcher| watcher.borrow().clone()).ok().flatten();
    let _call = watcher.map(DiskCalls::begin);
    call()
}

impl Drop for Watch {
    fn drop(&mut self) {
        WATCHER.set(self.0.take());
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut calls = lock(&self.0.0);
        if let Some(place) = calls.iter().position(|began| *began == self.1) {
            calls.swap_remove(place);
        }
    }
}
