//! Errors of opening a log. Each error text says what to do.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::medium::ADVICE;
use thiserror::Error;

/// An error text lists at most this number of groups.
const LISTED_GROUPS_MAX: usize = 8;

/// Describes which part of one group's log is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostRange {
    /// The group.
    pub group: GroupId,
    /// The first lost log index. `None` if it is unknown.
    pub first: Option<u64>,
    /// The highest log index that is certainly lost, if any. Later log indexes may be lost, too.
    pub last: Option<u64>,
}

impl fmt::Display for LostRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} ", self.group)?;
        match (self.first, self.last) {
            (Some(first), Some(last)) => write!(f, "from log index {first} to {last} at least"),
            (Some(first), None) => write!(f, "from log index {first} on"),
            (None, Some(last)) => write!(f, "up to log index {last} at least"),
            (None, None) => write!(f, "from an unknown log index on"),
        }
    }
}

/// Formats the list of affected groups for the end of a sentence.
struct LossList<'a>(&'a [LostRange]);

impl fmt::Display for LossList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, affected) in self.0.iter().take(LISTED_GROUPS_MAX).enumerate() {
            write!(f, "{}{affected}", if at == 0 { ": " } else { ", " })?;
        }
        match self.0.len().saturating_sub(LISTED_GROUPS_MAX) {
            0 => Ok(()),
            more => write!(f, ", and {more} more groups"),
        }
    }
}

/// Reason why a log cannot be opened. The files are unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OpenError {
    /// Acknowledged data has a wrong checksum.
    #[error(
        "{} is damaged at byte {offset}, and {proof}: this copy lacks acknowledged data{}. {ADVICE}",
        path.display(),
        LossList(affected)
    )]
    Damaged {
        /// Path of the segment.
        path: PathBuf,
        /// Offset of the first damaged byte in the segment.
        offset: u64,
        /// Says how the log knows that the damaged bytes had been synced. This text is a part of the error text.
        proof: String,
        /// The lost part of each group.
        affected: Vec<LostRange>,
    },
    /// A segment is missing.
    #[error("{} is missing from the log{}. {ADVICE}", path.display(), LossList(affected))]
    Missing {
        /// Path of the segment.
        path: PathBuf,
        /// The lost part of each group.
        affected: Vec<LostRange>,
    },
    /// The log needs some entries that no segment contains.
    #[error(
        "entries {first} to {last} of group {group} are in no segment of {}: earlier segments are missing. {ADVICE}",
        dir.display()
    )]
    MissingEntries {
        /// The log's directory.
        dir: PathBuf,
        /// The group.
        group: GroupId,
        /// Raft index of the first missing entry.
        first: u64,
        /// Raft index of the last missing entry.
        last: u64,
    },
    /// The directory should contain a log, but there is none.
    #[error("there is no log in {}, though there was one. {ADVICE}", dir.display())]
    NoLog {
        /// Path of the directory.
        dir: PathBuf,
    },
    /// A file in the log's directory does not belong to this log.
    #[error("{} {reason}: put back the file that belongs there, if you have it. {ADVICE}", path.display())]
    Foreign {
        /// Path of the file.
        path: PathBuf,
        /// Says why the file does not belong to this log. This text is the end of the error text.
        reason: String,
    },
    /// A later version of Lovebird wrote this file. The file is not damaged.
    #[error("{} holds at byte {offset} {what}, which this build does not know: upgrade this node", path.display())]
    Version {
        /// Path of the file.
        path: PathBuf,
        /// Offset in the file.
        offset: u64,
        /// Names the item that this build does not know.
        what: String,
    },
    /// The data has a correct checksum, but it contradicts earlier data of the log.
    #[error("{} is inconsistent at byte {offset}: {reason}. {ADVICE}", path.display())]
    Contradiction {
        /// Path of the file.
        path: PathBuf,
        /// Offset in the file.
        offset: u64,
        /// Describes the contradiction.
        reason: String,
    },
}

impl From<OpenError> for io::Error {
    fn from(error: OpenError) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

pub(super) fn foreign(path: &Path, reason: impl Into<String>) -> OpenError {
    OpenError::Foreign { path: path.into(), reason: reason.into() }
}
