//! SQLite for Lovebird.
//!
//! - [`SqliteStore`] holds the state of a service on disk. [`Connection`] says which SQL that service can use.
//! - [`Sqlite`] is a sink. It writes each item of a feed into a SQLite file, exactly once.
//! - `Load`, with the feature `schemas`, makes a table from the schema of a feed's records, and fills it through the sink.
#![forbid(unsafe_code)]

mod store;
mod sql;
mod failure;
mod limits;
mod temporary;
mod sink;
#[cfg(feature = "schemas")]
mod load;
mod table;
mod job;

use std::sync::{Mutex, MutexGuard, PoisonError};

#[cfg(feature = "schemas")]
pub use load::Load;
pub use rusqlite;
pub use sink::Sqlite;
pub use sql::{Connection, Statement, split_statements, split_words};
pub use store::{SqliteStore, Transaction, View};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
