//! The one type for a request that did not succeed. Code decides by its fields, and only people read its text.
//!
//! [`refusal_wire`](super::refusal_wire) says how a refusal travels.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::format::codec::{CodecError, Fault};

/// Why a node has refused a request, or cannot tell its outcome.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("{reason}")]
#[serde(from = "(String, bool)", into = "(String, bool)")]
pub struct Refusal {
    /// The kind of the refusal.
    pub code: Code,
    /// Whether a retry may help. For example, another node may lead already, or may lead soon.
    pub retry: bool,
    /// Whether the request may take effect after all.
    pub in_doubt: bool,
    /// The reason, as a sentence for people.
    pub reason: String,
}

impl Refusal {
    /// Creates the refusal of a request that has no effect.
    pub fn new(reason: impl Into<String>, retry: bool) -> Self {
        Refusal { code: Code::Other, retry, in_doubt: false, reason: reason.into() }
    }

    /// Creates a refusal that tells the caller that a retry is useless.
    pub fn permanent(reason: impl Into<String>) -> Self {
        Refusal::new(reason, false)
    }

    /// Creates a refusal after which a retry may help.
    pub fn temporary(reason: impl Into<String>) -> Self {
        Refusal::new(reason, true)
    }

    /// Creates the answer to a request that may take effect after all.
    pub fn unknown(reason: impl Into<String>) -> Self {
        Refusal { in_doubt: true, ..Refusal::temporary(reason) }
    }

    /// Creates the refusal of a command that a group has no time for.
    pub(crate) fn overloaded() -> Self {
        let reason =
            "the group is overloaded: it gets more commands than it can apply in time; try again in a second";
        Refusal::temporary(reason).with_code(Code::Overloaded)
    }

    /// Gives the refusal a code.
    #[must_use]
    pub fn with_code(self, code: Code) -> Self {
        Refusal { code, ..self }
    }

    /// Puts `context` before the reason, and keeps all else.
    pub(crate) fn within(&self, context: &str) -> Self {
        Refusal { reason: format!("{context}: {}", self.reason), ..*self }
    }

    /// Whether a later call may succeed. A leader refuses an overload without `retry`, so that the caller learns of it at once.
    pub(crate) fn may_pass(&self) -> bool {
        self.retry || matches!(self.code, Code::SessionsFull | Code::LimitReached)
    }
}

impl From<CodecError> for Refusal {
    fn from(CodecError(reason, fault): CodecError) -> Self {
        Refusal::permanent(reason).with_code(if fault == Fault::UnfitType {
            Code::UnfitType
        } else {
            Code::Other
        })
    }
}

/// The kinds of refusals that a caller treats specially.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Code {
    /// The memory for sessions or keys is full.
    SessionsFull,
    /// The name of the group has reached one of its limits, or the disks have no room.
    LimitReached,
    /// Other jobs occupy the node's replays.
    NoReplayFree,
    /// The node does not know this named call, or its program lacks the part that answers it.
    UnknownCall,
    /// The key of the command belongs to another request.
    KeyReused,
    /// The group does not know the key of the command, but may have let it leave early.
    KeyTooOld,
    /// The client has not sent the command, because the version that it needs is not in force.
    VersionNotInForce,
    /// The group's library version has no plain or timed keys.
    NoKeysYet,
    /// A reshape has stopped or retired the group.
    Drained,
    /// The service's encoding cannot hold the type of the command.
    UnfitType,
    /// The group has just skipped an equal command.
    JustSkipped,
    /// The group has skipped many commands of this session, and takes the next ones slowly.
    Slowed,
    /// The leader has more commands than it can apply in time. Another node would not help.
    Overloaded,
    /// No caller treats this refusal specially, or only a newer build knows its code.
    Other,
}
