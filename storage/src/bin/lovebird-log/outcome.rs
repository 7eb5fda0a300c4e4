//! Results of the tool.

use std::fmt;
use std::io;
use std::process::ExitCode;

use lovebird_storage::log::OpenError;

/// The exit code of the tool. The exit code says how serious the worst problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    /// 0: no problems.
    Good,
    /// 1: the log ends with an unfinished write. If a node is running, the node may still be writing this data.
    Torn,
    /// 2: a file is damaged, missing or in the wrong place.
    Damaged,
    /// 3: the data could not be read, or a newer version wrote it.
    Unreadable,
}

impl Outcome {
    /// Returns the outcome for a log that a node cannot open. `refusal` is the reason.
    pub(crate) fn of(refusal: &OpenError) -> Outcome {
        match refusal {
            // The data is not damaged, but this build is too old to read it.
            OpenError::Version { .. } => Outcome::Unreadable,
            _ => Outcome::Damaged,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Outcome::Good => "good",
            Outcome::Torn => "torn",
            Outcome::Damaged => "damaged",
            Outcome::Unreadable => "unseen",
        }
    }
}

impl From<Outcome> for ExitCode {
    fn from(outcome: Outcome) -> ExitCode {
        ExitCode::from(outcome as u8)
    }
}

/// Reason why the tool has no result.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The data could not be inspected. The text is a sentence that gives the reason.
    Read(String),
    /// The result could not be printed.
    Output(io::Error),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Read(text) => f.write_str(text),
            Failure::Output(error) => write!(f, "cannot print the result: {error}"),
        }
    }
}

/// Converts an error of the disk. Do not use this conversion if printing fails: return [`Failure::Output`] instead.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Read(format!("cannot read the directory: {error}"))
    }
}
