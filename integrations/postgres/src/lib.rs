//! PostgreSQL for Lovebird.
//!
//! - [`Postgres`] is a sink. It writes each item of a feed into PostgreSQL, exactly once.
//! - [`rows`] declares a source. It brings the rows and the changes of a table into a log, exactly once.
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod connect;
mod failures;
mod settings;
mod sink;
mod source;

pub use sink::{Params, Postgres, Writes};
#[doc(hidden)]
pub use source::decode;
pub use source::{TablePosition, TableRows, rows};
pub use tokio_postgres;
