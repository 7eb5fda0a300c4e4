//! Finds the position of an answer. A node sends only the log index, so the client asks which log that belongs to.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::client::{Client, Core, Positioned};
use crate::error::QueryError;
use crate::format::position::Position;
use crate::ports::runtime;
use crate::ports::transport::Read;
use crate::service::encoding::Values;
use crate::service::{NoService, Service};

impl<S: Service> Client<S> {
    /// Like [`Client::query`], for "list, then watch": pass the position to [`Client::outputs_after`] or [`Client::subscribe_after`],
    /// now or after storing it. The subscription then has exactly the changes that the answer lacks.
    ///
    /// This takes two more round trips than a query.
    ///
    /// # Errors
    /// The errors of [`Client::query`].
    pub async fn query_with_position(
        &self,
        query: S::Query,
        read: Read,
    ) -> Result<Positioned<S::Answer>, QueryError> {
        let _calling = self.core.querying();
        let encoding = self.encoding_of::<S>().await;
        let query =
            Values::<S>::encode(Values::<S>::fitting(encoding, &query), &query).map_err(super::disagree)?;
        let Positioned { answer, position } =
            self.retyped::<NoService>().ask_with_position(query, read).await?;
        Ok(Positioned { answer: Values::<S>::decode_response(&answer).map_err(super::disagree)?, position })
    }
}

/// Pause before the client asks again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Client<NoService> {
    fn ask_with_position(
        self,
        query: Vec<u8>,
        read: Read,
    ) -> BoxFuture<'static, Result<Positioned<bytes::Bytes>, QueryError>> {
        Box::pin(async move {
            let deadline = runtime::Instant::now() + self.timeout;
            let left = || runtime::Instant::now().until(deadline);
            loop {
                // A restore gives each log index another meaning. So the log must be the same before and after the query.
                let before = self.core.position_of(0, left()).await;
                let (index, answer) = self.ask(query.clone(), read, deadline).await?;
                let reason = match (before, self.core.position_of(index, left()).await) {
                    (Ok(before), Ok(position)) if before.log() == position.log() => {
                        return Ok(Positioned { answer, position });
                    }
                    (Ok(_), Ok(_)) => "the log was replaced during the query".to_owned(),
                    (_, Err(reason)) | (Err(reason), _) => {
                        format!("no node tells the position of the answer: {reason}")
                    }
                };
                if left() < 2 * RETRY_INTERVAL {
                    return Err(QueryError::Unavailable {
                        reason,
                        cause: self.core.temporary_or_closed(),
                        applied: Some(index),
                    });
                }
                runtime::sleep(RETRY_INTERVAL).await;
            }
        })
    }
}

impl Core {
    /// The position of a committed record. The error is a sentence.
    async fn position_of(&self, index: u64, timeout: Duration) -> Result<Position, String> {
        let client = Client::<NoService>::of(self.clone());
        let asking = async {
            let mut log = client.backlog(index, false).await?;
            // Only a replica that has applied the record knows its time.
            if log.end.index() < index {
                log = client.backlog(index, true).await?;
            }
            Ok(Position::new(log.end.log(), index, log.time_ns.unwrap_or(0)))
        };
        runtime::timeout(timeout, asking)
            .await
            .unwrap_or_else(|_| Err("no node has answered in time".to_owned()))
    }
}
