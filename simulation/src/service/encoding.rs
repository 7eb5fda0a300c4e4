//! Converts the user's values to bytes for the checker, and these bytes to text for reports.
//!
//! The checker has each value in the newest encoding of its service, whichever encoding the nodes used. So equal replies have equal bytes,
//! also while a service switches its encoding. The audit of a real cluster compares their bytes, too.
//!
//! Commands and answers may contain hash tables, whose bytes have a new order each time. So [`is_same`] compares them.

use std::fmt::Debug;

use bytes::Bytes;
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::outline::Outline;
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
pub(super) fn command_text<W: Workload>(bytes: &[u8]) -> String {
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

/// The outline of an encoded value, or `None` if it cannot be decoded.
pub(crate) fn outline<S: Service, T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<Outline> {
    Values::<S>::decode::<T>(bytes).ok().map(|value| Outline::of(&value))
}

/// Whether two encoded values are equal, whatever their encodings and the orders of their hash tables are.
pub(crate) fn is_same<S: Service, T: Serialize + DeserializeOwned>(one: &[u8], other: &[u8]) -> bool {
    one == other || outline::<S, T>(one).is_some_and(|one| Some(one) == outline::<S, T>(other))
}

/// Functions that decode values to format or compare them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Formatters {
    /// Shows a command with its id.
    pub(crate) command: fn(&[u8]) -> String,
    /// Whether two commands are equal.
    pub(crate) same_command: fn(&[u8], &[u8]) -> bool,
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
            same_command: is_same::<W::Machine, TaggedCommand<CommandOf<W>>>,
            reply: debug_text::<W::Machine, ReplyOf<W>>,
            query: debug_text::<W::Machine, QueryOf<W>>,
            answer: debug_text::<W::Machine, AnswerOf<W>>,
        }
    }
}
