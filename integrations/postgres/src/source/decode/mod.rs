//! Decodes what PostgreSQL sends. Nothing here does any I/O. It is public only for the fuzzer.
//!
//! | module | job |
//! |---|---|
//! | `pgoutput` | the messages of the stream, and the rows of the copy |
//! | `budget`, `forecast` | bound the memory of a decoded row |
//! | `row`, `key`, `value` | a row, its primary key and a single value for serde |
//! | `stored`, `tape` | the values that PostgreSQL has left out, from the stored row |
//! | `exact` | JSON that a `serde_json::Value` holds without a loss |
//! | `text` | PostgreSQL's text for arrays, bytes and timestamps |

mod budget;
mod exact;
mod forecast;
mod key;
mod pgoutput;
mod row;
mod stored;
mod tape;
mod text;
mod value;

pub(super) use budget::Budget;
pub(super) use key::key;
pub(super) use pgoutput::{CHANGE_HEAD_BYTES, Outline, outline, postgres_epoch, selected_row};
pub use pgoutput::{Malformed, Message, RowEdit, SentColumn, TableChange, Transaction, Values, message};
pub use row::{Column, Unfit, row};
pub(super) use row::{SHOWN_BYTES_MAX, completed_row, ignores, row_within, row_without, skips};
pub use value::Kind;
