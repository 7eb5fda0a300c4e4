//! Refuses a proposal for which the node has no memory, and keeps its stream open.
//!
//! If the stream ended, the sender could not tell which of its commands have had an effect. Nor may the proposal wait unread: a few waiting
//! streams would fill the window of their connection, and stop the one whose turn it is. So the server drops all but the head of the
//! message, and answers the id that it finds there.

use std::task::Poll;

use futures_util::stream::{self, StreamExt};
use lovebird_core::ports::budget::BUSY;
use lovebird_core::ports::transport::{Outcome, ProposeReply, Refusal, Replies};
use tokio::sync::mpsc;

use crate::wire::{Message, Wire};

/// The id of a proposal ends within this many bytes of its message.
pub(super) const HEAD_BYTES: usize = 32;

/// A sender that leaves more refusals unread loses its stream.
pub(super) const UNREAD_MAX: usize = 1024;

/// Protobuf's keys of `ProposeMessage.request` and `ProposeRequest.id`.
const REQUEST_KEY: u8 = 0x12;
const ID_KEY: u8 = 0x08;

/// Returns `None` if these bytes do not begin a proposal. Protobuf writes fields in the order of their numbers, and omits a zero.
pub(super) fn proposal_id(head: &[u8]) -> Option<u64> {
    let mut rest = head.strip_prefix(&[REQUEST_KEY])?;
    prost::encoding::decode_varint(&mut rest).ok()?;
    match rest.strip_prefix(&[ID_KEY]) {
        Some(mut id) => prost::encoding::decode_varint(&mut id).ok(),
        None => Some(0),
    }
}

/// Adds a refusal for each of the `ids` to the node's replies.
pub(super) fn with_refusals(mut replies: Replies<Message>, mut ids: mpsc::Receiver<u64>) -> Replies<Message> {
    stream::poll_fn(move |cx| match ids.poll_recv(cx) {
        Poll::Ready(Some(id)) => {
            let outcome = Outcome::NotCommitted(Refusal::temporary(BUSY));
            Poll::Ready(Some(Ok(ProposeReply { id, outcome }.into_message())))
        }
        Poll::Ready(None) | Poll::Pending => replies.poll_next_unpin(cx),
    })
    .boxed()
}
