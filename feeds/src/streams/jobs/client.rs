//! Reads a job under its name, whichever version is live.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use lovebird_core::client::{Keyed, LazyGroups};
use lovebird_core::error::{Cause, GroupsError, QueryError};
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::Read;
use lovebird_core::service::state_machine::StateMachine;

use super::catalog::{Catalog, JOBS_NAME};
use super::machine::{Answer, JobAnswer, JobQuery, Query};
use super::{Job, VersionId};
use crate::lock;

const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// A version, and its groups.
type Found<S> = (u32, LazyGroups<Job<S>>);

/// Asks the live version of a job, and follows each switch. A read never sees fewer of the sources' records than an earlier one. Cheap to clone.
///
/// `S` gives the types of queries and answers. The other versions must understand them.
pub struct JobClient<S> {
    job: Arc<str>,
    catalog: LazyGroups<Job<S>>,
    found: Arc<Mutex<Option<Found<S>>>>,
    is_pinned: bool,
}

fn unavailable(reason: String, cause: Cause) -> QueryError {
    QueryError::Unavailable { reason, cause, applied: None }
}

fn unconnected(error: GroupsError) -> QueryError {
    unavailable(
        error.to_string(),
        if matches!(error, GroupsError::UnknownName { .. }) { Cause::Refused } else { Cause::Temporary },
    )
}

impl<S: StateMachine<Query: Clone>> JobClient<S> {
    /// Takes a handle with the job's name, and its timeout: `JobClient::new(node.lazy_groups("counts"))`. In another process, use
    /// `lovebird::shards::lazy_groups` or `lovebird::shards::lazy_groups_tls`.
    pub fn new(job: LazyGroups<Job<S>>) -> Self {
        JobClient {
            job: job.settings().0.into(),
            catalog: job.renamed(JOBS_NAME),
            found: Arc::default(),
            is_pinned: false,
        }
    }

    /// Returns a client with another timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        JobClient { catalog: self.catalog.with_timeout(timeout), ..self.clone() }
    }

    /// Returns a client that always asks this version, live or not, and however far it has come.
    pub fn version(&self, number: u32) -> Self {
        JobClient {
            found: Arc::new(Mutex::new(Some(self.groups_of(number)))),
            is_pinned: true,
            ..self.clone()
        }
    }

    /// Asks the group of the query's key.
    ///
    /// # Errors
    /// Those of [`Client::query`](lovebird_core::client::Client::query). The job is also unavailable while it has no live version.
    pub async fn query(&self, query: S::Query) -> Result<S::Answer, QueryError>
    where
        S::Query: Keyed,
    {
        let key = query.key().to_vec();
        self.ask(Some(&key), query).await.map(|mut answers| answers.remove(0))
    }

    /// Asks all groups of one version. They may have read different amounts.
    ///
    /// # Errors
    /// As [`JobClient::query`].
    pub async fn query_all(&self, query: S::Query) -> Result<Vec<S::Answer>, QueryError> {
        self.ask(None, query).await
    }

    fn groups_of(&self, number: u32) -> Found<S> {
        (number, self.catalog.renamed(&VersionId::new(&self.job, number).to_string()))
    }

    async fn ask(&self, key: Option<&[u8]>, query: S::Query) -> Result<Vec<S::Answer>, QueryError> {
        let deadline = Instant::now() + self.catalog.settings().1;
        let mut failed = None;
        loop {
            let found = lock(&self.found).clone();
            if let Some((_, groups)) = &found {
                // A version that does not answer may be gone. The other half of the time is for its successor.
                let left =
                    Instant::now().until(deadline) / if self.is_pinned || failed.is_some() { 1 } else { 2 };
                match self.ask_version(groups.with_timeout(left), key, query.clone()).await {
                    Ok(Some(answers)) => return Ok(answers),
                    Ok(None) => failed = None,
                    Err(error) if self.is_pinned => return Err(error),
                    Err(error) => failed = Some(error),
                }
            }
            // A version's error is final only if the catalog says that this version is live.
            let live = self.live(deadline).await;
            failed = failed.filter(|error| error.is_retryable() || matches!(live, Ok(Some(_))));
            let live = live.map_err(|error| failed.clone().unwrap_or(error))?;
            if live != found.map(|(number, _)| number) {
                let mut found = lock(&self.found);
                *found = found
                    .take()
                    .filter(|(number, _)| Some(*number) == live)
                    .or(live.map(|live| self.groups_of(live)));
                continue;
            }
            let none = || {
                unavailable(
                    format!("no version of the job {:?} is live; see `lovebird jobs`", self.job),
                    Cause::Temporary,
                )
            };
            if Instant::now() + 10 * RETRY_INTERVAL >= deadline
                || failed.as_ref().is_some_and(|error| !error.is_retryable())
            {
                return Err(failed.unwrap_or_else(none));
            }
            runtime::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn live(&self, deadline: Instant) -> Result<Option<u32>, QueryError> {
        let groups = self
            .catalog
            .with_timeout(Instant::now().until(deadline))
            .connected()
            .await
            .map_err(unconnected)?;
        let catalog = groups.group(0).retyped::<Catalog>().query(0, Read::Linearizable).await?.answer;
        Ok(catalog.and_then(|catalog| catalog.live(&self.job)))
    }

    /// Returns `None` if the version is not live. Only a linearizable read is sure to notice that.
    async fn ask_version(
        &self,
        groups: LazyGroups<Job<S>>,
        key: Option<&[u8]>,
        query: S::Query,
    ) -> Result<Option<Vec<S::Answer>>, QueryError> {
        let groups = groups.connected().await.map_err(unconnected)?;
        let query = if self.is_pinned { Query::Always(query) } else { Query::IfLive(query) };
        let numbers =
            key.map(|key| groups.number_of(key)).map_or(0..groups.count(), |number| number..number + 1);
        let askings = numbers.map(move |number| {
            let (group, query) = (groups.group(number), JobQuery(query.clone()));
            async move {
                let JobAnswer(answer) = group.query(query, Read::Linearizable).await?.answer;
                Ok::<_, QueryError>(if let Answer::Value(answer) = answer { Some(answer) } else { None })
            }
        });
        Ok(try_join_all(askings).await?.into_iter().collect())
    }
}

impl<S> Clone for JobClient<S> {
    fn clone(&self) -> Self {
        JobClient { job: self.job.clone(), catalog: self.catalog.clone(), found: self.found.clone(), ..*self }
    }
}

impl<S> fmt::Debug for JobClient<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobClient").field("job", &self.job).finish_non_exhaustive()
    }
}
