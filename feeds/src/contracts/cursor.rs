//! What a sink stores or passes on: cursors and ids. Their texts never change.

use std::fmt;
use std::hash::Hasher;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lovebird_core::format::position::Position;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// One group of one feed. A sink stores one cursor for each. Its text, such as `reports/3`, has at most 80 ASCII characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SourceId {
    feed: Arc<str>,
    group: u32,
}

impl SourceId {
    pub(crate) fn new(feed: &str, group: u32) -> Self {
        SourceId { feed: feed.into(), group }
    }

    /// The name of the feed.
    pub fn feed(&self) -> &str {
        &self.feed
    }

    /// The number of the group within its name. 0 for the first state machine.
    pub fn group(&self) -> u32 {
        self.group
    }

    /// Identifies the feed, or with a `salt` one of its parts.
    pub(crate) fn digest(&self, salt: &[u8]) -> u64 {
        let mut hasher = fnv::FnvHasher::default();
        hasher.write(&[self.feed.as_bytes(), b"/", salt].concat());
        hasher.finish()
    }
}

impl fmt::Display for SourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.feed, self.group)
    }
}

/// How far a sink has come in one group. Store it with serde, or as text (`to_string` and `parse`) of at most 80 ASCII characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[doc(alias("offset"))]
pub struct Cursor {
    /// Grows with each reset. The cursor of an earlier epoch says nothing about the present one.
    pub(crate) epoch: u64,
    pub(crate) position: Position,
}

impl Cursor {
    /// The place after the last delivered record.
    pub fn position(self) -> Position {
        self.position
    }

    /// Whether an operator has reset the feed before this cursor.
    #[doc(hidden)]
    pub fn is_after_reset(self) -> bool {
        self.epoch > 0
    }

    /// Whether no reset lies between two cursors.
    #[doc(hidden)]
    pub fn is_of_same_reset(self, other: Cursor) -> bool {
        self.epoch == other.epoch
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.epoch, self.position)
    }
}

/// A text is not a [`Cursor`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the stored cursor is damaged: expected a text such as 0:17-5a1b0c2d3e4f6071-18a2b3c4d5e6f708")]
#[non_exhaustive]
pub struct InvalidCursor;

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Cursor, InvalidCursor> {
        let (epoch, position) = text.trim().split_once(':').ok_or(InvalidCursor)?;
        let cursor = || Some(Cursor { epoch: epoch.parse().ok()?, position: position.parse().ok()? });
        cursor().ok_or(InvalidCursor)
    }
}

/// Identifies one command or event of one feed. It is the same at each delivery, so its text can serve as an idempotency key. A record that
/// takes the place of another one after a restore has another id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ItemId {
    pub(crate) feed: u32,
    pub(crate) group: u32,
    pub(crate) index: u64,
    pub(crate) number: u32,
    pub(crate) term: u64,
    pub(crate) time_ns: u64,
}

impl ItemId {
    /// The number of the source's group within its name.
    pub fn group(self) -> u32 {
        self.group
    }

    /// The log index of the record.
    pub fn index(self) -> u64 {
        self.index
    }

    /// Counts the items of one record, from 0.
    pub fn number(self) -> u32 {
        self.number
    }

    /// The term of the record. 0 for an item of a state.
    pub fn term(self) -> u64 {
        self.term
    }

    /// The log time of the record. The Unix epoch for an item of a state.
    pub fn time(self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_nanos(self.time_ns)
    }
}

impl fmt::Display for ItemId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}-{}-{}-{}-{:x}", self.feed, self.group, self.index, self.number, self.time_ns)
    }
}
