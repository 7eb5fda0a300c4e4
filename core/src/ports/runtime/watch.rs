//! The watch channel for openraft, in both runtimes.
//!
//! tokio's channel spreads its waiters at random over eight lists, and locks them all for each change. But openraft changes dozens of
//! values in each round, which have one waiter or none. And a simulation must not depend on tokio's random numbers.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use openraft_rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft_rt::{OptionalSend, OptionalSync};
use tokio::sync::Notify;

/// Creates channels.
#[non_exhaustive]
pub struct Channels;

struct Shared<T> {
    value: RwLock<T>,
    /// Grows only under the write lock.
    changes: AtomicUsize,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    changed: Notify,
}

impl<T> Shared<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        // The node still shows its status after a panic in consensus.
        self.value.read().unwrap_or_else(PoisonError::into_inner)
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
        if self.0.receivers.load(SeqCst) == 0 {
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
        self.0.changed.notify_waiters();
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
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            // In this order, the receiver misses neither a wake, nor the last change of a sender that has gone.
            let woken = self.shared.changed.notified();
            let is_closed = self.shared.senders.load(SeqCst) == 0;
            let changes = self.shared.changes.load(SeqCst);
            if std::mem::replace(&mut self.seen, changes) != changes {
                return Ok(());
            }
            if is_closed {
                return Err(RecvError(()));
            }
            woken.await;
        }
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

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, SeqCst);
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.changed.notify_waiters();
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
