//! The caller's end of a stream of numbered requests. Clients use it for commands and queries, and followers for forwarded commands.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::{Replies, TransportError, TransportResult};
use crate::ports::runtime;
use crate::ports::runtime::trace::{self, Point};

/// A stream to one node. For each request in flight, it keeps a `State`, such as the callers that wait for the reply.
pub(crate) struct RequestStream<Request, Reply, State> {
    requests: mpsc::UnboundedSender<Request>,
    replies: Replies<Reply>,
    next_id: u64,
    /// The requests in flight, by id. The stream's owner removes a request after its last reply.
    pub(crate) in_flight: BTreeMap<u64, State>,
}

impl<Request: Send + 'static, Reply, State> RequestStream<Request, Reply, State> {
    pub(crate) fn new(requests: mpsc::UnboundedSender<Request>, replies: Replies<Reply>) -> Self {
        RequestStream { requests, replies, next_id: 0, in_flight: BTreeMap::new() }
    }

    /// Opens a stream with `call`, a method of an [`Endpoint`](super::Endpoint).
    pub(crate) fn open<'a>(
        timeout: Duration,
        call: impl FnOnce(BoxStream<'static, Request>) -> BoxFuture<'a, TransportResult<Replies<Reply>>>,
    ) -> BoxFuture<'a, TransportResult<Self>>
    where
        Reply: Send + 'static,
    {
        let (requests, outgoing) = outgoing();
        let opening = call(outgoing);
        Box::pin(async move {
            let replies = runtime::timeout(timeout, opening).await.map_err(|_| no_answer())??;
            Ok(Self::new(requests, replies))
        })
    }

    /// Sends a request. `build` gets the request's id.
    pub(crate) fn send(&mut self, state: State, build: impl FnOnce(u64, &State) -> Request) {
        let id = self.next_id;
        self.next_id += 1;
        let request = build(id, &state);
        self.in_flight.insert(id, state);
        trace::mark(Point::RequestSent, 0);
        // Sending fails only if the stream has ended. `next_reply` then returns an error.
        let _ = self.requests.send(request);
    }

    /// Waits for the next reply. The end of the stream is an error. Dropping the future loses no reply.
    pub(crate) async fn next_reply(&mut self) -> TransportResult<Reply> {
        let reply = self.replies.next().await;
        trace::mark(Point::ReplyReceived, 0);
        reply.unwrap_or_else(|| Err(broken("it ended the stream")))
    }

    /// Tells the node that no more requests will come. Returns the replies, and the requests in flight.
    pub(crate) fn close(self) -> (Replies<Reply>, BTreeMap<u64, State>) {
        (self.replies, self.in_flight)
    }
}

/// Creates a channel for requests. Returns the sender, and the stream that the endpoint reads.
pub(crate) fn outgoing<T: Send + 'static>() -> (mpsc::UnboundedSender<T>, BoxStream<'static, T>) {
    let (requests, outgoing) = mpsc::unbounded_channel();
    (requests, UnboundedReceiverStream::new(outgoing).boxed())
}

/// The error for a node that does not answer in time.
pub(crate) fn no_answer() -> TransportError {
    broken("it does not answer")
}

fn broken(reason: &str) -> TransportError {
    TransportError::Broken { address: "the node".to_owned(), reason: reason.to_owned() }
}
