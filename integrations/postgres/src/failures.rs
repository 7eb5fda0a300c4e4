//! Tells the feed what an error of PostgreSQL means. The first two characters of an SQLSTATE are its class.

use lovebird_feeds::{SinkError, SinkFailure};
use tokio_postgres::Error;

/// An error of the user's statements, or of the commit that checks their deferred constraints.
pub(crate) fn of_items(error: Error) -> SinkError {
    match error.code().and_then(|state| state.code().get(..2)) {
        // Invalid data, a violated constraint, and a view's check option.
        Some("22" | "23" | "44") => SinkFailure::bad_record(error).into(),
        // A limit of the server, such as the size of an index's row.
        Some("54") => SinkFailure::send_less(error).into(),
        // The connection, a standby, a deadlock, resources, a lock, a shutdown, and the server's system.
        Some("08" | "25" | "40" | "53" | "55" | "57" | "58") => of_server(error),
        None if error.is_closed() => of_server(error),
        _ => error.into(),
    }
}

/// Whether a table does not accept a row: because of a column's type, a constraint, a policy or a trigger.
pub(crate) fn is_rejection(error: &Error) -> bool {
    matches!(error.code().and_then(|state| state.code().get(..2)), Some("22" | "23" | "42" | "P0"))
}

/// An error for which no item can be to blame.
pub(crate) fn of_server(error: impl Into<SinkError>) -> SinkError {
    SinkFailure::try_later(error).into()
}
