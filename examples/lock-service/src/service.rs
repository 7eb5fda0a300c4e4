//! The state machine. Each lock is a queue of requests, and the first request holds the lock.
//!
//! The holder has a lease, and each other request has a timer for the end of its wait. A request leaves its queue when that is due.

use std::time::{Duration, SystemTime};

use imbl::OrdMap;
use lovebird::{Context, Event, Events, StateMachine, Timers};
use serde::{Deserialize, Serialize};

/// The longest lease and the longest wait.
pub const DURATION_MAX: Duration = Duration::from_secs(24 * 3600);
/// The longest name of a lock or an owner.
pub const NAME_BYTES_MAX: usize = 256;
/// The longest queue of one lock, including the holder.
pub const QUEUE_MAX: usize = 100;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Joins the queue for at most `wait`. If the owner is already in the queue, nothing changes.
    Acquire { lock: String, owner: String, lease: Duration, wait: Duration },
    /// Starts the holder's lease again.
    Renew { lock: String, owner: String },
    /// Gives the lock back, or leaves the queue.
    Release { lock: String, owner: String },
}

/// The event that the queue of this lock has changed. It wakes the clients who wait for the lock.
#[derive(Serialize, Deserialize)]
pub struct Changed(pub String);

impl Event for Changed {
    fn keys(&self) -> Vec<String> {
        vec![self.0.clone()]
    }
}

pub type Reply = Result<Request, Refusal>;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("a name or a duration is too long")]
    TooLong,
    #[error("too many owners wait for this lock")]
    QueueFull,
    #[error("this owner does not hold the lock")]
    NotHeld,
}

/// An owner's place in the queue of a lock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    pub owner: String,
    /// The log index of the `Acquire`. It tells this request from later ones of the same owner.
    pub id: u64,
    pub lease: Duration,
    /// The fencing token, once the request holds the lock. Each holder has a higher token than all holders before it.
    pub token: Option<u64>,
}

/// The state.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Locks {
    /// No queue is empty.
    queues: OrdMap<String, Vec<Request>>,
    /// The lease or the timer of each request, by its lock and its id.
    pub(crate) timers: Timers<(String, u64)>,
}

/// The layout of a snapshot. A later version can add another layout.
#[derive(Serialize, Deserialize)]
pub enum Saved {
    V1(Locks),
}

impl Locks {
    fn queue(&self, lock: &str) -> &[Request] {
        self.queues.get(lock).map_or(&[], Vec::as_slice)
    }

    fn find(&self, lock: &str, owner: &str) -> Option<&Request> {
        self.queue(lock).iter().find(|request| request.owner == owner)
    }

    /// Gives the lock to the first request in its queue, and tells the waiting clients.
    fn grant(&mut self, context: &Context, lock: &str) {
        match self.queues[lock].first_mut() {
            None => _ = self.queues.remove(lock),
            Some(first) if first.token.is_none() => {
                first.token = self.timers.lease(context, (lock.to_owned(), first.id), first.lease);
            }
            Some(_) => {}
        }
        context.emit(&Changed(lock.to_owned()));
    }

    fn remove(&mut self, context: &Context, lock: &str, id: u64) {
        self.queues[lock].retain(|request| request.id != id);
        self.grant(context, lock);
    }
}

impl StateMachine for Locks {
    type Command = Command;
    type Reply = Reply;
    /// The name of a lock.
    type Query = String;
    /// The queue of this lock. The holder comes first.
    type Answer = Vec<Request>;
    type Snapshot = Saved;

    const EVENTS: Events = Events::of::<Changed>();

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        match command {
            Command::Acquire { lock, owner, lease, wait } => {
                if lock.len().max(owner.len()) > NAME_BYTES_MAX || lease.max(wait) > DURATION_MAX {
                    return Err(Refusal::TooLong);
                }
                if let Some(request) = self.find(&lock, &owner) {
                    return Ok(request.clone());
                }
                if self.queue(&lock).len() >= QUEUE_MAX {
                    return Err(Refusal::QueueFull);
                }
                let id = context.index();
                self.timers.set(context, (lock.clone(), id), wait);
                self.queues.entry(lock.clone()).or_default().push(Request { owner, id, lease, token: None });
                self.grant(context, &lock);
                self.queue(&lock).last().cloned().ok_or(Refusal::NotHeld)
            }
            Command::Renew { lock, owner } => {
                let request = self.find(&lock, &owner).ok_or(Refusal::NotHeld)?.clone();
                let key = (lock, request.id);
                let is_renewed = request.token.is_some_and(|token| self.timers.renew(context, &key, token));
                if is_renewed { Ok(request) } else { Err(Refusal::NotHeld) }
            }
            Command::Release { lock, owner } => {
                let request = self.find(&lock, &owner).ok_or(Refusal::NotHeld)?.clone();
                self.timers.cancel(&(lock.clone(), request.id));
                self.remove(context, &lock, request.id);
                Ok(request)
            }
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.timers.next_wake()
    }

    fn wake(&mut self, context: &Context) {
        while let Some((lock, id)) = self.timers.pop_due(context) {
            self.remove(context, &lock, id);
        }
    }

    fn query(&self, _: &Context, lock: String) -> Vec<Request> {
        self.queue(&lock).to_vec()
    }

    fn snapshot(&self, _version: u32) -> Saved {
        Saved::V1(self.clone())
    }

    fn restore(&mut self, _version: u32, Saved::V1(locks): Saved) {
        *self = locks;
    }
}

#[cfg(test)]
mod tests;
