//! The tasks that wait on one [watch channel](super::watch), in the order in which they began to wait.
//!
//! Most changes have no waiter, and most polls of a waiter are meant for another future of its task. tokio's `Notify` takes
//! a lock for both. Here, neither does.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::task::Waker;

use smallvec::SmallVec;

use super::lock;

#[derive(Default)]
pub(super) struct Waiters {
    queue: Mutex<Queue>,
    /// Both of these change only under the lock of `queue`.
    has_any: AtomicBool,
    woken_below: AtomicU64,
}

#[derive(Default)]
struct Queue {
    wakers: SmallVec<(u64, Waker), 2>,
    next_number: u64,
}

/// A task's place among the waiters. Dropping it gives the place up.
pub(super) struct Place<'a> {
    waiters: &'a Waiters,
    number: u64,
    waker: Waker,
}

impl Waiters {
    /// Check the awaited condition again after this call. A change just before it has woken nobody.
    pub(super) fn join(&self, waker: &Waker) -> Place<'_> {
        let mut queue = lock(&self.queue);
        let number = queue.next_number;
        queue.next_number += 1;
        queue.wakers.push((number, waker.clone()));
        self.has_any.store(true, SeqCst);
        Place { waiters: self, number, waker: waker.clone() }
    }

    /// Call this after the change.
    #[inline]
    pub(super) fn wake_all(&self) {
        if self.has_any.load(SeqCst) {
            self.take_all().into_iter().for_each(|(_, waker)| waker.wake());
        }
    }

    fn take_all(&self) -> SmallVec<(u64, Waker), 2> {
        let mut queue = lock(&self.queue);
        self.has_any.store(false, SeqCst);
        self.woken_below.store(queue.next_number, SeqCst);
        std::mem::take(&mut queue.wakers)
    }
}

impl Place<'_> {
    /// Whether the next change will wake this task.
    #[inline]
    pub(super) fn will_wake(&self, waker: &Waker) -> bool {
        self.is_queued() && self.waker.will_wake(waker)
    }

    #[inline]
    fn is_queued(&self) -> bool {
        self.number >= self.waiters.woken_below.load(SeqCst)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if self.is_queued() {
            let mut queue = lock(&self.waiters.queue);
            if let Some(at) = queue.wakers.iter().rposition(|(number, _)| *number == self.number) {
                // `self.waker` keeps the task alive, so none of its code runs under the lock.
                queue.wakers.remove(at);
                self.waiters.has_any.store(!queue.wakers.is_empty(), SeqCst);
            }
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::Arc;
    use std::task::Wake;

    use super::*;

    struct Task(char, Arc<Mutex<String>>);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            lock(&self.1).push(self.0);
        }
    }

    #[test]
    fn those_who_still_wait_are_woken_once_and_in_order() {
        let woken = Arc::<Mutex<String>>::default();
        let wakers = ['a', 'b', 'c', 'd'].map(|name| Waker::from(Arc::new(Task(name, woken.clone()))));
        let waiters = Waiters::default();
        let mut places = Vec::from_iter(wakers.iter().map(|waker| waiters.join(waker)));
        places.remove(1);
        assert!(!places[0].will_wake(&wakers[1]));
        waiters.wake_all();
        waiters.wake_all();
        assert_eq!(*lock(&woken), "acd");
        assert!(!places[0].will_wake(&wakers[0]), "a woken task must join again");

        let _later = waiters.join(&wakers[1]);
        drop(places);
        waiters.wake_all();
        assert_eq!(*lock(&woken), "acdb");
    }
}
