//! A replicated SQL database with the HTTP API of rqlite.

mod messages;
mod script;
mod rebuilds;
mod runner;
mod service;
pub mod load;
pub mod http;

pub use messages::{Command, Outcome, Request, Rows, Statement, Value};
pub use service::{Database, MAX_RESULT_BYTES, MAX_STEPS};
