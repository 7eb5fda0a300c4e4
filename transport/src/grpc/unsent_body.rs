//! Makes sure that a reply counts towards the memory of its connection until the reply has left the process.
//!
//! A handler reserves memory for a streamed reply until the transport polls for the next reply. But the HTTP/2 library polls as soon as it
//! has queued the reply. So a caller that never reads could fill the node with replies that nobody counts. This module prevents that:
//!
//! - After a large frame, the body waits until that frame is sent. So the handler keeps its reservation.
//! - The body itself reserves memory for small frames, and for the reply of a call that has no stream.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use lovebird_core::ports::budget::{Account, Reservation};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Response;

use super::connection_limit::Call;

/// When a frame has this size, tonic passes it on without asking the handler for another reply.
const LARGE_BYTES: usize = 32 << 10;

/// Marks the response of a call that has no stream of replies.
#[derive(Clone, Copy)]
pub(super) struct SingleReply;

type Next = Option<Result<Frame<Bytes>, Status>>;

/// A response body. Its call stays open until all its bytes are sent.
pub(super) struct UnsentBody {
    body: Body,
    is_single: bool,
    /// The single reply, until the HTTP/2 library asks for it.
    first: Poll<Next>,
    /// Completes when the last large frame is sent.
    sent: Option<oneshot::Receiver<()>>,
    account: Account,
    call: Arc<Call>,
}

/// Bytes that the HTTP/2 library drops when it has sent them.
struct Unsent {
    bytes: Bytes,
    _guards: (Arc<Call>, Option<Reservation>, Option<oneshot::Sender<()>>),
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl UnsentBody {
    pub(super) fn wrap(response: Response<Body>, account: Account, call: Arc<Call>) -> Response<Body> {
        let is_single = response.extensions().get::<SingleReply>().is_some();
        response.map(|body| {
            let mut this = UnsentBody { body, is_single, first: Poll::Pending, sent: None, account, call };
            // A single reply is in memory already, so it must count from now on.
            if is_single {
                this.first = this.poll_inner(&mut Context::from_waker(Waker::noop()));
            }
            Body::new(this)
        })
    }

    fn poll_inner(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        if let Some(sent) = &mut self.sent {
            // The frame only drops its sender, so the result is always an error.
            let _ = ready!(Pin::new(sent).poll(cx));
            self.sent = None;
        }
        Pin::new(&mut self.body).poll_frame(cx).map_ok(|frame| frame.map_data(|bytes| self.guard(bytes)))
    }

    fn guard(&mut self, bytes: Bytes) -> Bytes {
        if self.account.is_trusted() {
            return bytes;
        }
        let (held, sending) = if self.is_single || bytes.len() < LARGE_BYTES {
            (Some(self.account.hold_unchecked(bytes.len())), None)
        } else {
            let (sending, sent) = oneshot::channel();
            self.sent = Some(sent);
            (None, Some(sending))
        };
        Bytes::from_owner(Unsent { bytes, _guards: (self.call.clone(), held, sending) })
    }
}

impl HttpBody for UnsentBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Next> {
        match std::mem::replace(&mut self.first, Poll::Pending) {
            Poll::Pending => self.poll_inner(cx),
            first => first,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_pending() && self.body.is_end_stream()
    }
}
