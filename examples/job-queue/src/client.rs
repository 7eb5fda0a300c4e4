//! The client. An idle worker follows the log, and asks the cluster only after a record that may have made a job ready.

use std::time::Duration;

use lovebird::{Client, Event, ProposeError, QueryError, Read, SubscribeError};

use crate::service::{Command, Job, Query, Queue, Refusal};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Query(#[from] QueryError),
    #[error(transparent)]
    Subscribe(#[from] SubscribeError),
}

/// A handle to the queue. Cheap to clone. Each worker needs a name of its own.
#[derive(Clone, Debug)]
pub struct QueueClient(Client<Queue>);

impl QueueClient {
    /// Wraps a client from `lovebird::connect` or from a node.
    pub fn new(client: Client<Queue>) -> Self {
        QueueClient(client)
    }

    /// Adds a job. Workers get higher priorities first.
    pub async fn add(&self, name: &str, task: &str, priority: u8, attempts_max: u32) -> Result<Job, Error> {
        self.propose(Command::Add { name: name.into(), task: task.into(), priority, attempts_max }).await
    }

    /// Waits until a job is ready, and takes it. The worker must call `finish` or `fail` within `timeout`.
    ///
    /// After an error or a dropped future, the worker may have taken a job without knowing it. This attempt then ends with the timeout.
    pub async fn take(&self, worker: &str, timeout: Duration) -> Result<Job, Error> {
        loop {
            let committed = self.0.propose(Command::Take { worker: worker.into(), timeout }).await?;
            match committed.reply {
                Err(Refusal::NothingReady) => self.wait_until_ready(committed.index).await?,
                reply => return Ok(reply?),
            }
        }
    }

    /// Waits until a job is ready. None was ready at the log index `seen`.
    async fn wait_until_ready(&self, mut seen: u64) -> Result<(), Error> {
        let mut log = self.0.subscribe(seen + 1).or_state();
        loop {
            let may_help = match log.next().await? {
                Event::Record(record) => {
                    matches!(record.command, Command::Add { .. } | Command::Revive { .. })
                }
                Event::Wake { .. } | Event::State { .. } => true,
            };
            let index = log.next_index() - 1;
            if may_help && index > seen {
                let next = self.0.query(Query::Next, Read::AtLeast(index)).await?;
                if !next.answer.is_empty() {
                    return Ok(());
                }
                seen = next.index;
            }
        }
    }

    /// Removes a job that is done. Fails with [`Refusal::NotRunning`] if the worker's timeout is over.
    pub async fn finish(&self, name: &str, worker: &str) -> Result<Job, Error> {
        self.propose(Command::Finish { name: name.into(), worker: worker.into() }).await
    }

    /// Gives a job back. It is ready again after its back-off, unless this was its last attempt.
    pub async fn fail(&self, name: &str, worker: &str) -> Result<Job, Error> {
        self.propose(Command::Fail { name: name.into(), worker: worker.into() }).await
    }

    /// Returns one page of dead jobs. To get the next page, pass the last name of this page.
    pub async fn dead(&self, after: Option<&str>) -> Result<Vec<Job>, Error> {
        Ok(self.0.query(Query::Dead { after: after.map(Into::into) }, Read::Linearizable).await?.answer)
    }

    /// Gives a dead job all its attempts again.
    pub async fn revive(&self, name: &str) -> Result<Job, Error> {
        self.propose(Command::Revive { name: name.into() }).await
    }

    /// Removes a dead job.
    pub async fn discard(&self, name: &str) -> Result<Job, Error> {
        self.propose(Command::Discard { name: name.into() }).await
    }

    async fn propose(&self, command: Command) -> Result<Job, Error> {
        Ok(self.0.propose(command).await?.reply?)
    }
}
