//! Follows what an HTTP connection does, to know whether it may be closed for its silence, or for another caller.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use axum::body::{Body, Bytes};
use http_body::{Frame, SizeHint};
use tokio::time::Instant;

use super::lock;

/// A connection without a request keeps its place for this time, because a busy client is about to send its next.
const IDLE_GRACE: Duration = Duration::from_secs(1);

/// Within a request, a client that sends or reads nothing keeps its place for this time.
const STALL_GRACE: Duration = Duration::from_secs(10);

/// Shared by a connection, its requests and its place.
#[derive(Debug)]
pub(super) struct Usage(Mutex<State>);

#[derive(Debug)]
struct State {
    open_requests: usize,
    /// The open requests whose response has not begun.
    unanswered: usize,
    /// Since when the connection has had nothing to do, if it has no open request.
    idle_since: Instant,
    /// Whether the connection has looked for its first request. A starved node may do so long after the client has sent it.
    has_listened: bool,
    /// Since when a handler waits for the rest of its request.
    receiving_since: Option<Instant>,
    /// Since when the client has no room for the rest of its response.
    sending_since: Option<Instant>,
    is_asked_to_close: bool,
    connection: Waker,
}

impl State {
    fn spare_since(&self) -> Option<Instant> {
        let since = match self.sending_since.or(self.receiving_since) {
            Some(stalled) => stalled + STALL_GRACE,
            None if self.open_requests == 0 && self.has_listened => self.idle_since + IDLE_GRACE,
            None => return None,
        };
        (since <= Instant::now()).then_some(since)
    }
}

/// Keeps the time at which a wait has begun.
fn note_wait(since: &mut Option<Instant>, waits: bool) {
    *since = waits.then(|| since.unwrap_or_else(Instant::now));
}

impl Usage {
    pub(super) fn new() -> Arc<Usage> {
        Arc::new(Usage(Mutex::new(State {
            open_requests: 0,
            unanswered: 0,
            idle_since: Instant::now(),
            has_listened: false,
            receiving_since: None,
            sending_since: None,
            is_asked_to_close: false,
            connection: Waker::noop().clone(),
        })))
    }

    /// Since when the connection may be closed. `None` if it is in use, or is about to close.
    pub(super) fn spare_since(&self) -> Option<Instant> {
        let state = lock(&self.0);
        state.spare_since().filter(|_| !state.is_asked_to_close)
    }

    /// Whether the client waits for the server. Its silence is then no reason to close the connection.
    pub(super) fn is_owed_an_answer(&self) -> bool {
        let state = lock(&self.0);
        state.unanswered > 0 && state.receiving_since.is_none()
    }

    pub(super) fn ask_to_close(&self) {
        let mut state = lock(&self.0);
        state.is_asked_to_close = true;
        state.connection.wake_by_ref();
    }

    /// Called whenever the connection waits for its client. A request that has arrived meanwhile saves it.
    pub(super) fn must_close(&self, connection: &Waker) -> bool {
        let mut state = lock(&self.0);
        state.connection.clone_from(connection);
        if !std::mem::replace(&mut state.has_listened, true) {
            state.idle_since = Instant::now();
        }
        state.is_asked_to_close = state.is_asked_to_close && state.spare_since().is_some();
        state.is_asked_to_close
    }

    /// Called after each attempt to send.
    pub(super) fn note_sending(&self, waits: bool) {
        let mut state = lock(&self.0);
        if state.sending_since.is_some() {
            state.idle_since = Instant::now();
        }
        note_wait(&mut state.sending_since, waits);
    }

    /// Counts a request as open for as long as the connection lasts, for a switch to another protocol.
    pub(super) fn keep_busy(&self) {
        lock(&self.0).open_requests += 1;
    }

    pub(super) fn open_request(self: &Arc<Self>) -> OpenRequest {
        let mut state = lock(&self.0);
        state.open_requests += 1;
        state.unanswered += 1;
        OpenRequest { usage: self.clone(), is_answered: false }
    }
}

/// The connection is busy while this value exists.
pub(super) struct OpenRequest {
    usage: Arc<Usage>,
    is_answered: bool,
}

impl OpenRequest {
    /// Notices when the handler waits for the body of its request.
    pub(super) fn receive(&self, body: Body) -> Body {
        Body::new(Watched { body, direction: Direction::Request(self.usage.clone()) })
    }

    /// Keeps the request open until the body of its response is sent.
    pub(super) fn respond(mut self, body: Body) -> Body {
        lock(&self.usage.0).unanswered -= 1;
        self.is_answered = true;
        Body::new(Watched { body, direction: Direction::Response { _open: self } })
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut state = lock(&self.usage.0);
        state.open_requests -= 1;
        state.unanswered -= usize::from(!self.is_answered);
        state.idle_since = Instant::now();
    }
}

struct Watched {
    body: Body,
    direction: Direction,
}

enum Direction {
    Request(Arc<Usage>),
    Response { _open: OpenRequest },
}

impl Watched {
    fn note_wait(&self, waits: bool) {
        if let Direction::Request(usage) = &self.direction {
            note_wait(&mut lock(&usage.0).receiving_since, waits);
        }
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.note_wait(false);
    }
}

impl http_body::Body for Watched {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        self.note_wait(frame.is_pending());
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
