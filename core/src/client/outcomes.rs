//! The results of commands and queries.

use crate::error::{Cause, ProposeError};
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
