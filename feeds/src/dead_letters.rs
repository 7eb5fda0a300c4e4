//! Puts the records that a destination will never take into a topic.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::client::subscription::reader::RawRecord;
use lovebird_core::client::{Keyed, OnceKey};
use lovebird_core::error::ProposeError;
use lovebird_core::format::codec::Data;
use lovebird_core::format::directory::group_of;
use serde::{Deserialize, Serialize};

use crate::isolation::Isolation;
use crate::outlets::items::Decoder;
use crate::outlets::{Failure, Input};
use crate::place::{AnyClient, Place};
use crate::{SourceId, Topic};

/// A record that a feed has left out. Its key is the name of the feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeadLetter<T> {
    /// The name of the feed, as in its [`SourceId`].
    pub feed: String,
    /// The number of the source's group.
    pub group: u32,
    /// The log index of the record.
    pub index: u64,
    /// What the destination has said.
    pub error: String,
    /// All items of the record. A function that takes single items may have got the first ones.
    pub items: Vec<T>,
}

impl<T> Keyed for DeadLetter<T> {
    fn key(&self) -> &[u8] {
        self.feed.as_bytes()
    }
}

type Proposing = BoxFuture<'static, Result<(), ProposeError>>;

/// Decodes a record, and returns the future that proposes its letter.
type Write = dyn Fn(&SourceId, RawRecord, String, AnyClient) -> Result<Proposing, Failure> + Send + Sync;

#[derive(Clone)]
pub(crate) struct DeadLetters {
    pub(crate) topic: String,
    write: Arc<Write>,
    posted: Arc<AtomicU64>,
}

impl DeadLetters {
    pub(crate) fn new<T: Data>(topic: String, decoder: Decoder<T>) -> DeadLetters {
        let write = move |source: &SourceId, record: RawRecord, error, topic: AnyClient| {
            // Another pump may meet the same record after a failover.
            let key = OnceKey::plain(format!("{source}/{}/{}", record.index, record.time_ns));
            let index = record.index;
            let items = decoder.items(source, Input::Records(vec![record]))?;
            let items = items.into_iter().map(|(_, item)| item).collect();
            let letter =
                DeadLetter { feed: source.feed().to_owned(), group: source.group(), index, error, items };
            let topic = topic.retyped::<Topic<DeadLetter<T>>>();
            Ok(async move { topic.propose_once(&key, letter).await.map(drop) }.boxed())
        };
        DeadLetters { topic, write: Arc::new(write), posted: Arc::default() }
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
