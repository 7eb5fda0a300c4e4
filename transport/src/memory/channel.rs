//! One direction of a stream: a bounded channel of encoded messages, in order.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, AbortHandle, StreamExt};
use lovebird_core::ports::transport::{Replies, TransportError, refusal_wire};
use tokio::sync::mpsc;

use super::window::{Credit, Used};
use super::{Delivery, Link};
use crate::limits::truncate_text;
use crate::sync::lock;
use crate::wire::Message;

/// Number of messages of a stream that may be in flight.
const CHANNEL_CAPACITY: usize = 32;

/// If a stream is delivered twice, this many messages arrive a second time: the opening and a few requests.
const REPEATED_MESSAGES: usize = 5;

/// An item in the channel.
enum Item {
    /// An encoded message.
    Message(Bytes),
    /// The stream failed. Always the last item.
    Failed(TransportError),
    /// The stream ended. Always the last item. If the channel closes without `End` or `Failed`, the connection is broken.
    End,
}

/// Receiving end of the channel.
pub(super) struct Receiver {
    link: Link,
    /// Items with their arrival times.
    items: mpsc::Receiver<(Duration, Item, Option<Used>)>,
}

/// Sending end of the channel.
pub(super) struct Sender {
    link: Link,
    items: mpsc::Sender<(Duration, Item, Option<Used>)>,
    /// `None` for requests.
    credit: Option<Credit>,
    /// Kind of the messages.
    kind: &'static str,
    /// Ends the whole stream at once.
    reset: AbortHandle,
    /// Arrival time of the last message.
    last: Duration,
    /// Copies of the first messages, if the stream will be delivered twice.
    prefix: Option<StreamPrefix>,
}

/// Copies of the first few messages that were sent on a stream.
#[derive(Clone, Default)]
pub(super) struct StreamPrefix(Arc<Mutex<Vec<Bytes>>>);

/// Creates the channel for one direction of a stream.
pub(super) fn channel(link: Link, kind: &'static str, reset: AbortHandle) -> (Sender, Receiver) {
    let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
    let receiver = Receiver { link: link.clone(), items: receiver };
    (Sender { link, items: sender, credit: None, kind, reset, last: Duration::ZERO, prefix: None }, receiver)
}

impl Sender {
    /// Sets the earliest arrival time of the following messages.
    pub(super) fn after(self, last: Duration) -> Self {
        Sender { last, ..self }
    }

    /// Lets each message wait for this credit.
    pub(super) fn within(self, credit: Credit) -> Self {
        Sender { credit: Some(credit), ..self }
    }

    /// Adds the opening of the stream. The network has already chosen the arrival time `at`.
    pub(super) fn begin(&mut self, at: Duration, opening: Bytes) {
        self.last = at;
        self.record(&opening);
        // The new channel has room for the opening, so sending fails only if the receiver is gone. In that case, sending the next message
        // fails, too.
        let _ = self.items.try_send((at, Item::Message(opening), None));
    }

    /// Starts to copy the first few messages.
    pub(super) fn record_prefix(&mut self) -> StreamPrefix {
        self.prefix.get_or_insert_default().clone()
    }

    /// Sends all messages, and then the end of the stream. If there is an error, sends this error instead of the end, and stops. Returns
    /// early if the receiver is gone or the connection breaks.
    pub(super) async fn pump(mut self, messages: Replies<Message>) {
        let item = messages.map(|message| match message {
            Ok(message) => Item::Message(message.to_bytes()),
            Err(error) => Item::Failed(error),
        });
        let mut item = std::pin::pin!(item.chain(stream::iter([Item::End])));
        while let Some(next) = item.next().await {
            let last = !matches!(next, Item::Message(_));
            if !self.send(next).await || last {
                return;
            }
        }
    }

    /// Sends one item. Returns true if the stream can take more items.
    async fn send(&mut self, item: Item) -> bool {
        let (kind, bytes) = match &item {
            Item::Message(bytes) => (self.kind, bytes.len()),
            Item::Failed(_) => ("failure", 0),
            Item::End => ("end", 0),
        };
        let used = match &self.credit {
            Some(credit) => Some(credit.take(bytes).await),
            None => None,
        };
        match self.link.delivery(kind, bytes, self.last, false) {
            Delivery::Arrives { at, .. } => {
                self.last = self.last.max(at);
                if let Item::Message(bytes) = &item {
                    self.record(bytes);
                }
                self.items.send((self.last, item, used)).await.is_ok()
            }
            // After a lost message, a stream delivers nothing more.
            Delivery::Lost => {
                drop(used);
                std::future::pending().await
            }
            Delivery::Reset => {
                lovebird_core::sometimes!("a connection is reset under a stream");
                self.reset.abort();
                false
            }
        }
    }

    fn record(&self, message: &Bytes) {
        if let Some(StreamPrefix(messages)) = &self.prefix {
            let mut messages = lock(messages);
            if messages.len() < REPEATED_MESSAGES {
                messages.push(message.clone());
            }
        }
    }
}

impl StreamPrefix {
    /// Returns the copied messages as a stream.
    pub(super) fn messages(&self) -> Replies<Bytes> {
        let messages = lock(&self.0).clone();
        stream::iter(messages).map(Ok).boxed()
    }
}

impl Receiver {
    /// Returns the messages as they arrive. If the connection breaks, the last item is an error.
    pub(super) fn messages(self) -> Replies<Bytes> {
        stream::unfold(Some(self), |state| async move {
            let mut this = state?;
            let error = match this.next().await {
                Some(Item::Message(bytes)) => return Some((Ok(bytes), Some(this))),
                Some(Item::Failed(error)) => error,
                Some(Item::End) => return None,
                None => connection_closed(&this.link.from),
            };
            Some((Err(error), None))
        })
        .boxed()
    }

    async fn next(&mut self) -> Option<Item> {
        let (at, item, _used) = self.items.recv().await?;
        self.link.until(at).await;
        Some(item)
    }
}

/// Converts an error of the node at `address` to the error that the caller gets, in the same way as the gRPC transport. Long texts are cut.
/// `Unreachable` becomes `Broken`, because the caller's request did arrive at this node.
pub(super) fn error_for_caller(address: &str, error: TransportError) -> TransportError {
    match error {
        TransportError::Refused(refusal) => TransportError::Refused(refusal_wire::read(
            truncate_text(refusal.reason),
            refusal_wire::name_of(refusal.code),
            true,
        )),
        TransportError::Denied(text) => TransportError::Denied(truncate_text(text)),
        TransportError::Malformed(text) => TransportError::Malformed(truncate_text(text)),
        error => broken(address, error.to_string()),
    }
}

/// Error for a broken connection.
pub(super) fn broken(address: &str, reason: String) -> TransportError {
    TransportError::Broken { address: address.to_owned(), reason: truncate_text(reason) }
}

/// Error for a connection that was reset, or that the other side has closed.
pub(super) fn connection_closed(address: &str) -> TransportError {
    broken(address, "the other side closed the connection".to_owned())
}
