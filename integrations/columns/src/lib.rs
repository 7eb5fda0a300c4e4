//! The columns and rows that a JSON Schema gives a table. `lovebird-postgres` and `lovebird-sqlite` build their loads on
//! this crate. Programs do not use it, and its API can change in any release.
//!
//! **The schema only says which columns to create.** A row is made of the record as its writer has encoded it, and of the
//! columns that the table has at that moment. So an older build also loads the fields that it does not know.
//!
//! | module | job |
//! |---|---|
//! | `value`, `record` | read the items of a feed without their Rust type |
//! | `kind`, `limit` | the types of columns, and which values they hold |
//! | `names`, `dialect` | names and types in each database |
//! | `schema`, `layout` | which parts of a record get a column |
//! | `table` | the statements that create, extend and write a table |
//! | `identity` | notices that a table was dropped and created again |
//! | `proof` | checks a table that was restored or copied |
//! | `rows`, `misfit` | the rows of a batch, or why the feed must stop |
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod value;
mod record;
mod kind;
mod limit;
mod names;
mod dialect;
mod schema;
mod layout;
mod table;
mod identity;
mod proof;
mod rows;
mod misfit;
#[cfg(test)]
mod tests;

pub use dialect::Dialect;
pub use identity::Identity;
pub use kind::Cell;
pub use layout::Layout;
pub use misfit::Misfit;
pub use proof::Proof;
pub use record::{Item, Record, changes, records};
pub use rows::Rows;
pub use schemars::JsonSchema;
pub use table::{Column, Table};
