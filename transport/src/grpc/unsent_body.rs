//! Counts the bytes of a response body until they have left the process.
//!
//! The HTTP/2 library takes a whole reply as soon as the caller has room for one byte of it. The handler then ends, and releases its
//! memory. So a caller that never reads could fill the node with replies. This count prevents that.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use lovebird_core::ports::budget::{Account, Reservation};
use tonic::Status;
use tonic::body::Body;

use super::connection_limit::Call;

type Next = Option<Result<Frame<Bytes>, Status>>;

/// A response body. Its bytes count towards the memory that the connection may use, and its call stays open until they are sent.
pub(super) struct UnsentBody {
    body: Body,
    /// The first frame, if it was ready at once.
    first: Poll<Next>,
    account: Account,
    call: Arc<Call>,
}

/// Bytes that the HTTP/2 library drops when it has sent them.
struct Unsent {
    bytes: Bytes,
    _held: (Reservation, Arc<Call>),
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl UnsentBody {
    pub(super) fn new(body: Body, account: Account, call: Arc<Call>) -> Self {
        let mut this = UnsentBody { body, first: Poll::Pending, account, call };
        // The library may not ask for the reply before the caller has room for it. But the reply takes its memory already.
        if !this.body.is_end_stream() {
            this.first = this.poll_counted(&mut Context::from_waker(Waker::noop()));
        }
        this
    }

    fn poll_counted(&mut self, cx: &mut Context<'_>) -> Poll<Next> {
        let count = |bytes: Bytes| {
            if self.account.is_trusted() {
                return bytes;
            }
            let held = (self.account.hold_unchecked(bytes.len()), self.call.clone());
            Bytes::from_owner(Unsent { bytes, _held: held })
        };
        Pin::new(&mut self.body).poll_frame(cx).map_ok(|frame| frame.map_data(count))
    }
}

impl HttpBody for UnsentBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Next> {
        match std::mem::replace(&mut self.first, Poll::Pending) {
            Poll::Pending => self.poll_counted(cx),
            first => first,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_pending() && self.body.is_end_stream()
    }
}
