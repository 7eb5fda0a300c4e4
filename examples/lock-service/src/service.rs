//! The state machine. Each lock is a queue of requests, and the first request holds the lock.
//!
//! Each request has one deadline: the end of its lease, or the end of its wait. A timer removes the request at that time.

use std::time::{Duration, SystemTime};

use imbl::OrdMap;
use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

/// The longest lease and the longest wait. Without a limit, `time + duration` could panic, and a panic in `apply` stops every node.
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

impl Command {
    /// The name of the lock that this command may change.
    pub fn lock(&self) -> &str {
        let (Self::Acquire { lock, .. } | Self::Renew { lock, .. } | Self::Release { lock, .. }) = self;
        lock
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
    /// The fencing token: the log index of the `Acquire`. So each holder of a lock has a higher token than all holders before it.
    pub token: u64,
    pub is_holder: bool,
    pub lease: Duration,
    /// Log time at which the lease or the wait ends.
    pub until: SystemTime,
}

/// The state.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Locks {
    /// No queue is empty.
    queues: OrdMap<String, Vec<Request>>,
    /// The name of the lock for each request, sorted by deadline and token.
    deadlines: OrdMap<(SystemTime, u64), String>,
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

    fn enqueue(&mut self, now: SystemTime, lock: &str, request: Request) -> Request {
        self.deadlines.insert((request.until, request.token), lock.to_owned());
        let queue = self.queues.entry(lock.to_owned()).or_default();
        queue.push(request.clone());
        if queue.len() == 1 { self.start_lease(now, lock) } else { request }
    }

    /// Gives a full lease to the first request in the queue.
    fn start_lease(&mut self, now: SystemTime, lock: &str) -> Request {
        let holder = &mut self.queues[lock][0];
        self.deadlines.remove(&(holder.until, holder.token));
        holder.is_holder = true;
        holder.until = now + holder.lease;
        self.deadlines.insert((holder.until, holder.token), lock.to_owned());
        holder.clone()
    }

    /// Removes a request. If it held the lock, the next request gets the lock.
    fn remove(&mut self, now: SystemTime, lock: &str, until: SystemTime, token: u64) {
        self.deadlines.remove(&(until, token));
        let queue = &mut self.queues[lock];
        queue.retain(|request| request.token != token);
        if queue.is_empty() {
            self.queues.remove(lock);
        } else if !queue[0].is_holder {
            self.start_lease(now, lock);
        }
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

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        let now = context.time();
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
                let (token, until) = (context.index(), now + wait);
                Ok(self.enqueue(now, &lock, Request { owner, token, is_holder: false, lease, until }))
            }
            Command::Renew { lock, owner } => match self.find(&lock, &owner) {
                Some(request) if request.is_holder => Ok(self.start_lease(now, &lock)),
                _ => Err(Refusal::NotHeld),
            },
            Command::Release { lock, owner } => {
                let request = self.find(&lock, &owner).ok_or(Refusal::NotHeld)?.clone();
                self.remove(now, &lock, request.until, request.token);
                Ok(request)
            }
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.deadlines.get_min().map(|((until, _), _)| *until)
    }

    fn wake(&mut self, context: &Context) {
        while let Some(((until, token), lock)) = self.deadlines.get_min().cloned()
            && until <= context.time()
        {
            self.remove(context.time(), &lock, until, token);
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
