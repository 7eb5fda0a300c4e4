//! The item of a topic for the records that a destination will never take.

use std::sync::Arc;

use futures_util::FutureExt;
use lovebird_core::client::subscription::reader::RawRecord;
use lovebird_core::client::{Keyed, OnceKey};
use lovebird_core::format::codec::Data;
use serde::{Deserialize, Serialize};

use crate::delivery::dead_letters::{DeadLetters, Write};
use crate::delivery::outlets::Input;
use crate::delivery::outlets::items::Decoder;
use crate::delivery::place::AnyClient;
use crate::{Service, Source, SourceId, Topic};

/// A record that a feed has left out. Its key is the name of the feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "{T}DeadLetter"))]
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

impl<S: Service, T: Send + 'static> Source<S, T> {
    /// Lets the feed go on after a record that its destination calls [bad](crate::SinkFailure::bad_record). The record
    /// goes into this topic, which must have items of the type [`DeadLetter<T>`](crate::DeadLetter).
    #[doc(alias("dlq", "dead_letter_queue"))]
    pub fn dead_letters(mut self, topic: impl Into<String>) -> Self
    where
        T: Data,
    {
        self.dead_letters = Some(DeadLetters::new(topic.into(), writer(self.decoder.clone())));
        self
    }
}

fn writer<T: Data>(decoder: Decoder<T>) -> Arc<Write> {
    let write = move |source: &SourceId, record: RawRecord, error, topic: AnyClient| {
        // Another pump may meet the same record after a failover, and have another error for it.
        let key = OnceKey::plain(format!("{source}/{}/{}", record.index, record.time_ns)).unbound();
        let index = record.index;
        let items = decoder.items(source, Input::Records(vec![record]))?;
        let items = items.into_iter().map(|(_, item)| item).collect();
        let letter =
            DeadLetter { feed: source.feed().to_owned(), group: source.group(), index, error, items };
        let topic = topic.retyped::<Topic<DeadLetter<T>>>();
        Ok(async move { topic.propose_once(&key, letter).await.map(drop) }.boxed())
    };
    Arc::new(write)
}
