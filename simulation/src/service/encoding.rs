//! Converts the user's values to bytes for the checker, and these bytes to text for reports.
//!
//! The checker has each value in the newest encoding of its service, whichever encoding the nodes used. So equal values have equal bytes,
//! also while a service switches its encoding.

use std::fmt::Debug;

use bytes::Bytes;
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::TaggedCommand;
use crate::workload::{AnswerOf, CommandOf, QueryOf, ReplyOf, Workload};

/// # Panics
/// If the value cannot be encoded. In production, clients cannot propose such a value.
pub(crate) fn encode<S: Service>(value: &impl Serialize) -> Bytes {
    match Values::<S>::encode(Values::<S>::NEWEST, value) {
        Ok(bytes) => bytes.into(),
        Err(error) => panic!("cannot encode a value of the workload: {error}"),
    }
}

/// Decodes a value, and returns it as text.
fn debug_text<S: Service, T: DeserializeOwned + Debug>(bytes: &[u8]) -> String {
    match Values::<S>::decode::<T>(bytes) {
        Ok(value) => format!("{value:?}"),
        Err(error) => format!("{} bytes that cannot be decoded ({error})", bytes.len()),
    }
}

/// Decodes a command, and returns it as text. A wake has no bytes.
fn command_text<W: Workload>(bytes: &[u8]) -> String {
    match decode_command::<W::Machine>(bytes) {
        Some(command) => format!("{:?} ({})", command.content, command.name),
        None if bytes.is_empty() => "a wake".to_owned(),
        None => debug_text::<W::Machine, TaggedCommand<CommandOf<W>>>(bytes),
    }
}

/// Decodes a command with its tag.
pub(crate) fn decode_command<S: Service>(bytes: &[u8]) -> Option<TaggedCommand<S::Command>> {
    Values::<S>::decode(bytes).ok()
}

fn from_log<S: Service>(payload: Bytes) -> Bytes {
    if !Values::<S>::DESCRIBES {
        return payload;
    }
    decode_command::<S>(&payload).map_or(payload, |command| encode::<S>(&command))
}

/// Functions that decode values and format them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Formatters {
    /// Shows a command with its id.
    pub(crate) command: fn(&[u8]) -> String,
    /// Converts a record of a node's log to the checker's encoding.
    pub(crate) from_log: fn(Bytes) -> Bytes,
    /// Shows a reply.
    pub(crate) reply: fn(&[u8]) -> String,
    /// Shows a query.
    pub(crate) query: fn(&[u8]) -> String,
    /// Shows an answer.
    pub(crate) answer: fn(&[u8]) -> String,
}

impl Formatters {
    pub(crate) fn of<W: Workload>() -> Formatters {
        Formatters {
            command: command_text::<W>,
            from_log: from_log::<W::Machine>,
            reply: debug_text::<W::Machine, ReplyOf<W>>,
            query: debug_text::<W::Machine, QueryOf<W>>,
            answer: debug_text::<W::Machine, AnswerOf<W>>,
        }
    }
}
