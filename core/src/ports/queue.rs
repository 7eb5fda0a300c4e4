//! Queues for items that wait to be sent: a client's commands, a client's queries, or a node's proposals. Each queue keeps its items in the
//! order of arrival.
//!
//! The sending task uses no timer to collect items. It lets other tasks run while they add items, and then takes all queued items that fit
//! into one batch. A queue is limited in bytes and in number of items. When a queue is full, it refuses new items at once. So under
//! overload, callers get a quick error instead of a long wait. If an item is removed without being sent, its caller gets an error with the
//! reason. For a command, this error is "not committed". But if an earlier attempt may have put the command into the log, the error is
//! "unknown".

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::{Mutex, MutexGuard};

use tokio::sync::Notify;

use crate::ports::runtime::lock;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::Outcome;
use crate::ports::transport::outcome::not_committed;

/// Maximum size of all items in a queue, in bytes.
const BYTES_MAX: usize = 64 << 20;

/// Maximum number of items in a queue.
const ITEMS_MAX: usize = 1 << 17;

/// The sending task lets other tasks run at most this number of times before it takes a batch.
const GATHER_TURNS_MAX: usize = 8;

/// An item of a [`Queue`].
pub(crate) trait Queued: Sized {
    /// The state of the items' callers, if the queue keeps it under its own lock.
    type Callers: Default + Debug;

    /// The error text for an item that is refused because the queue is full.
    const FULL: &str;

    /// Length of the item in bytes.
    fn bytes(&self) -> usize;

    /// The item's share of the queue's size limit, in bytes.
    fn weight(&self) -> usize {
        self.bytes()
    }

    /// What the item counts towards the greatest number in a batch.
    fn number(&self) -> usize {
        1
    }

    /// Time at which the item expires if it is still in the queue.
    fn deadline(&self) -> Instant;

    /// Whether the item may be in the same batch as the item `first`.
    fn can_batch_with(&self, first: &Self) -> bool;

    /// Called when the item is taken out of the queue. Returns `false` if the item's caller has stopped waiting. The item then expires.
    fn take_out(&self, _: &mut Self::Callers) -> bool {
        true
    }

    /// Called when the item returns to the queue after it was taken out.
    fn put_back(&self, _: &mut Self::Callers) {}

    /// Called when the queue refuses the item because it is full or closed. Tells the item's caller the reason. The queue is not locked.
    fn refuse(self, queue: &Queue<Self>, reason: &str);

    /// Called instead of [`Queued::refuse`] if the nodes deny access.
    fn deny(self, queue: &Queue<Self>, reason: &str) {
        self.refuse(queue, reason);
    }

    /// Called when the item's deadline passes while the item is in the queue. Tells the item's caller. The queue is not locked.
    fn expire(self, queue: &Queue<Self>);
}

/// The outcome of a command whose deadline passed before a leader accepted it.
pub(crate) fn too_late() -> Outcome {
    crate::sometimes!("a command waits for a leader until its deadline");
    not_committed("no leader took the command before its deadline")
}

/// A queue with a maximum size; see the module documentation.
#[derive(Debug)]
pub(crate) struct Queue<T: Queued> {
    state: Mutex<State<T>>,
    changed: Notify,
}

#[derive(Debug)]
struct State<T: Queued> {
    items: VecDeque<T>,
    callers: T::Callers,
    weight: usize,
    closed: Option<String>,
}

/// A locked queue that has room for one more item.
pub(crate) struct Room<'a, T: Queued> {
    state: MutexGuard<'a, State<T>>,
    changed: &'a Notify,
}

impl<T: Queued> Room<'_, T> {
    pub(crate) fn callers(&mut self) -> &mut T::Callers {
        &mut self.state.callers
    }

    /// Adds the item, and releases the lock.
    pub(crate) fn push(self, item: T) {
        let Room { mut state, changed } = self;
        // The sending task sleeps only on an empty queue. So one wake-up is enough for all items of a batch.
        let is_first = state.items.is_empty();
        state.weight += item.weight();
        state.items.push_back(item);
        drop(state);
        if is_first {
            changed.notify_one();
        }
    }
}

impl<T: Queued> Default for Queue<T> {
    fn default() -> Self {
        let state = State { items: VecDeque::new(), callers: T::Callers::default(), weight: 0, closed: None };
        Queue { state: Mutex::new(state), changed: Notify::new() }
    }
}

impl<T: Queued> Queue<T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        lock(&self.state)
    }

    /// Adds an item. Refuses the item at once if the queue is full or closed. Returns whether the item was added.
    pub(crate) fn push(&self, item: T) -> bool {
        let room = self.reserve(item.weight());
        match room {
            Ok(room) => room.push(item),
            Err(reason) => {
                item.refuse(self, &reason);
                return false;
            }
        }
        true
    }

    /// Locks the queue for an item with this weight. If the queue is full or closed, returns the reason.
    pub(crate) fn reserve(&self, weight: usize) -> Result<Room<'_, T>, String> {
        let state = self.state();
        if let Some(reason) = &state.closed {
            return Err(reason.clone());
        }
        if state.items.len() >= ITEMS_MAX || state.weight + weight > BYTES_MAX.max(weight) {
            crate::sometimes!("a full queue refuses an item");
            return Err(T::FULL.to_owned());
        }
        Ok(Room { state, changed: &self.changed })
    }

    /// Puts items back at the front, in their order. Refuses them if the queue is closed.
    pub(crate) fn put_back(&self, items: Vec<T>) {
        let mut state = self.state();
        if let Some(reason) = state.closed.clone() {
            drop(state);
            items.into_iter().for_each(|item| item.refuse(self, &reason));
            return;
        }
        for item in items.into_iter().rev() {
            item.put_back(&mut state.callers);
            state.weight += item.weight();
            state.items.push_front(item);
        }
        drop(state);
        self.changed.notify_one();
    }

    /// Waits until the queue has an item. Only one task at a time may wait.
    pub(crate) async fn wait(&self) {
        while self.state().items.is_empty() {
            self.changed.notified().await;
        }
    }

    /// Waits until the queue has an item or is closed. Only one task at a time may wait.
    pub(crate) async fn wait_or_closed(&self) {
        loop {
            {
                let state = self.state();
                if !state.items.is_empty() || state.closed.is_some() {
                    return;
                }
            }
            self.changed.notified().await;
        }
    }

    /// Lets other ready tasks run, for as long as they add items. One reply wakes many callers, and the runtime runs only about 60 of them
    /// in a turn. After a single turn, their next commands would be split into many small messages.
    pub(crate) async fn gather(&self) {
        for _ in 0..GATHER_TURNS_MAX {
            let before = self.state().items.len();
            runtime::yield_now().await;
            if self.state().items.len() <= before {
                return;
            }
        }
    }

    /// Calls the function `look` with the next item, and returns the result. The item stays in the queue.
    pub(crate) fn peek<R>(&self, look: impl FnOnce(&T) -> R) -> Option<R> {
        self.state().items.front().map(look)
    }

    /// Takes the next items that fit into one batch: at most `bytes_max` bytes, and at most `number_max` by [`Queued::number`]. If the
    /// next item alone exceeds that, it forms a batch of its own. Items whose deadline has passed are not in the batch. They expire.
    pub(crate) fn take(&self, bytes_max: usize, number_max: usize) -> Vec<T> {
        let mut number = 0;
        let now = Instant::now();
        let (mut taken, mut expired): (Vec<T>, Vec<T>) = (Vec::new(), Vec::new());
        let mut bytes = 0;
        {
            let mut state = self.state();
            let fitting = state.items.front().map_or(0, |first| bytes_max / first.bytes().max(1));
            taken.reserve(state.items.len().min(number_max).min(fitting));
            while let Some(next) = state.items.front() {
                let fits = taken.first().is_none_or(|first| {
                    bytes + next.bytes() <= bytes_max
                        && number + next.number() <= number_max
                        && next.can_batch_with(first)
                });
                if !fits {
                    break;
                }
                let Some(item) = state.items.pop_front() else { break };
                state.weight -= item.weight();
                if item.deadline() > now && item.take_out(&mut state.callers) {
                    bytes += item.bytes();
                    number += item.number();
                    taken.push(item);
                } else {
                    expired.push(item);
                }
            }
        }
        expired.into_iter().for_each(|item| item.expire(self));
        taken
    }

    /// Removes all items whose deadline has passed, and tells their callers. Returns `true` if it has removed an item.
    pub(crate) fn expire(&self) -> bool {
        let now = Instant::now();
        let expired = self.remove_if(|item, _| item.deadline() <= now);
        let has_expired = !expired.is_empty();
        expired.into_iter().for_each(|item| item.expire(self));
        has_expired
    }

    /// Asks `leaves` once for each item, in their order, and returns those that leave. Their callers must still get an answer.
    pub(crate) fn remove_if(&self, mut leaves: impl FnMut(&T, &T::Callers) -> bool) -> Vec<T> {
        let State { items, callers, weight, .. } = &mut *self.state();
        let Some(first) = items.iter().position(|item| leaves(item, callers)) else { return Vec::new() };
        let mut rest = items.split_off(first);
        let mut removed = Vec::from_iter(rest.pop_front());
        for item in rest {
            if leaves(&item, callers) { removed.push(item) } else { items.push_back(item) }
        }
        *weight -= removed.iter().map(T::weight).sum::<usize>();
        removed
    }

    /// The sum of the items' weights.
    pub(crate) fn weight(&self) -> usize {
        self.state().weight
    }

    /// Calls the function `change` for each item in the queue. This function must not change the weight of an item.
    pub(crate) fn update_all(&self, change: impl FnMut(&mut T)) {
        self.state().items.iter_mut().for_each(change);
    }

    /// Refuses all items in the queue, and all items that arrive later. If this is called twice, the queue keeps the first reason.
    pub(crate) fn close(&self, reason: &str) {
        self.state().closed.get_or_insert_with(|| reason.to_owned());
        self.drain().into_iter().for_each(|item| item.refuse(self, reason));
        self.changed.notify_one();
    }

    /// Refuses all items that are in the queue now, because the nodes deny access.
    pub(crate) fn deny_all(&self, reason: &str) {
        self.drain().into_iter().for_each(|item| item.deny(self, reason));
    }

    fn drain(&self) -> VecDeque<T> {
        let mut state = self.state();
        state.weight = 0;
        std::mem::take(&mut state.items)
    }

    /// Calls `change` under the queue's lock. It must not run the user's code.
    pub(crate) fn with_callers<R>(&self, change: impl FnOnce(&mut T::Callers) -> R) -> R {
        change(&mut self.state().callers)
    }

    /// Sums a value over all items.
    pub(crate) fn sum(&self, value: impl Fn(&T) -> u64) -> u64 {
        self.state().items.iter().map(value).sum()
    }

    /// Whether the queue is closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.state().closed.is_some()
    }
}
