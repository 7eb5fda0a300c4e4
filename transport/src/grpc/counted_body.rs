//! Counts the bytes of a request body while they arrive.
//!
//! tonic buffers a message until it is complete. So a caller could fill the memory with the first parts of large messages that never end.
//! This count prevents that.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use lovebird_core::ports::budget::{Account, Reservation};
use lovebird_core::ports::transport::TransportError;
use tonic::Status;
use tonic::body::Body;

use super::status::to_status;

/// Length of the gRPC prefix of a message: one byte for a flag, and four bytes for the message's length.
const PREFIX_BYTES: usize = 5;

/// A request body. The arriving bytes count towards the memory that the connection may use.
pub(super) struct CountedBody {
    body: Body,
    message: Message,
    /// Memory held for the incomplete message.
    held: Reservation,
    account: Account,
}

/// Progress of a message that is still arriving.
#[derive(Debug, Default)]
struct Message {
    prefix: [u8; PREFIX_BYTES],
    bytes: usize,
}

impl Message {
    /// Counts newly arrived bytes. After that, [`Message::bytes`] is the number of arrived bytes of the incomplete message, or 0 if all
    /// messages are complete.
    fn take(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let missing = match self.bytes {
                0..PREFIX_BYTES => PREFIX_BYTES - self.bytes,
                _ => self.length() - self.bytes,
            };
            let (next, rest) = bytes.split_at(missing.min(bytes.len()));
            if self.bytes < PREFIX_BYTES {
                self.prefix[self.bytes..self.bytes + next.len()].copy_from_slice(next);
            }
            self.bytes += next.len();
            if self.bytes >= PREFIX_BYTES && self.bytes == self.length() {
                self.bytes = 0;
            }
            bytes = rest;
        }
    }

    /// Length of the message with its prefix.
    fn length(&self) -> usize {
        let [_, length @ ..] = self.prefix;
        PREFIX_BYTES + u32::from_be_bytes(length) as usize
    }
}

impl CountedBody {
    pub(super) fn new(body: Body, account: &Account) -> Self {
        CountedBody {
            body,
            message: Message::default(),
            held: account.hold_unchecked(0),
            account: account.clone(),
        }
    }
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            self.message.take(data);
            let bytes = self.message.bytes;
            if !self.held.resize(bytes) {
                return Poll::Ready(Some(Err(to_status(TransportError::Refused(self.account.refuse())))));
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use lovebird_core::ports::budget::{Budget, EACH_BYTES};

    use super::*;

    #[test]
    fn messages_are_counted_for_any_chunk_size() {
        let mut stream = Vec::new();
        for length in [0_u32, 1, 7, 300] {
            stream.push(0);
            stream.extend(length.to_be_bytes());
            stream.extend(vec![9; length as usize]);
        }
        for cut in 1..stream.len() {
            let mut message = Message::default();
            stream.chunks(cut).for_each(|bytes| message.take(bytes));
            assert_eq!(message.bytes, 0);
            message.take(&[0, 0, 0, 1, 0, 5, 5]);
            assert_eq!(message.bytes, 7);
        }
    }
    #[test]
    fn incomplete_messages_stay_within_the_budget() {
        let account = Budget::new(0).account();
        // The prefix announces 131,072 bytes; only some of them follow.
        let begun = |bytes| Body::new(format!("\0\0\u{2}\0\0{}", "a".repeat(bytes)));
        let mut fits = CountedBody::new(begun(EACH_BYTES - 100), &account);
        let next =
            |body: &mut CountedBody| Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(next(&mut fits), Poll::Ready(Some(Ok(_)))));
        assert_eq!(account.held(), EACH_BYTES - 95);
        let mut another = CountedBody::new(begun(1_000), &account);
        assert!(matches!(next(&mut another), Poll::Ready(Some(Err(_)))));
        drop(fits);
        assert_eq!(account.held(), 0);
    }
}
