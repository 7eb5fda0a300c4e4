//! Reads the body of a request, within `--body-bytes` and the node's [budget](super::budget).

use std::sync::Arc;
use std::time::Duration;

use axum::body::{BodyDataStream, Bytes};
use axum::extract::Request;
use axum::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, EXPECT};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use futures_util::StreamExt;
use lovebird_core::ports::access::Rejection;
use lovebird_core::ports::budget::{self as shared, Account};
use tokio::time::{Instant, timeout, timeout_at};

use super::Failure;
use super::budget::{Booking, Budget, FREE_BODY_BYTES, ORDINARY_BODY_BYTES, Pool};

/// If the server closes a connection while the client is still sending, the client may never see the refusal. So the server drops the rest
/// of a body that it refuses, for at most this time.
const DRAIN_MAX: Duration = Duration::from_secs(1);

/// While other requests wait for its room, a sender must deliver [`PACE_BYTES`], or the rest of its body, in this time.
const PACE_TIME: Duration = Duration::from_secs(10);
const PACE_BYTES: usize = 1 << 20;

/// What limits the bodies of a server. Each request has it as an extension.
pub(super) struct Bodies {
    /// The value of `--body-bytes`.
    pub(super) bytes_max: usize,
    budget: Budget,
}

/// A body, with the room that it needs for as long as it exists.
struct Booked {
    bytes: Vec<u8>,
    _bookings: [Option<Booking>; 2],
}

impl AsRef<[u8]> for Booked {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Room in the server's [memory for requests](crate::guide::limits), for a route that streams its body instead of taking a
/// [`Call`](super::Call). Keep this value while you turn the body into commands.
#[must_use = "dropping this value frees the room"]
pub struct ImportTurn {
    _booking: Option<Booking>,
}

impl ImportTurn {
    /// Waits for as much room as an import takes, which is 32 MiB. Wait only after a slow client has sent its body, for example to a file.
    /// During the turn, do not wait for a second one, nor for a `Call` with a large body.
    pub async fn wait(head: &Parts) -> ImportTurn {
        match head.extensions.get::<Arc<Bodies>>() {
            Some(bodies) => ImportTurn { _booking: Some(bodies.budget.book_import().await) },
            None => ImportTurn { _booking: None },
        }
    }
}

/// The room for a body that is still arriving.
struct Room<'a> {
    pool: &'a Pool,
    booking: Booking,
    bytes: usize,
    /// The body should have grown to `due_bytes` by the time `due`.
    due_bytes: usize,
    due: Instant,
}

enum Refusal {
    TooLarge,
    TooSlow,
    Broken(axum::Error),
}

/// Returns when the whole body has arrived, and there is room to work on it.
pub(super) async fn read(request: Request) -> Result<Bytes, Failure> {
    let (head, body) = request.into_parts();
    // A program may make a `Call` of a request that has not come through the server.
    let bodies = head.extensions.get::<Arc<Bodies>>().cloned();
    let bodies = bodies.unwrap_or_else(|| {
        Arc::new(Bodies::new(ORDINARY_BODY_BYTES, usize::MAX, &shared::Budget::new(0).account()))
    });
    let announced: Option<usize> =
        head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    let mut pieces = body.into_data_stream();
    let is_too_large = announced.is_some_and(|bytes| bytes > bodies.bytes_max);
    let received =
        if is_too_large { Err(Refusal::TooLarge) } else { bodies.receive(&mut pieces, announced).await };
    let (bytes, for_body) = match received {
        Ok(received) => received,
        Err(refusal) => {
            // A client that waits for "100 Continue" has sent nothing yet.
            if !(is_too_large && head.headers.contains_key(EXPECT)) {
                let _ = timeout(DRAIN_MAX, async { while let Some(Ok(_)) = pieces.next().await {} }).await;
            }
            return Err(bodies.failure(refusal));
        }
    };
    if is_compressed(&head.headers) {
        return Err(Failure::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "the body is compressed: send it as it is",
        ));
    }
    let for_work = bodies.budget.book_work(&bytes).await;
    Ok(match [for_body, for_work] {
        [None, None] => Bytes::from(bytes),
        bookings => Bytes::from_owner(Booked { bytes, _bookings: bookings }),
    })
}

fn is_compressed(headers: &HeaderMap) -> bool {
    let encoding = headers.get(CONTENT_ENCODING);
    encoding.is_some_and(|name| ["gzip", "deflate", "br", "zstd"].iter().any(|of| name == of))
}

impl Bodies {
    pub(super) fn new(bytes_max: usize, budget_bytes: usize, account: &Account) -> Bodies {
        Bodies { bytes_max, budget: Budget::new(budget_bytes, account) }
    }

    /// Collects a body. It books only once the free bytes have arrived, so a client that merely announces a body holds nothing.
    async fn receive(
        &self,
        pieces: &mut BodyDataStream,
        announced: Option<usize>,
    ) -> Result<(Vec<u8>, Option<Booking>), Refusal> {
        let mut body: Vec<u8> = Vec::new();
        let mut room: Option<Room<'_>> = None;
        loop {
            let piece = match &mut room {
                Some(room) => room.next_piece(pieces, body.len()).await?,
                None => pieces.next().await,
            };
            let Some(piece) = piece.transpose().map_err(Refusal::Broken)? else { break };
            let needed = body.len() + piece.len();
            if needed > self.bytes_max {
                return Err(Refusal::TooLarge);
            }
            if needed > room.as_ref().map_or(FREE_BODY_BYTES, |room| room.bytes) {
                // A body of unknown length first counts as ordinary, and then as the largest that is allowed.
                let guess = if needed <= ORDINARY_BODY_BYTES { ORDINARY_BODY_BYTES } else { self.bytes_max };
                let bytes = announced.filter(|bytes| *bytes >= needed).unwrap_or(guess).min(self.bytes_max);
                // A request that waits must not hold room that others wait for.
                drop(room.take());
                room = Some(Room::book(&self.budget.lane(bytes).bodies, bytes).await);
                body.reserve_exact(bytes - body.len());
            }
            body.extend_from_slice(&piece);
        }
        let Some(Room { mut booking, .. }) = room else { return Ok((body, None)) };
        body.shrink_to_fit();
        booking.shrink_to(body.len());
        Ok((body, Some(booking)))
    }

    fn failure(&self, refusal: Refusal) -> Failure {
        match refusal {
            Refusal::TooLarge => {
                let text = format!("the body is too large: at most {} bytes are allowed", self.bytes_max);
                Failure::refusal(StatusCode::PAYLOAD_TOO_LARGE, Rejection::Malformed, text)
            }
            Refusal::TooSlow => {
                let text = "the body arrives too slowly while other requests wait for its memory: send it faster, in smaller requests, or later";
                Failure::refusal(StatusCode::SERVICE_UNAVAILABLE, Rejection::Memory, text)
                    .with("outcome", "not-committed")
            }
            Refusal::Broken(error) => Failure::invalid(format!("cannot read the body: {error}")),
        }
    }
}

impl<'a> Room<'a> {
    async fn book(pool: &'a Pool, bytes: usize) -> Room<'a> {
        let booking = pool.book(bytes).await;
        Room { pool, booking, bytes, due_bytes: 0, due: Instant::now() }
    }

    /// Waits for what follows the `received` bytes. A sender may take any time as long as it holds up nobody.
    async fn next_piece(
        &mut self,
        pieces: &mut BodyDataStream,
        received: usize,
    ) -> Result<Option<Result<Bytes, axum::Error>>, Refusal> {
        if received >= self.due_bytes {
            self.set_pace(received);
        }
        loop {
            match timeout_at(self.due, pieces.next()).await {
                Ok(piece) => return Ok(piece),
                Err(_) if self.pool.is_awaited() => return Err(Refusal::TooSlow),
                Err(_) => self.set_pace(received),
            }
        }
    }

    fn set_pace(&mut self, received: usize) {
        self.due_bytes = received + PACE_BYTES;
        self.due = Instant::now() + PACE_TIME;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
