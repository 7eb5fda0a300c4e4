//! The body of a request or a response that breaks on a signal, as if its connection had closed.
//!
//! The host does not poll a response that its caller does not read. So a task waits for the signal, and drops the handler.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;

use crate::grpc::accept::CloseSignal;
use crate::sync::lock;

struct Breakable {
    /// The body, and the task that reads it. `None` after the signal.
    open: Arc<Mutex<Option<(Body, Waker)>>>,
    /// Dropping it ends the task.
    _breaker: JoinSet<()>,
}

/// The status of a call that the node may have handled.
pub(super) fn broken() -> Status {
    Status::unavailable("the node has stopped, or no longer trusts the caller's certificate")
}

pub(super) fn breakable(body: Body, closed: CloseSignal) -> Body {
    // A refusal has only headers, and gRPC requires that they end the stream.
    if body.is_end_stream() {
        return body;
    }
    let open = Arc::new(Mutex::new(Some((body, Waker::noop().clone()))));
    let watched = Arc::downgrade(&open);
    let mut breaker = JoinSet::new();
    breaker.spawn(async move {
        closed.await;
        if let Some((_, reader)) = watched.upgrade().and_then(|open| lock(&open).take()) {
            reader.wake();
        }
    });
    Body::new(Breakable { open, _breaker: breaker })
}

impl HttpBody for Breakable {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut open = lock(&self.open);
        let Some((body, reader)) = &mut *open else { return Poll::Ready(Some(Err(broken()))) };
        reader.clone_from(cx.waker());
        Pin::new(body).poll_frame(cx)
    }
}
