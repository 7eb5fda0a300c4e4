//! PostgreSQL for Lovebird.
//!
//! - [`Postgres`] is a sink. It writes each item of a feed into PostgreSQL, exactly once.
//! - [`mirror`] declares a source that keeps a replicated table equal to one of PostgreSQL.
//! - [`rows`] declares a source that brings the rows and the changes of a table into a log, exactly once.
//! - `Load`, with the feature `schemas`, makes a table from the schema of a feed's records, and fills it through the sink.
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod clear_password;
mod connect;
mod connection_string;
mod failures;
mod hosts;
mod pool;
mod settings;
mod cursors;
mod sink;
#[cfg(feature = "schemas")]
mod load;
mod source;
mod tls;

pub use connect::{Destination, destination_of};
#[cfg(feature = "schemas")]
pub use load::Load;
pub use sink::{Params, Postgres, Writes};
#[doc(hidden)]
pub use source::decode;
pub use source::{Mirror, TablePosition, TableRows, mirror, rows, rows_with_memory};
pub use tokio_postgres;
