//! Separates the errors that all replicas get from the *failures* of one machine.

use std::io::{self, ErrorKind};

use rusqlite::{Error, ErrorCode, ffi};

/// The kind of the failure. `None` if the error follows from the SQL and the data alone.
pub(crate) fn kind_of(error: &Error) -> Option<ErrorKind> {
    match error.sqlite_error_code()? {
        // `Unknown` is the plain `SQLITE_ERROR`.
        ErrorCode::Unknown
        | ErrorCode::ConstraintViolation
        | ErrorCode::TypeMismatch
        | ErrorCode::TooBig
        | ErrorCode::ParameterOutOfRange
        | ErrorCode::AuthorizationForStatementDenied
        | ErrorCode::OperationInterrupted
        | ErrorCode::OperationAborted
        | ErrorCode::DatabaseLocked => None,
        ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase => Some(ErrorKind::InvalidData),
        ErrorCode::DiskFull => Some(ErrorKind::StorageFull),
        ErrorCode::OutOfMemory => Some(ErrorKind::OutOfMemory),
        _ => Some(ErrorKind::Other),
    }
}

/// Converts an error of the library's own SQL. That SQL is valid, so a missing table or a wrong type means damage.
pub(crate) fn to_io(error: Error) -> io::Error {
    let otherwise = match error.sqlite_error_code() {
        None | Some(ErrorCode::Unknown) => ErrorKind::InvalidData,
        Some(ErrorCode::CannotOpen) => {
            return io::Error::other(format!("{error}: check the permissions, or raise `ulimit -n`"));
        }
        Some(_) => ErrorKind::Other,
    };
    io::Error::new(kind_of(&error).unwrap_or(otherwise), error)
}

pub(crate) fn damaged(text: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text.into())
}

pub(crate) fn error(code: i32, text: impl Into<String>) -> Error {
    Error::SqliteFailure(ffi::Error::new(code), Some(text.into()))
}

pub(crate) fn refusal(text: impl Into<String>) -> Error {
    error(ffi::SQLITE_AUTH, text)
}

/// Keeps the first failure for good.
#[derive(Default)]
pub(crate) struct FirstFailure(std::sync::OnceLock<(ErrorKind, String)>);

impl FirstFailure {
    pub(crate) fn set(&self, kind: ErrorKind, error: &dyn ToString) {
        self.0.get_or_init(|| (kind, error.to_string()));
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        self.0.get().map_or(Ok(()), |(kind, text)| Err(io::Error::new(*kind, text.clone())))
    }
}
