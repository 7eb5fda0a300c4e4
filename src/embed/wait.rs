//! A long poll: a request that waits for an answer, or for the moment to propose a command.

use std::time::Duration;

use axum::http::StatusCode;
use lovebird_core::ports::runtime::{self, Instant};
use tokio::sync::watch;

use super::{Failure, NodeHandle};
use crate::clients::{Turn, Waiter};
use crate::{Answered, Client, Service};

/// Most proxies end a silent request after a minute.
pub(crate) const WAIT_MS_DEFAULT: u64 = 30_000;

/// A wait with less time than this does not queue behind other waiters, because its turn might come too late.
const QUEUE_TIME_MIN: Duration = Duration::from_secs(1);

/// Pause between two looks at whether the node is drained.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A request that [waits](crate::guide::waiting), as an argument of an axum handler. This needs the feature `axum`.
///
/// The parameter `timeout_ms` says how long it waits: by default 30 s, and at most ten minutes. After that time, its methods return a
/// [`Failure`] that becomes an empty response with the status 204. A caller who hangs up ends the wait.
///
/// Under [`NodeHandle::serve`], a wait gets the status 503 as soon as its node stops or is drained. Under a server of your own, it gets
/// that status when the node has shut down.
#[derive(Clone, Debug)]
pub struct Wait {
    deadline: Instant,
    interruptions: Interruptions,
}

/// What ends all waits of a node. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interruptions(watch::Sender<Causes>);

#[derive(Clone, Copy, Debug, Default)]
struct Causes {
    is_stopping: bool,
    is_drained: bool,
    lacks_files: bool,
}

impl Causes {
    fn failure(self) -> Option<Failure> {
        let cause = match self {
            Causes { is_stopping: true, .. } => "is being shut down",
            Causes { is_drained: true, .. } => "is drained",
            Causes { lacks_files: true, .. } => "needs the open files of its waiters for its shards",
            _ => return None,
        };
        let text = format!("this node {cause}: wait on another node");
        Some(Failure::new(StatusCode::SERVICE_UNAVAILABLE, text).with("outcome", "not-committed"))
    }
}

impl Interruptions {
    pub(super) fn note_stop(&self) {
        self.set(|causes| &mut causes.is_stopping, true);
    }

    #[cfg(feature = "serve")]
    pub(crate) fn set_lacks_files(&self, lacks_files: bool) {
        self.set(|causes| &mut causes.lacks_files, lacks_files);
    }

    /// Wakes the waits only for a change.
    fn set(&self, cause: fn(&mut Causes) -> &mut bool, holds: bool) {
        self.0.send_if_modified(|causes| std::mem::replace(cause(causes), holds) != holds);
    }

    /// Resolves as soon as there is a cause, with the response for a waiter.
    pub(crate) async fn first(&self) -> Failure {
        let mut causes = self.0.subscribe();
        loop {
            if let Some(failure) = causes.borrow_and_update().failure() {
                return failure;
            }
            causes.changed().await.expect("this value has a sender");
        }
    }
}

impl<S> NodeHandle<S> {
    /// What ends the waits of this node's server. From now on, that includes a drain.
    pub(crate) fn interruptions(&self) -> Interruptions {
        let start = self.start.clone();
        runtime::spawn(async move {
            let Ok(node) = start.outcome.clone().await else { return };
            let (node, interruptions) = (node.access(), start.interruptions.clone());
            node.clone().attach(runtime::spawn(async move {
                loop {
                    interruptions.set(|causes| &mut causes.is_drained, node.is_leaving());
                    runtime::sleep(DRAIN_CHECK_INTERVAL).await;
                }
            }));
        });
        self.start.interruptions.clone()
    }
}

impl Wait {
    pub(crate) fn new(time: Duration, interruptions: Interruptions) -> Wait {
        Wait { deadline: Instant::now() + time, interruptions }
    }

    /// Like [`Client::wait`], within the request's time. However short that is, the query is asked once.
    ///
    /// # Errors
    /// With the status 204 if the time is over, and otherwise as for a query.
    pub async fn until<S: Service>(
        &self,
        client: &Client<S>,
        key: &str,
        query: S::Query,
        mut is_met: impl FnMut(&S::Answer) -> bool,
    ) -> Result<Answered<S::Answer>, Failure> {
        let mut waiter = self.begin(client, key, query).await?.0;
        // The first answer is there already, so the time need not allow for it.
        let mut answered = waiter.next().await?;
        while !is_met(&answered.answer) {
            drop(answered);
            answered = self.in_time(waiter.next()).await??;
        }
        Ok(answered)
    }

    /// Like [`Client::propose_when`], within the request's time. Neither that time nor a stop cuts a proposal short.
    ///
    /// # Errors
    /// With the status 204 if the time is over, and otherwise as for a query or a command.
    #[cfg(feature = "axum")]
    pub async fn propose_when<S: Service>(
        &self,
        client: &Client<S>,
        key: &str,
        query: S::Query,
        mut choose: impl FnMut(&S::Answer) -> Option<S::Proposal>,
        mut has_won: impl FnMut(&S::Reply) -> bool,
    ) -> Result<crate::Committed<S::Reply>, Failure> {
        let (mut waiter, first) = self.begin(client, key, query).await?;
        let mut urgent = self.urgent(first, &mut choose);
        loop {
            let (proposal, _turn) = self.turn(&mut waiter, urgent.take(), &mut choose).await?;
            let done = Box::pin(client.propose(proposal)).await?;
            if has_won(&done.reply) {
                return Ok(done);
            }
        }
    }

    /// Registers a waiter, and gets its first answer, which the waiter has not used yet.
    pub(crate) async fn begin<S: Service>(
        &self,
        client: &Client<S>,
        key: &str,
        query: S::Query,
    ) -> Result<(Waiter<S>, Answered<S::Answer>), Failure> {
        // The box keeps the memory of these steps out of the long wait.
        let begun = Box::pin(async {
            let mut waiter = client.waiter(key, query).await?;
            let first = waiter.peek().await?;
            Ok((waiter, first))
        });
        tokio::select! {
            biased;
            failure = self.interruptions.first() => Err(failure),
            begun = begun => begun,
        }
    }

    /// The command for the first answer, if the wait is too short for a turn.
    pub(crate) fn urgent<A, P>(&self, first: Answered<A>, choose: impl FnOnce(&A) -> Option<P>) -> Option<P> {
        (Instant::now().until(self.deadline) < QUEUE_TIME_MIN).then(|| choose(&first.answer)).flatten()
    }

    /// Waits until a command is worth proposing. Keep the turn until the command has its reply.
    pub(crate) async fn turn<S: Service>(
        &self,
        waiter: &mut Waiter<S>,
        urgent: Option<S::Proposal>,
        choose: impl FnMut(&S::Answer) -> Option<S::Proposal>,
    ) -> Result<(S::Proposal, Option<Turn>), Failure> {
        if let Some(proposal) = urgent {
            return Ok((proposal, None));
        }
        let (proposal, turn) = self.in_time(waiter.turn(choose)).await??;
        Ok((proposal, Some(turn)))
    }

    /// The end of the wait counts first. Otherwise a steady flow of events could keep it going.
    async fn in_time<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        let time_left = Instant::now().until(self.deadline);
        let over = || Failure::new(StatusCode::NO_CONTENT, "the wait is over, and its condition is not met");
        tokio::select! {
            biased;
            failure = self.interruptions.first() => Err(failure),
            () = std::future::ready(()), if time_left.is_zero() => Err(over()),
            done = runtime::timeout(time_left, work) => done.map_err(|_| over()),
        }
    }
}

#[cfg(feature = "axum")]
impl<T: Sync> axum::extract::FromRequestParts<T> for Wait {
    type Rejection = Failure;

    async fn from_request_parts(request: &mut axum::http::request::Parts, _: &T) -> Result<Wait, Failure> {
        #[derive(serde::Deserialize)]
        struct Length {
            timeout_ms: Option<u64>,
        }
        let Length { timeout_ms } = super::parameters::read(&request.uri, &["timeout_ms"])?;
        let time = super::parameters::timeout(timeout_ms.unwrap_or(WAIT_MS_DEFAULT))?;
        Ok(Wait::new(time, request.extensions.get().cloned().unwrap_or_default()))
    }
}
