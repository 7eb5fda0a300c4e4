//! The results of commands and queries.

use crate::error::{Cause, ProposeError};
use crate::format::position::Position;
use crate::format::reply::first_reply;
use crate::format::skip::SKIPPED_REPLY;
use crate::service::Service;
use crate::service::encoding::Values;

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed<R> {
    /// Log index of the command.
    pub index: u64,
    /// The reply of the state machine.
    pub reply: R,
}

/// The result of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answered<A> {
    /// The log index at which the state was read.
    pub index: u64,
    /// The answer.
    pub answer: A,
}

/// An answer, and the position of the state that it shows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Positioned<A> {
    /// The answer.
    pub answer: A,
    /// [`Client::outputs_after`](super::Client::outputs_after) and [`Client::subscribe_after`](super::Client::subscribe_after)
    /// continue here, with the first record that the answer does not include.
    pub position: Position,
}

/// Decodes the reply to one command.
pub(super) fn decode_reply<S: Service>(
    index: u64,
    batch: &[u8],
) -> Result<Committed<S::Reply>, ProposeError> {
    let disagree = |reason: String| ProposeError::Codec { index: Some(index), reason };
    match first_reply(batch) {
        Some(Ok(bytes)) => match Values::<S>::decode_response(bytes) {
            Ok(reply) => Ok(Committed { index, reply }),
            Err(error) => Err(disagree(format!("the reply cannot be decoded: {error}"))),
        },
        Some(Err(reason)) if reason == SKIPPED_REPLY => Err(ProposeError::NotCommitted {
            reason: format!("{reason} (record {index})"),
            cause: Cause::Skipped,
        }),
        Some(Err(reason)) => Err(disagree(reason)),
        None => Err(disagree("the reply arrived incomplete".to_owned())),
    }
}
