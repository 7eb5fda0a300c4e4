//! The numbers of commands that a *link* sends from one group's log into another group.
//!
//! The target group stores a cursor for each link, and its leader admits only the command that follows this cursor. So each command enters
//! the log once and in order, however many pumps send it. Unlike a session, a cursor never expires.
//!
//! A command of a link has these bits in the [`Number`] of its record:
//!
//! | field | bits | content |
//! |---|---:|---|
//! | session | 2 | both set. No session has such an id |
//! | | 46 | the link |
//! | | 16 | the number of the link's earlier commands in this group: bits 16 to 31 |
//! | window | 16 | the same: bits 0 to 15 |
//! | sequence | 48 | the log index of the source's record that has caused the command |

use serde::{Deserialize, Serialize};

use super::record::Number;

const MARK: u64 = 0b11 << 62;

/// Identifies a link within its target group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LinkId(u64);

impl LinkId {
    /// Takes the id from a hash.
    pub fn from_hash(hash: u64) -> LinkId {
        LinkId((super::directory::mix(hash) | MARK) >> 16)
    }

    /// The link of a record. `None` if the record belongs to a session, or to nothing.
    #[inline]
    pub(crate) fn of(number: Number) -> Option<LinkId> {
        (number.session >= MARK).then_some(LinkId(number.session >> 16))
    }
}

/// How far a link has come in one target group. The default is a link that has sent nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkCursor {
    /// The source's log index of the last command.
    pub index: u64,
    /// Number of commands with that log index.
    pub within: u64,
    /// Number of all commands.
    pub total: u64,
}

impl LinkCursor {
    /// The number of the next command, which the source's record `index` has caused.
    pub(crate) fn next(self, link: LinkId, index: u64) -> Number {
        let [high, low] = [(self.total >> 16) as u16, self.total as u16];
        Number { session: link.0 << 16 | u64::from(high), sequence: index, window: low }
    }

    /// Moves past a command that the source's record `index` has caused.
    pub(crate) fn advance(&mut self, index: u64) {
        let within = if index == self.index { self.within + 1 } else { 1 };
        *self = LinkCursor { index, within, total: self.total + 1 };
    }
}
