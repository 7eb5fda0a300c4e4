//! Converts the user's values to bytes for the checker, and these bytes to text for reports.

use std::fmt::Debug;

use bytes::Bytes;
use lovebird_core::format::codec::{Bincode, Codec};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::TaggedCommand;
use crate::workload::{AnswerOf, CommandOf, QueryOf, ReplyOf, Workload};

/// # Panics
/// If the value cannot be encoded. In production, clients cannot propose such a value.
pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    match Bincode::encode(value) {
        Ok(bytes) => bytes.into(),
        Err(error) => panic!("cannot encode a value of the workload: {error}"),
    }
}

/// Decodes a value, and returns it as text.
fn debug_text<T: DeserializeOwned + Debug>(bytes: &[u8]) -> String {
    match Bincode::decode::<T>(bytes) {
        Ok(value) => format!("{value:?}"),
        Err(error) => format!("{} bytes that cannot be decoded ({error})", bytes.len()),
    }
}

/// Decodes a command, and returns it as text. A wake has no bytes.
fn command_text<T: DeserializeOwned + Debug>(bytes: &[u8]) -> String {
    if bytes.is_empty() { "a wake".to_owned() } else { debug_text::<TaggedCommand<T>>(bytes) }
}

/// Functions that decode values and format them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Formatters {
    /// Shows a command with its tag.
    pub(crate) command: fn(&[u8]) -> String,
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
            command: command_text::<CommandOf<W>>,
            reply: debug_text::<ReplyOf<W>>,
            query: debug_text::<QueryOf<W>>,
            answer: debug_text::<AnswerOf<W>>,
        }
    }
}
