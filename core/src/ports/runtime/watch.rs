//! The watch channel for openraft and for our own code, in both runtimes. It wakes its waiters in a fixed order.
//!
//! tokio's channel spreads its waiters at random over eight lists, and locks them all for each change. But openraft changes dozens of
//! values in each round, which have one waiter or none. And a simulation must not depend on tokio's random numbers:
//! their seed includes a counter of the process, so they differ between two runs of one simulated seed.

use std::fmt;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::task::Poll;

use openraft_rt::watch::{RecvError, SendError, Watch};
pub use openraft_rt::watch::{WatchReceiver, WatchSender};
use openraft_rt::{OptionalSend, OptionalSync};

use super::waiters::{Place, Waiters};

/// Creates channels.
#[derive(Debug)]
#[non_exhaustive]
pub struct Channels;

struct Shared<T> {
    value: RwLock<T>,
    /// Grows only under the write lock.
    changes: AtomicUsize,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    changed: Waiters,
}

impl<T> Shared<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        // The node still shows its status after a panic in consensus.
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// What a receiver has missed, if anything.
    #[inline]
    fn news(&self, seen: &mut usize) -> Poll<Result<(), RecvError>> {
        // In this order, the receiver gets the last change of a sender that has gone.
        let is_closed = self.senders.load(SeqCst) == 0;
        let changes = self.changes.load(SeqCst);
        if std::mem::replace(seen, changes) != changes {
            return Poll::Ready(Ok(()));
        }
        if is_closed { Poll::Ready(Err(RecvError(()))) } else { Poll::Pending }
    }

    fn receiver(self: &Arc<Self>, seen: usize) -> Receiver<T> {
        self.receivers.fetch_add(1, SeqCst);
        Receiver { shared: self.clone(), seen }
    }
}

/// Changes the value.
pub struct Sender<T>(Arc<Shared<T>>);

/// Reads the value, and waits for changes.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: usize,
}

/// Creates a channel. The receiver has seen the first value.
pub fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
    Channels::channel(value)
}

impl<T: Send + Sync> Sender<T> {
    /// Creates a channel that has no receiver yet.
    pub fn new(value: T) -> Self {
        channel(value).0
    }

    /// Returns the present value. Changes wait until the guard is dropped.
    pub fn borrow(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    /// Whether all receivers are gone.
    pub fn is_closed(&self) -> bool {
        self.0.receivers.load(SeqCst) == 0
    }

    /// Changes the value, even if there is no receiver.
    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    /// Replaces the value, even if there is no receiver.
    pub fn send_replace(&self, mut value: T) {
        self.send_modify(|present| std::mem::swap(present, &mut value));
    }
}

impl<T: Send + Sync> Receiver<T> {
    /// Returns the present value. Changes wait until the guard is dropped.
    pub fn borrow(&self) -> RwLockReadGuard<'_, T> {
        self.shared.read()
    }

    /// Makes the present value count as a change that this receiver has not seen.
    pub fn mark_changed(&mut self) {
        self.seen = self.seen.wrapping_sub(1);
    }

    /// Waits until the value meets a condition.
    ///
    /// # Errors
    /// If all senders are gone, and their last value does not meet it.
    pub async fn wait_for(&mut self, mut is_met: impl FnMut(&T) -> bool) -> Result<(), RecvError> {
        while !is_met(&self.borrow_and_update()) {
            self.changed().await?;
        }
        Ok(())
    }
}

impl Watch for Channels {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Receiver<T>) {
        let (changes, receivers, changed) = Default::default();
        let shared =
            Arc::new(Shared { value: RwLock::new(value), changes, senders: 1.into(), receivers, changed });
        (Sender(shared.clone()), shared.receiver(0))
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<Channels, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.is_closed() {
            return Err(SendError(value));
        }
        // The old value is dropped outside the lock.
        self.send_if_modified(|present| {
            std::mem::swap(present, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        if !modify(&mut value) {
            return false;
        }
        self.0.changes.fetch_add(1, SeqCst);
        drop(value);
        self.0.changed.wake_all();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.0.receiver(self.0.changes.load(SeqCst))
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<Channels, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        let shared = &*self.shared;
        let seen = &mut self.seen;
        let mut place: Option<Place<'_>> = None;
        poll_fn(move |context| {
            let news = shared.news(seen);
            if news.is_ready() || place.as_ref().is_some_and(|place| place.will_wake(context.waker())) {
                return news;
            }
            place = Some(shared.changed.join(context.waker()));
            shared.news(seen)
        })
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.read();
        self.seen = self.shared.changes.load(SeqCst);
        value
    }
}

impl<T: Default + Send + Sync> Default for Sender<T> {
    fn default() -> Self {
        Sender::new(T::default())
    }
}

impl<T: fmt::Debug> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sender").field(&self.0.value).finish()
    }
}

impl<T: fmt::Debug> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Receiver").field(&self.shared.value).finish()
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, SeqCst);
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.changed.wake_all();
        }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.shared.receiver(self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, SeqCst);
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_receiver_sees_the_last_change_of_another_thread_before_the_end() {
        for _ in 0..300 {
            let (sender, mut receiver) = Channels::channel(0);
            let (thread, mut last) = (crate::ports::runtime::Worker::start("sender"), 0);
            thread.submit(move || (1..=20).for_each(|value| assert!(sender.send(value).is_ok())));
            while receiver.changed().await.is_ok() {
                assert!(std::mem::replace(&mut last, *receiver.borrow_and_update()) < last);
            }
            assert_eq!(last, 20);
        }
    }
}
