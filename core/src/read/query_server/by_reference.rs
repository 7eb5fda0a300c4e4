//! Runs a function of the node's own program on the state. It waits, takes its turn and fails as a query does.

use std::any::Any;

use super::{Awaited, QueryServer};
use crate::error::{Cause, QueryError};
use crate::history::{History, ReplayError, jobs};
use crate::ports::budget::Account;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::Read;
use crate::replica::{JobSize, Readable};
use crate::service::allowance::Allowance;
use crate::service::context::Context;
use crate::service::on_disk::live::Unanswered;

/// Gets the user's state machine, or the view of the store.
pub(crate) type Look = Box<dyn FnOnce(&dyn Any, &Context) + Send>;

impl QueryServer {
    /// Waits until the state is fresh enough for `read`, but no longer than until the deadline.
    pub(crate) async fn until_fresh(&self, read: Read, deadline: Instant) -> Result<(), QueryError> {
        let late = |awaited: Awaited, index| self.timed_out(&awaited.describe_timeout(index));
        let left = || Instant::now().until(deadline);
        match read {
            Read::Linearizable | Read::Lease => {
                let reads = if read == Read::Lease { &self.lease_reads } else { &self.reads };
                let found = runtime::timeout(left(), reads.read_index(deadline)).await;
                let raft_index = found
                    .map_err(|_| late(Awaited::ReadIndex, 0))?
                    .map_err(|reason| self.timed_out(&reason))?;
                runtime::timeout(left(), self.catch_up(raft_index))
                    .await
                    .map_err(|_| late(Awaited::Replica, 0))?;
            }
            Read::AtLeast(index) => {
                let reached = runtime::timeout(left(), self.replica.wait_reached(index)).await;
                reached.map_err(|_| late(Awaited::LogIndex, index))?;
            }
            Read::AsOf(index) => {
                let applied = runtime::timeout(left(), self.replica.wait_index(index)).await;
                applied.map_err(|_| late(Awaited::LogIndex, index))?;
            }
            Read::Stale => {}
        }
        self.replica
            .reason_not_to_read()
            .map_or(Ok(()), |reason| Err(self.unavailable(reason, Cause::Refused)))
    }

    /// Calls `look` with the present state, and returns the context that it got.
    pub(crate) async fn look(&self, read: Read, look: Look) -> Result<Context, QueryError> {
        let at_least = match read {
            Read::Stale => 0,
            Read::AtLeast(index) => index,
            _ => self.replica.reached(),
        };
        let permit = self.jobs.clone().acquire_owned().await;
        let job = move |state: Readable<'_>, context: &Context| {
            let _permit = permit;
            run(state, context, look)
        };
        let looked = self.replica.read(JobSize::Small, at_least, job).await;
        looked.map_err(|stopped| self.unavailable(stopped.summary(), Cause::Temporary))?
    }

    /// The same for the state at an applied log index, which a replay computes.
    pub(crate) async fn look_back(
        &self,
        history: &History,
        account: &Account,
        index: u64,
        look: Look,
    ) -> Result<Context, QueryError> {
        let job = jobs::look(index, move |machine, context| run(Readable::InMemory(machine), context, look));
        let replayed = async { history.replay(account, index).await?.run(job, |_| {}).await };
        match replayed.await {
            Ok((looked, _)) => looked,
            Err(ReplayError::NotKept) => Err(QueryError::NotKept {
                index,
                first: history.first().max(index + 1),
                elsewhere: Vec::new(),
            }),
            Err(error @ ReplayError::Failed { .. }) => {
                Err(self.unavailable(&error.to_string(), Cause::Refused))
            }
            Err(error) => Err(self.unavailable(&error.to_string(), Cause::Temporary)),
        }
    }

    /// The error of a read that has waited in vain. It names the replica's troubles, which are the likely cause.
    pub(crate) fn timed_out(&self, reason: &str) -> QueryError {
        self.unavailable(&(self.troubles)().explain(reason), Cause::Temporary)
    }

    pub(crate) fn unavailable(&self, reason: &str, cause: Cause) -> QueryError {
        QueryError::Unavailable { reason: reason.to_owned(), cause, applied: Some(self.replica.reached()) }
    }
}

fn run(state: Readable<'_>, context: &Context, look: Look) -> Result<Context, QueryError> {
    let index = context.index();
    let (reason, cause) = match state.look(context, |state| look(state, context)) {
        Ok(()) => return Ok(context.clone()),
        Err(Unanswered::Failed(panic)) => {
            crate::throttled!(error, index, %panic, "a read of the state has panicked; the caller gets an error, and the node continues");
            return Err(QueryError::Panicked { index });
        }
        Err(Unanswered::Aborted(error)) => {
            let cause = if Allowance::is_exceeded(&error) { Cause::Refused } else { Cause::Temporary };
            (format!("the store has ended the read: {error}"), cause)
        }
        Err(Unanswered::Interrupted) => ("the read was interrupted".to_owned(), Cause::Temporary),
        Err(Unanswered::Damage) => {
            ("this replica's store is damaged, and waits for its repair".to_owned(), Cause::Temporary)
        }
    };
    Err(QueryError::Unavailable { reason, cause, applied: Some(index) })
}
