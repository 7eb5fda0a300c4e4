//! Decodes what PostgreSQL sends. Nothing here does any I/O. It is public only for the fuzzer.
//!
//! | module | job |
//! |---|---|
//! | `pgoutput` | the messages of the stream |
//! | `row`, `key`, `value` | a row, its primary key and a single value for serde |
//! | `stored` | the values that PostgreSQL has left out, from the stored row |
//! | `text` | PostgreSQL's text for arrays, bytes and timestamps |

mod key;
mod pgoutput;
mod row;
mod stored;
mod text;
mod value;

pub(super) use key::key;
pub(super) use pgoutput::postgres_epoch;
pub use pgoutput::{Malformed, Message, RowEdit, SentColumn, TableChange, Transaction, Values, message};
pub use row::{Column, Unfit, row};
pub(super) use row::{completed_row, ignores, row_without};
pub use value::Kind;
