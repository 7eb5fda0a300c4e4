//! Puts the records that a destination will never take into a topic.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::client::subscription::reader::RawRecord;
use lovebird_core::error::ProposeError;
use lovebird_core::format::directory::group_of;

use crate::SourceId;
use crate::delivery::isolation::Isolation;
use crate::delivery::outlets::Failure;
use crate::delivery::place::{AnyClient, Place};

type Proposing = BoxFuture<'static, Result<(), ProposeError>>;

/// Decodes a record, and returns the future that proposes its letter.
pub(crate) type Write =
    dyn Fn(&SourceId, RawRecord, String, AnyClient) -> Result<Proposing, Failure> + Send + Sync;

#[derive(Clone)]
pub(crate) struct DeadLetters {
    pub(crate) topic: String,
    write: Arc<Write>,
    posted: Arc<AtomicU64>,
}

impl DeadLetters {
    pub(crate) fn new(topic: String, write: Arc<Write>) -> DeadLetters {
        DeadLetters { topic, write, posted: Arc::default() }
    }

    /// A source can serve several feeds, and each counts for itself.
    pub(crate) fn for_feed(self) -> DeadLetters {
        DeadLetters { posted: Arc::default(), ..self }
    }

    /// The letters of this process.
    pub(crate) fn posted(&self) -> u64 {
        self.posted.load(Ordering::Relaxed)
    }

    /// Returns when the topic has the letter.
    pub(crate) async fn post(
        &self,
        place: &Place,
        isolation: &Isolation,
        source: SourceId,
        record: RawRecord,
        error: String,
    ) -> Result<(), Failure> {
        let shown = error.clone();
        let failed = |reason| {
            Failure::Refused(format!("{shown}; and the topic {} does not take it: {reason}", self.topic))
        };
        let groups = place.groups(&self.topic).await.map_err(failed)?;
        let topic = groups.client(group_of(source.feed().as_bytes(), groups.count())).map_err(failed)?;
        let write = self.write.clone();
        let proposing = isolation.run(async move { write(&source, record, error, topic) }.boxed()).await?;
        match proposing.await {
            Ok(()) | Err(ProposeError::ReplyGone { .. }) => {
                self.posted.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
            Err(error) => Err(failed(error.to_string())),
        }
    }
}
