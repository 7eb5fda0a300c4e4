//! A client for groups that may not exist yet.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};

use super::{GroupClient, Keyed};
use crate::client::{Answered, ClientOptions, Committed, Key, OnceKey};
use crate::error::{Cause, GroupsError, ProposeError, QueryError};
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::transport::Read;
use crate::service::Service;

type Connecting<S> = BoxFuture<'static, Result<GroupClient<S>, GroupsError>>;

/// A [`GroupClient`] that connects when it is first used. So a program can create it before its cluster runs. Cheap to clone.
///
/// Until the groups exist, each call fails after its timeout, with a retryable error. Commands that wait for the connection may take effect
/// in any order.
pub struct LazyGroups<S> {
    name: Arc<str>,
    connect: Arc<dyn Fn(Arc<str>) -> Connecting<S> + Send + Sync>,
    /// The latest attempt. It outlives its callers, so that short timeouts do not keep it from ending.
    attempt: Arc<Mutex<Option<Shared<Connecting<S>>>>>,
    timeout: Duration,
}

impl<S> Clone for LazyGroups<S> {
    fn clone(&self) -> Self {
        LazyGroups {
            name: self.name.clone(),
            connect: self.connect.clone(),
            attempt: self.attempt.clone(),
            ..*self
        }
    }
}

impl<S> std::fmt::Debug for LazyGroups<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LazyGroups").field("name", &self.name).finish_non_exhaustive()
    }
}

impl<S: Service> LazyGroups<S> {
    /// Calls `connect` with the name until it has succeeded once.
    #[doc(hidden)]
    pub fn new(name: &str, connect: impl Fn(Arc<str>) -> Connecting<S> + Send + Sync + 'static) -> Self {
        let (name, timeout) = (Arc::<str>::from(name), ClientOptions::default().timeout);
        LazyGroups { name, connect: Arc::new(connect), attempt: Arc::default(), timeout }
    }

    /// A handle for another name of the same cluster.
    #[doc(hidden)]
    pub fn renamed(&self, name: &str) -> Self {
        LazyGroups { name: name.into(), attempt: Arc::default(), ..self.clone() }
    }

    /// The name and the timeout.
    #[doc(hidden)]
    pub fn settings(&self) -> (&str, Duration) {
        (&self.name, self.timeout)
    }

    /// Returns a handle with another timeout, which includes the time to connect.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        LazyGroups { timeout, ..self.clone() }
    }

    /// The connected client, for subscriptions and single groups.
    ///
    /// # Errors
    /// The name is unknown, or the groups were not found within the timeout.
    pub async fn connected(&self) -> Result<GroupClient<S>, GroupsError> {
        let connecting = async {
            loop {
                let (attempt, is_own) = {
                    let mut attempt = lock(&self.attempt);
                    attempt.take_if(|attempt| matches!(attempt.peek(), Some(Err(_))));
                    let is_own = attempt.is_none();
                    (
                        attempt.get_or_insert_with(|| (self.connect)(self.name.clone()).shared()).clone(),
                        is_own,
                    )
                };
                // The failure of an earlier attempt may be out of date.
                match attempt.await {
                    Err(_) if !is_own => {}
                    ended => return ended.map(|groups| groups.with_timeout(self.timeout)),
                }
            }
        };
        runtime::timeout(self.timeout, connecting).await.unwrap_or_else(|_| {
            let reason =
                "no node knows them yet: they are created when all nodes run a program that has them"
                    .to_owned();
            Err(GroupsError::Unavailable { name: self.name.to_string(), reason })
        })
    }

    /// The client for one call, with the rest of the timeout.
    async fn for_call<E>(&self, failed: fn(String, Cause) -> E) -> Result<GroupClient<S>, E> {
        let deadline = Instant::now() + self.timeout;
        match self.connected().await {
            Ok(groups) => Ok(groups.with_timeout(Instant::now().until(deadline))),
            Err(error @ GroupsError::UnknownName { .. }) => Err(failed(error.to_string(), Cause::Refused)),
            Err(error) => Err(failed(error.to_string(), Cause::Temporary)),
        }
    }

    /// See [`GroupClient::query`], also for the errors.
    pub async fn query(&self, query: S::Query, read: Read) -> Result<Answered<S::Answer>, QueryError>
    where
        S::Query: Keyed,
    {
        let failed = |reason, cause| QueryError::Unavailable { reason, cause, applied: None };
        self.for_call(failed).await?.query(query, read).await
    }
}

impl<S: Service<Proposal: Keyed>> LazyGroups<S> {
    /// See [`GroupClient::propose`], also for the errors.
    pub async fn propose(&self, proposal: S::Proposal) -> Result<Committed<S::Reply>, ProposeError> {
        self.for_call(|reason, cause| ProposeError::NotCommitted { reason, cause })
            .await?
            .propose(proposal)
            .await
    }

    /// See [`GroupClient::propose_as`], also for the errors.
    pub async fn propose_as(
        &self,
        key: &Key,
        proposal: S::Proposal,
    ) -> Result<Committed<S::Reply>, ProposeError> {
        self.for_call(unknown).await?.propose_as(key, proposal).await
    }

    /// See [`GroupClient::propose_once`], also for the errors.
    pub async fn propose_once(
        &self,
        key: &OnceKey,
        proposal: S::Proposal,
    ) -> Result<Committed<S::Reply>, ProposeError> {
        self.for_call(unknown).await?.propose_once(key, proposal).await
    }
}

/// Another caller may have proposed the same key.
fn unknown(reason: String, cause: Cause) -> ProposeError {
    ProposeError::Unknown { reason, cause, has_key: true }
}
