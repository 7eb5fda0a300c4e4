//! Joins replies into the body of a response. A reply counts towards the memory of its connection until it has left the process.
//!
//! A handler reserves memory for a streamed reply until it is asked for the next one. The HTTP/2 library gets the reply in small pieces,
//! each with a reservation of its own, and asks for a piece only while the caller has room. If a client stays without room for
//! [`UNREAD_TIMEOUT`], its handler and the rest of its reply are dropped.

use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use http_body::{Body as HttpBody, Frame};
use lovebird_core::ports::budget::{Account, Reservation};
use lovebird_core::ports::runtime::{self, Instant};
use tokio::task::JoinSet;
use tonic::Status;
use tonic::codegen::http::HeaderMap;

use super::codec::PREFIX_BYTES;
use super::connection_limit::Call;
use crate::limits::{FRAME_BYTES_MAX, UNREAD_TIMEOUT};
use crate::sync::lock;
use crate::wire::Message;

const PIECE_BYTES: usize = FRAME_BYTES_MAX as usize;

/// A response body. Its call stays open until all its bytes are sent.
pub(super) struct Replies {
    state: Arc<Mutex<State>>,
    account: Account,
    call: Arc<Call>,
    /// Dropping it ends the task.
    watchdog: JoinSet<()>,
}

#[derive(Default)]
struct State {
    /// `None` after the last reply.
    handler: Option<BoxStream<'static, Result<Message, Status>>>,
    /// Encoded replies that the HTTP/2 library has not taken yet.
    encoded: Bytes,
    /// The memory of a single reply, which has no handler any more.
    _held: Option<Reservation>,
    /// The status that follows `encoded`.
    end: Option<Status>,
    /// Since when the body waits for the caller. `None` while it waits for the handler.
    unread_since: Option<Instant>,
}

/// Bytes that the HTTP/2 library drops when it has sent them.
struct Piece {
    bytes: Vec<u8>,
    _guards: (Arc<Call>, Reservation),
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Replies {
    pub(super) fn single(reply: &Message, account: Account, call: Arc<Call>) -> Self {
        let mut encoded = Vec::new();
        append(&mut encoded, reply);
        let _held = Some(account.hold_unchecked(encoded.len()));
        Replies::new(
            State { encoded: encoded.into(), _held, end: Some(Status::ok("")), ..State::default() },
            account,
            call,
        )
    }

    pub(super) fn stream(
        handler: BoxStream<'static, Result<Message, Status>>,
        account: Account,
        call: Arc<Call>,
    ) -> Self {
        Replies::new(State { handler: Some(handler), ..State::default() }, account, call)
    }

    fn new(state: State, account: Account, call: Arc<Call>) -> Self {
        let state = Arc::new(Mutex::new(State { unread_since: Some(Instant::now()), ..state }));
        Replies { state, account, call, watchdog: JoinSet::new() }
    }

    /// Ends the call if its replies stay unread.
    pub(super) fn watch(&mut self) {
        let state = lock(&self.state);
        if !self.account.is_trusted() && (state.handler.is_some() || state.encoded.len() > PIECE_BYTES) {
            self.watchdog.spawn(end_if_unread(Arc::downgrade(&self.state)));
        }
    }
}

async fn end_if_unread(state: Weak<Mutex<State>>) {
    let mut left = UNREAD_TIMEOUT;
    while !left.is_zero() {
        runtime::sleep(left).await;
        let Some(state) = state.upgrade() else { return };
        let mut state = lock(&state);
        left =
            state.unread_since.map_or(UNREAD_TIMEOUT, |since| Instant::now().until(since + UNREAD_TIMEOUT));
        if left.is_zero() {
            let end = Status::unavailable(format!("the caller has read no reply for {UNREAD_TIMEOUT:?}"));
            *state = State { end: Some(end), ..State::default() };
        }
    }
}

fn append(encoded: &mut Vec<u8>, reply: &Message) {
    let length = reply.encoded_len();
    encoded.reserve(PREFIX_BYTES + length);
    encoded.push(0);
    encoded.extend((length as u32).to_be_bytes());
    reply.append_to(encoded);
}

impl State {
    /// Encodes the replies that are ready, until they fill a piece.
    fn gather(&mut self, cx: &mut Context<'_>) {
        let mut encoded = Vec::new();
        while encoded.len() < PIECE_BYTES
            && let Some(Poll::Ready(next)) = self.handler.as_mut().map(|handler| handler.poll_next_unpin(cx))
        {
            match next.unwrap_or_else(|| Err(Status::ok(""))) {
                Ok(reply) => append(&mut encoded, &reply),
                Err(status) => (self.handler, self.end) = (None, Some(status)),
            }
        }
        self.encoded = encoded.into();
    }
}

impl HttpBody for Replies {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut state = lock(&self.state);
        state.unread_since = None;
        if state.encoded.is_empty() {
            state.gather(cx);
        }
        if state.encoded.is_empty() && state.handler.is_some() {
            return Poll::Pending;
        }
        if state.encoded.is_empty() {
            let mut trailers = HeaderMap::new();
            return Poll::Ready(
                state.end.take().map(|end| end.add_header(&mut trailers).map(|()| Frame::trailers(trailers))),
            );
        }
        if self.account.is_trusted() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut state.encoded)))));
        }
        state.unread_since = Some(Instant::now());
        // A slice would keep the whole reply in memory.
        let length = state.encoded.len().min(PIECE_BYTES);
        let bytes = state.encoded.split_to(length).to_vec();
        let piece = Piece { bytes, _guards: (self.call.clone(), self.account.hold_unchecked(length)) };
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(piece)))))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use futures_util::stream;
    use lovebird_core::ports::budget::Budget;
    use lovebird_core::ports::transport::Endpoint;

    use super::*;
    use crate::conformance::{Behavior, ScriptedNode};
    use crate::grpc::connection_limit::Registry;

    fn call() -> Arc<Call> {
        let node = ScriptedNode::new(Behavior::Answer).0 as Arc<dyn Endpoint>;
        Registry::new(1).register(&node, Ok(Default::default())).unwrap().remote.call().unwrap()
    }

    fn next(body: &mut Replies) -> Frame<Bytes> {
        let Poll::Ready(frame) = Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop())) else {
            panic!("no frame")
        };
        frame.unwrap().unwrap()
    }

    /// If the caller's window is closed, the HTTP/2 library never asks for the body.
    #[tokio::test]
    async fn a_single_reply_counts_before_anybody_asks_for_it() {
        let account = Budget::new(1 << 20).account();
        let body = Replies::single(&Message::new(vec![7_u8; 100]), account.clone(), call());
        assert_eq!(account.held(), 107);
        drop(body);
        assert_eq!(account.held(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_never_reads_loses_its_memory_and_a_slow_one_does_not() {
        let account = Budget::new(8 << 20).account();
        let held = account.hold(1 << 20).unwrap();
        let handler = stream::repeat_with(move || Ok((&held, Message::new(vec![7_u8; 1 << 20])).1));
        let mut body = Replies::stream(handler.boxed(), account.clone(), call());
        body.watch();
        for _ in 0..5 {
            runtime::sleep(UNREAD_TIMEOUT * 3 / 4).await;
            assert!(next(&mut body).is_data());
        }
        let _unsent = next(&mut body);
        runtime::sleep(UNREAD_TIMEOUT * 5 / 4).await;
        assert_eq!(account.held(), PIECE_BYTES);
        let end = Status::from_header_map(next(&mut body).trailers_ref().unwrap()).unwrap();
        assert_eq!(end.code(), tonic::Code::Unavailable);
    }
}
