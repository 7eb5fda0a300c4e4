//! The fence: the rule that decides which log entries are valid. Only the records in valid entries get a log index.
//!
//! A leader begins with a *barrier*. This control entry carries a [`Token`] that is never used twice. Every later proposal of this leader
//! carries the token and a position: 1, 2, 3, … An entry is **valid** if
//!
//! 1. its token is the same as the token of the latest barrier before it in the log,
//! 2. its term is the same as the term of this barrier, and
//! 3. its position is one higher than the position of the last valid entry (the barrier has position 0).
//!
//! If one of the leader's entries is missing from the log, the leader's later entries are not valid either, until the next barrier.
//! Replicas apply only the records in valid entries. Therefore, log indexes start at 1, have no gaps, and are the same on all replicas.
//! Consensus also adds entries of its own, but these entries do not change the log indexes. Only valid entries advance log time. (In logs
//! of release 0.1, barriers also advance log time.) The token and the position together identify one proposal. If a proposal is valid, all
//! earlier proposals with the same token are valid, too. Between the barrier and this proposal, no entry with another token is valid.
//!
//! The function [`count`] implements the whole rule. The log engine calls this function for each entry that it appends. The replica calls
//! this function for each entry that it applies. The log engine and the replica must get the same result, so the function is pure. Some
//! names and messages say that an entry *counts*: this means that the entry is valid.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::format::entry::{EntryKind, Header};
use crate::planted::{self, Bug};

/// Identifies the entries that one leader proposes after one barrier. Never used twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Token {
    /// The id of the leader's node.
    pub node: u64,
    /// The incarnation of the node's data directory.
    pub incarnation: u64,
    /// A counter that begins at a random number whenever the replica opens.
    pub counter: u64,
}

impl Token {
    /// Whether this is the empty token, which blank and membership entries carry.
    pub fn is_none(&self) -> bool {
        *self == Token::default()
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{:x}.{:x}", self.node, self.incarnation, self.counter)
    }
}

/// Identifies one proposal by the leader's token and the proposal's position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The token of the leader's barrier.
    pub token: Token,
    /// The position of the proposal: 0 for the barrier itself, then 1, 2, 3, …
    pub position: u64,
}

/// The state of the fence after an entry. This state depends only on the log up to that entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceState {
    /// The token of the latest barrier; empty before the first barrier.
    pub token: Token,
    /// The term of the latest barrier.
    pub term: u64,
    /// The position of the last valid entry after the latest barrier.
    pub position: u64,
    /// The log index of the last record in a valid entry; 0 before the first record.
    pub last_index: u64,
    /// Log time: nanoseconds since the Unix epoch, as set by the leaders. Never goes back.
    pub time: u64,
}

/// Decides whether the next entry is valid, and returns the new state. If the entry is valid and holds records, also returns the log index
/// of its first record.
///
/// Blank and membership entries change nothing. A barrier sets the position back to 0. Any other entry increases the position if it is
/// valid, and changes nothing if it is not valid. Version entries and entries with session openings can be valid, too, but they hold no
/// records and get no log index.
pub fn count(before: FenceState, header: &Header) -> (FenceState, Option<u64>) {
    match header.kind {
        EntryKind::Blank | EntryKind::Membership => (before, None),
        EntryKind::Barrier => {
            crate::sometimes!(before.position > 0, "a barrier begins a new fence");
            let after = FenceState {
                token: header.fence.token,
                term: header.term,
                position: 0,
                last_index: before.last_index,
                time: before.time.max(header.time),
            };
            (after, None)
        }
        EntryKind::Commands
        | EntryKind::Outcomes
        | EntryKind::Wake
        | EntryKind::Sessions
        | EntryKind::Version => {
            let counts = !before.token.is_none()
                && (header.fence.token == before.token || planted::is(Bug::CountByTerm))
                && header.term == before.term
                && (header.fence.position == before.position + 1 || planted::is(Bug::CountByTerm));
            if !counts {
                crate::sometimes!("an entry is invalid");
                return (before, None);
            }
            let holds_records = header.kind.holds_records();
            let records = if holds_records { header.record_count } else { 0 };
            let after = FenceState {
                position: header.fence.position,
                last_index: before.last_index + u64::from(records),
                time: before.time.max(header.time),
                ..before
            };
            (after, holds_records.then_some(before.last_index + 1))
        }
    }
}
