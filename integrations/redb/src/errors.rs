//! Sorts redb's errors into damage, failures of the disk, and faults of the service.

use std::error::Error;
use std::io;

use redb::{CursorError, StorageError, TableError};

pub(crate) fn damaged(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.into())
}

pub(crate) fn copy_of(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

pub(crate) fn to_io(error: redb::Error) -> io::Error {
    match error {
        redb::Error::Io(error) => error,
        // This crate has never written an older format.
        redb::Error::Corrupted(_) | redb::Error::UpgradeRequired(_) => damaged(error.to_string()),
        _ => io::Error::other(error.to_string()),
    }
}

/// The failure of the store that `error` itself reports, if any.
pub(crate) fn failure_of(error: &(dyn Error + 'static)) -> Option<io::Error> {
    let storage = match (error.downcast_ref(), error.downcast_ref()) {
        (Some(TableError::Storage(storage)), _) | (_, Some(CursorError::Storage(storage))) => Some(storage),
        _ => error.downcast_ref(),
    };
    match (storage, error.downcast_ref()) {
        (Some(StorageError::Io(error)), _) | (_, Some(redb::Error::Io(error))) => Some(copy_of(error)),
        (Some(StorageError::Corrupted(text)), _) | (_, Some(redb::Error::Corrupted(text))) => {
            Some(damaged(text))
        }
        (Some(StorageError::PreviousIo), _) | (_, Some(redb::Error::PreviousIo)) => {
            Some(io::Error::other(error.to_string()))
        }
        _ => None,
    }
}
