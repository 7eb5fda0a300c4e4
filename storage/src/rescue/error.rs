//! Errors of surveys, rescues and imports.

use std::io;
use std::path::Path;

use lovebird_core::error::StartError;
use thiserror::Error;

/// Error of a survey, a rescue or an import.
#[derive(Debug, Error)]
pub enum RescueError {
    /// The directory is in use, is not a data directory, or cannot be read. Nothing was changed.
    #[error(transparent)]
    Directory(#[from] StartError),
    /// The directory is not suitable. A survey or a rescue needs a directory with usable data. An import needs an empty directory. Nothing
    /// was changed.
    #[error("the data directory {directory} {reason}")]
    Unusable {
        /// The directory.
        directory: String,
        /// Gives the reason and says what to do. In the error message, this text follows the directory's name.
        reason: String,
    },
    /// The snapshot file is damaged, is not a snapshot, or cannot be read.
    #[error("{0}: cannot import this file, export the snapshot again or choose another one")]
    Snapshot(io::Error),
    /// The arguments contradict each other. Nothing was changed.
    #[error("{0}")]
    Config(String),
    /// The disk failed, so the rescue or the import may be unfinished. No node starts from an unfinished directory. To finish the work,
    /// repair the disk and run the same call again.
    #[error("{}", describe_failure(.0))]
    Disk(io::Error),
}

fn describe_failure(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::StorageFull => {
            format!("the disk is full: {error}; free some space and run the same again")
        }
        _ => format!("the disk failed: {error}; repair it and run the same again"),
    }
}

pub(super) fn unusable(path: &Path, reason: impl Into<String>) -> RescueError {
    RescueError::Unusable { directory: path.display().to_string(), reason: reason.into() }
}
