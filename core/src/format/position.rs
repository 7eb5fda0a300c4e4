//! Positions: places in a log that a program can store.
//!
//! A log index alone is not enough. After a restore from a backup, a rescue, or `lovebird groups recreate`, the same index means another
//! record. So a position also names its log, and has the log time of its record. A log with another identity *continues* a position only if
//! its record at that index has the same log time, to the nanosecond:
//!
//! | the position | the log after a restore at index 100 | result |
//! |---|---|---|
//! | 100, from the old log | begins with the same record 100 | continues with 101 |
//! | 130, from the old log | has another record 130, or none | error: the subscriber has records that are lost |
//! | 70, from the old log | has no records up to 100 | error: the subscriber lacks records that are gone |
//!
//! For the last record of a restored snapshot, any time up to that of the snapshot counts.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::format::directory::mix;
use crate::format::identity::{ClusterId, GroupId};

/// The place just after one record of one log. Store it with serde, or as text (`to_string` and `parse`). Both forms stay readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Position {
    log: u64,
    index: u64,
    time_ns: u64,
}

impl Position {
    /// The log index of the record. 0 is the beginning of the log.
    pub fn index(self) -> u64 {
        self.index
    }

    /// `time_ns` is the log time of the record, or 0 if it is not known.
    #[doc(hidden)]
    pub fn new(log: u64, index: u64, time_ns: u64) -> Position {
        Position { log, index, time_ns }
    }

    /// The identity of the log.
    #[doc(hidden)]
    pub fn log(self) -> u64 {
        self.log
    }

    /// A number that differs between positions. It never changes.
    #[doc(hidden)]
    pub fn digest(self) -> u64 {
        mix(mix(self.index) ^ self.log)
    }

    /// See [`Position::new`].
    #[doc(hidden)]
    pub fn time_ns(self) -> u64 {
        self.time_ns
    }
}

/// A revival that may lose records raises its group's term to the next multiple of this number.
pub(crate) const TERMS_PER_LIFE: u64 = 1 << 30;

/// The key that a group shows in this term. After such a revival, it is another one, because log indexes may then name other records.
pub(crate) fn key_in_term(key: u64, term: u64) -> u64 {
    if key == 0 { 0 } else { key.wrapping_add(term / TERMS_PER_LIFE).max(1) }
}

/// The identity of a group's log. A rescue or an import changes `cluster`, and a group that begins again draws another `key`.
pub(crate) fn log_identity(cluster: ClusterId, key: u64, group: GroupId) -> u64 {
    mix(mix(mix(cluster.0) ^ key) ^ u64::from(group))
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}-{:016x}", self.index, self.log, self.time_ns)
    }
}

/// A text is not a [`Position`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "invalid position: expected a text such as 17-5a1b0c2d3e4f6071-18a2b3c4d5e6f708, exactly as it was written"
)]
#[non_exhaustive]
pub struct InvalidPosition;

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Position, InvalidPosition> {
        let [index, log, time] = text.trim().split('-').collect::<Vec<_>>()[..] else {
            return Err(InvalidPosition);
        };
        // A text that was cut short must not pass for another position.
        let hex = |part: &str| u64::from_str_radix(part, 16).ok().filter(|_| part.len() == 16);
        let parsed = || Some(Position { index: index.parse().ok()?, log: hex(log)?, time_ns: hex(time)? });
        parsed().ok_or(InvalidPosition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::codec::{Bincode, Codec};

    /// Users have these in their databases.
    #[test]
    fn the_stored_forms_never_change() {
        let (position, text) = (Position::new(0xab, 17, 5), "17-00000000000000ab-0000000000000005");
        assert_eq!((position.to_string().as_str(), format!("{text}\r\n").parse()), (text, Ok(position)));
        assert_eq!(Bincode::encode(&position).unwrap(), [0xab, 17, 5]);
        assert!((0..text.len()).all(|cut| text[..cut].parse::<Position>().is_err()));
        assert_eq!(log_identity(ClusterId(1), 2, 3), 0x8e81_6b6b_2f6f_d8fe);
    }
}
