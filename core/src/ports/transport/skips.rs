//! The messages about a record that cannot be applied.

use serde::{Deserialize, Serialize};

use crate::format::skip::{FailureKind, RecordId, Verdict};

/// A question to a member about one committed record.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Inquiry {
    pub(crate) record: RecordId,
    /// The raft index of the record's entry.
    pub(crate) raft_index: u64,
    pub(crate) demand: Demand,
}

/// What an [`Inquiry`] asks a member to do before it answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Demand {
    Nothing,
    /// Promise not to apply the record, if you can prove that you never did.
    ProvenPromise,
    /// Promise it even without a proof.
    AnyPromise,
}

/// A member's answer to an [`Inquiry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Testimony {
    /// The record is skipped.
    Skipped(Verdict),
    /// The record has taken effect, and somebody may have seen that.
    Passed,
    /// The member has just applied the record, and is about to show its effect.
    Passing,
    /// The member has not applied the record, but its settings allow no promise.
    Unguarded,
    /// The member's state does not have the record's effect.
    Open {
        /// How the record has failed on this member, if it has.
        failure: Option<FailureKind>,
        /// Whether the member can prove that no earlier run has shown the effect.
        is_proven: bool,
        /// Whether the member will not apply the record. That is durable if the inquiry has demanded it.
        has_promised: bool,
    },
}

/// A record that a replica could not apply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailedRecord {
    /// The record's log index.
    pub index: u64,
    /// How it has failed, if this replica knows.
    pub failure: Option<FailureKind>,
    /// Whether the group has skipped it. Otherwise the replica waits before it.
    pub is_skipped: bool,
}
