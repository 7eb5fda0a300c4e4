//! Decodes what PostgreSQL sends. Nothing here does any I/O. It is public only for the fuzzer.
//!
//! | module | job |
//! |---|---|
//! | `pgoutput` | the messages of the stream |
//! | `row`, `value` | a row and a single value for serde |
//! | `text` | PostgreSQL's text for arrays, bytes and timestamps |

mod pgoutput;
mod row;
mod text;
mod value;

pub(super) use pgoutput::postgres_epoch;
pub use pgoutput::{Malformed, Message, TableChange, Transaction, Values, message};
pub use row::{Column, Unfit, row};
pub use value::Kind;
