//! A replicated state in [`redb`]. Set `type Store = RedbStore` in a `DiskStateMachine`, and use tables of any key and value types.
//!
//! # Rules for a service
//!
//! - Create each table in `migrate`, by opening it. A query cannot open a table that does not exist.
//! - Your own [`redb::Key`] and [`redb::Value`] types must encode equal values as equal bytes. A `HashMap` does not.
//! - In a loop that may be long, call [`Transaction::check_limits`] or [`View::check_limits`]. Otherwise the node can end
//!   the call only when it opens a table, or when its changes overflow the cache.
//! - Avoid commands that reach a limit while they overflow the cache. The node then opens the store again, and the queries,
//!   exports and backups that run at that moment fail.
//! - Decide nothing by a table's `stats`. Pages differ between replicas.
//!
//! # Files and limits
//!
//! | what | how |
//! |---|---|
//! | `state.redb` | an ordinary redb file. Open only a copy: a write by another program counts as damage |
//! | `export-synced` | the last header that was synced, so that a start notices if redb would go back |
//! | `state.checksums` | a checksum for each page. Every read verifies it, so damage reaches neither the service nor another node |
//! | memory | a cache of 32 MiB for each group, and up to 16 MiB for its commands and replies since the last sync |
//! | disk | while an export or a query runs, redb keeps the pages that commands replace. It reuses them afterwards |
//! | spare space | with a policy for failed commands, keep 32 MiB spare for each busy group. A group books room for its cache, or else writes the cache after each command. That takes some milliseconds, and 16 MiB of memory. Only Linux does the latter |
//! | start after a crash | reads redb's map of free pages, not the data. With debug assertions, redb visits all pages |
//! | image | the rows, not the file. `RedbStore::import` makes a database of the result of `lovebird unpack` |

mod access;
mod cache;
mod describe;
mod errors;
mod files;
mod holes;
mod image;
mod job;
mod limits;
mod page_set;
mod store;
mod table;
mod timers;
mod untyped;

pub use access::{Transaction, View};
pub use redb;
pub use store::RedbStore;
