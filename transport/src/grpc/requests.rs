//! Cuts the body of a request into messages, and counts each message while it arrives.
//!
//! Each message has a buffer of its own, so an open stream keeps no memory between two messages. tonic's buffer would stay as large as the
//! largest message.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use http_body::Body as HttpBody;
use lovebird_core::ports::budget::{Account, Reservation};
use lovebird_core::ports::transport::TransportError;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::{Code, Status};

use super::busy::{self, HEAD_BYTES};
use super::codec::PREFIX_BYTES;
use super::status::to_status;

/// A buffer grows to at most this multiple of the bytes that have arrived. So a prefix alone reserves nothing.
const GROWTH: usize = 8;

/// The messages of a request. They end after the first error.
pub(super) struct Requests {
    /// `None` after the end.
    body: Option<Body>,
    /// What is left of the last frame.
    rest: Bytes,
    prefix: [u8; PREFIX_BYTES],
    prefix_bytes: usize,
    message: Vec<u8>,
    /// The bytes of the message that have arrived.
    arrived: usize,
    /// Whether the message has found no room. Then `message` keeps only its head.
    is_dropped: bool,
    /// Takes the ids of dropped proposals. Without it, a message that finds no room ends the call.
    refused: Option<mpsc::Sender<u64>>,
    message_bytes_max: usize,
    /// Memory held for the incomplete message.
    held: Reservation,
    account: Account,
}

impl Requests {
    pub(super) fn new(body: Body, message_bytes_max: usize, account: &Account) -> Self {
        Requests {
            body: Some(body),
            rest: Bytes::new(),
            prefix: [0; PREFIX_BYTES],
            prefix_bytes: 0,
            message: Vec::new(),
            arrived: 0,
            is_dropped: false,
            refused: None,
            message_bytes_max,
            held: account.hold_unchecked(0),
            account: account.clone(),
        }
    }

    /// Returns the ids of the proposals that find no room from now on. See [`busy`].
    pub(super) fn drop_proposals_without_room(&mut self) -> mpsc::Receiver<u64> {
        let (refused, ids) = mpsc::channel(busy::UNREAD_MAX);
        self.refused = Some(refused);
        ids
    }

    /// Takes bytes from `rest`. Returns the message if they complete it.
    fn take(&mut self) -> Result<Option<Bytes>, Status> {
        let part = self.rest.split_to(self.rest.len().min(PREFIX_BYTES - self.prefix_bytes));
        self.prefix[self.prefix_bytes..][..part.len()].copy_from_slice(&part);
        self.prefix_bytes += part.len();
        if self.prefix_bytes < PREFIX_BYTES {
            return Ok(None);
        }
        let [flag, length @ ..] = self.prefix;
        let (length, max) = (u32::from_be_bytes(length) as usize, self.message_bytes_max);
        if flag != 0 {
            return Err(Status::invalid_argument("the request is compressed, or is no gRPC message"));
        }
        if length > max {
            return Err(Status::out_of_range(format!(
                "the message is too large: it has {length} bytes; at most {max} are allowed"
            )));
        }
        let part = self.rest.split_to(self.rest.len().min(length - self.arrived));
        self.arrived += part.len();
        if self.arrived < length && !self.is_dropped && !self.book(length) {
            if self.refused.is_none() {
                return Err(to_status(TransportError::refusal(self.account.refuse())));
            }
            self.is_dropped = true;
            self.message.truncate(HEAD_BYTES);
            self.message.shrink_to_fit();
        }
        self.keep(&part, length);
        if self.arrived < length {
            return Ok(None);
        }
        self.prefix_bytes = 0;
        self.arrived = 0;
        self.held.clear();
        let message = std::mem::take(&mut self.message);
        if std::mem::take(&mut self.is_dropped) {
            return self.refuse(&message).map(|()| None);
        }
        Ok(Some(message.into()))
    }

    /// Holds what has arrived of a message of this length, or all of it in the overdraft. Holds nothing if neither has room.
    fn book(&mut self, length: usize) -> bool {
        self.held.bytes() >= length || self.held.resize(self.arrived) || self.held.overdraw(length)
    }

    /// Adds the part that has just arrived to a message of this length.
    fn keep(&mut self, part: &[u8], length: usize) {
        if self.is_dropped {
            let missing = HEAD_BYTES - self.message.len();
            return self.message.extend_from_slice(&part[..part.len().min(missing)]);
        }
        if self.arrived > self.message.capacity() {
            self.message.reserve_exact(length.min(self.arrived * GROWTH) - self.message.len());
        }
        self.message.extend_from_slice(part);
    }

    /// Has the dropped message with this head answered. Fails if it is no proposal, or if the sender reads no answers.
    fn refuse(&self, head: &[u8]) -> Result<(), Status> {
        let reason = self.account.refuse();
        match (busy::proposal_id(head), &self.refused) {
            (Some(id), Some(refused)) if refused.try_send(id).is_ok() => Ok(()),
            _ => Err(to_status(TransportError::refusal(reason))),
        }
    }

    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            while !self.rest.is_empty() {
                if let Some(message) = self.take()? {
                    return Poll::Ready(Ok(Some(message)));
                }
            }
            let Some(body) = &mut self.body else { return Poll::Ready(Ok(None)) };
            match ready!(Pin::new(body).poll_frame(cx)) {
                Some(Ok(frame)) => self.rest = frame.into_data().unwrap_or_default(),
                Some(Err(status)) if status.code() == Code::Cancelled => return Poll::Ready(Ok(None)),
                Some(Err(status)) => return Poll::Ready(Err(status)),
                None if self.prefix_bytes == 0 => return Poll::Ready(Ok(None)),
                None => return Poll::Ready(Err(Status::internal("the request ends within a message"))),
            }
        }
    }
}

impl Stream for Requests {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(self.poll_message(cx));
        if !matches!(next, Ok(Some(_))) {
            (self.body, self.rest, self.message) = Default::default();
            self.held.clear();
        }
        Poll::Ready(next.transpose())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::convert::Infallible;

    use futures_util::{FutureExt, StreamExt};
    use http_body::Frame;
    use lovebird_core::ports::budget::{Budget, EACH_BYTES};

    use super::*;
    use crate::proto;

    /// A body that never ends.
    struct Pieces(VecDeque<Bytes>);

    impl HttpBody for Pieces {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            self.0.pop_front().map_or(Poll::Pending, |piece| Poll::Ready(Some(Ok(Frame::data(piece)))))
        }
    }

    fn requests(bytes: &[u8], cut: usize, account: &Account) -> Requests {
        Requests::new(
            Body::new(Pieces(bytes.chunks(cut).map(Bytes::copy_from_slice).collect())),
            1 << 20,
            account,
        )
    }

    #[test]
    fn messages_are_whole_and_counted_for_any_chunk_size() {
        let messages = [0, 1, 7, 300, 0].map(|length| vec![9; length]);
        let mut stream = messages
            .each_ref()
            .map(|bytes| [&[0], &(bytes.len() as u32).to_be_bytes()[..], bytes].concat())
            .concat();
        stream.extend([0, 0, 0, 1, 0, 5, 5]);
        for cut in 1..stream.len() {
            let account = Budget::new(0).account();
            let mut requests = requests(&stream, cut, &account);
            for message in &messages {
                assert_eq!(requests.next().now_or_never().unwrap().unwrap().unwrap(), message[..]);
                assert_eq!((requests.message.capacity(), account.held()), (0, 0));
            }
            assert!(requests.next().now_or_never().is_none());
            assert_eq!(account.held(), 2);
        }
    }

    #[test]
    fn incomplete_messages_stay_within_the_budget() {
        let account = Budget::new(0).account();
        // The prefix announces 131,072 bytes; only some of them follow.
        let begun = |bytes| requests(format!("\0\0\u{2}\0\0{}", "a".repeat(bytes)).as_bytes(), 999, &account);
        let mut fits = begun(EACH_BYTES - 100);
        assert!(fits.next().now_or_never().is_none());
        assert_eq!(account.held(), EACH_BYTES - 100);
        let mut overdrawn = begun(1_000);
        assert!(overdrawn.next().now_or_never().is_none());
        assert!(matches!(begun(1_000).next().now_or_never(), Some(Some(Err(_)))));
        drop(fits);
        assert_eq!(account.held(), 0);
    }

    #[test]
    fn a_proposal_without_room_is_refused_by_its_id_and_the_stream_goes_on() {
        let proposal = |id: u64, bytes: usize| {
            let batch = vec![7_u8; bytes].into();
            let request = proto::ProposeRequest { id, timeout_ms: 9, run: batch, ..Default::default() };
            let kind = Some(proto::propose_message::Kind::Request(request));
            prost::Message::encode_to_vec(&proto::ProposeMessage { kind })
        };
        let framed = |message: &[u8]| [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat();
        let small = proposal(5, 10);
        for id in [0, 1, 300, u64::MAX] {
            for cut in [3, 20, 32 << 10] {
                let budget = Budget::new(0);
                let mut overdraft = budget.account().hold_unchecked(0);
                assert!(overdraft.overdraw(EACH_BYTES));
                let stream = [framed(&proposal(id, 2 * EACH_BYTES)), framed(&small)].concat();
                let mut requests = requests(&stream, cut, &budget.account());
                let mut ids = requests.drop_proposals_without_room();
                assert_eq!(requests.next().now_or_never().unwrap().unwrap().unwrap(), small[..]);
                assert_eq!(ids.try_recv().ok(), Some(id));
                assert!(ids.try_recv().is_err());
                assert_eq!(budget.held(), EACH_BYTES);
            }
        }
    }
}
