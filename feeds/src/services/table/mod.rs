//! Tables: sorted maps whose changelog is compacted by key. Programs use this module as `lovebird::tables`.
//!
//! Each row keeps the log index of its last write, its *version*. A new reader notes the log's end, scans the rows up to that version, and
//! then follows the events. With the end at 3:
//!
//! | record | the reader gets it |
//! |---|---|
//! | 1: `a = 1` | never: record 3 has replaced it |
//! | 2: `b = 1` | from the scan, unless record 4 comes first |
//! | 3: `a = 2` | from the scan |
//! | 4: `b = 2` | from the log |
//!
//! So the reader gets the log's changes in their order, without some that were replaced. The nodes keep nothing for a scan.
//!
//! | module | job |
//! |---|---|
//! | `key`, `packed`, `command`, `query` | the types and their bytes |
//! | `schemas` | their JSON Schemas |
//! | `rules` | what steps and queries do |
//! | `chunks`, `services` | the map in memory, and the two state machines |
//! | `client`, `pages`, `changelog` | the typed client |
//! | `source` | the changelog for feeds |

mod changelog;
mod chunks;
mod client;
mod command;
pub(crate) mod key;
mod packed;
mod pages;
mod query;
mod rules;
#[cfg(feature = "schemas")]
mod schemas;
mod services;
mod source;

pub use changelog::{Bookmark, Changelog, ChangelogError};
pub use client::TableClient;
pub use command::{Outcome, Step};
pub use key::TableKey;
pub use packed::{Change, Row};
pub use pages::Pages;
pub use query::{Answer, Query};
pub use rules::{TableStore, Visit};
pub use services::{AnyTable, DiskTable, InStore, Table};
pub use source::changes;
#[doc(hidden)]
pub use source::live_rows;
