//! The client. While it waits for a lock, it asks the cluster only after an event of this lock.

use std::time::Duration;

use lovebird::{Client, ProposeError, QueryError, Read};

use crate::service::{Command, Locks, Refusal, Request};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("timed out: another owner holds the lock")]
    TimedOut,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Query(#[from] QueryError),
}

/// A handle to the lock service. Cheap to clone. Each task that takes locks needs an owner name of its own.
#[derive(Clone, Debug)]
pub struct LockClient(Client<Locks>);

impl LockClient {
    /// Wraps a client from `lovebird::connect` or from a node.
    pub fn new(client: Client<Locks>) -> Self {
        LockClient(client)
    }

    /// Waits up to `wait` for the lock, and returns the fencing token. The lock is lost after `lease`, unless the owner renews it.
    ///
    /// After an error or a dropped future, the owner may still be in the queue. Call `acquire` again to keep its place, or `release` to
    /// leave.
    pub async fn acquire(
        &self,
        lock: &str,
        owner: &str,
        lease: Duration,
        wait: Duration,
    ) -> Result<u64, Error> {
        let command = Command::Acquire { lock: lock.into(), owner: owner.into(), lease, wait };
        let Request { id, token, .. } = self.0.propose(command).await?.reply?;
        if let Some(token) = token {
            return Ok(token);
        }
        let is_waiting = |request: &Request| request.id == id && request.token.is_none();
        let queue = self.0.wait(lock, lock.into(), |queue| !queue.iter().any(is_waiting)).await?.answer;
        queue.iter().find(|request| request.id == id).and_then(|request| request.token).ok_or(Error::TimedOut)
    }

    /// Starts the lease again. Fails with [`Refusal::NotHeld`] if the lock is already lost.
    pub async fn renew(&self, lock: &str, owner: &str) -> Result<(), Error> {
        self.0.propose(Command::Renew { lock: lock.into(), owner: owner.into() }).await?.reply?;
        Ok(())
    }

    /// Gives the lock back, or leaves the queue.
    pub async fn release(&self, lock: &str, owner: &str) -> Result<(), Error> {
        self.0.propose(Command::Release { lock: lock.into(), owner: owner.into() }).await?.reply?;
        Ok(())
    }

    /// Returns the queue of a lock. The holder comes first.
    pub async fn queue(&self, lock: &str) -> Result<Vec<Request>, Error> {
        Ok(self.0.query(lock.into(), Read::Linearizable).await?.answer)
    }
}
