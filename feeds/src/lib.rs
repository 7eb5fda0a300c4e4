//! Lovebird's feeds: other systems and other groups live off a log. Programs use this crate as `lovebird::feeds`, and its guide is
//! `lovebird::guide::feeds`.
//!
//! A [`Source`] and a destination make a [`Feed`]:
//!
//! | call | delivers | who stores the cursor |
//! |---|---|---|
//! | [`Source::exactly_once`] | into a [`Sink`] | the sink, with the effect |
//! | [`Source::at_least_once`] | to any function, with a stable [`ItemId`] | the cluster |
//! | [`Source::link`] | exactly once into other groups | those groups, unseen by their state machine |
//! | [`Source::view`] | exactly once into a [`Sink`] on each node | the sink |
//!
//! # How it works
//!
//! One rule gives exactly-once: **the cursor is stored with the effect, and only if the stored cursor is the one that the batch follows.**
//! So a *pump* needs no state: it reads the cursor, follows the log, and delivers. Two pumps at once break no promise. Choosing the
//! leader of the source group for this work only saves effort.
//!
//! | module | job |
//! |---|---|
//! | `source`, `feed`, `sink`, `view` | what a program declares |
//! | `pump` | the loop for one feed and one group |
//! | `sink_failure`, `dead_letters` | why a delivery has failed, and where bad records go |
//! | `outlets` | the kinds of delivery |
//! | `isolation` | the thread that runs a feed's own code |
//! | `registry` | an ordinary state machine with the names, checkpoints and operators' orders |
//! | `beginnings` | another one, with the commands with which links begin |
//! | `sources` | feeds in reverse, from an outside system into a log |
//! | `reshape` | carries feeds and jobs into a reshaped cluster |
//! | `runner` | starts and stops the pumps of one process, and tells its node what to hold |
//! | `operators` | status and changes |
//! | `topic`, `table`, `jobs` | ready-made state machines. `scan` is a place among the rows of a table |
//! | `offline` | links and jobs without a cluster, for `lovebird::check` |
//! | `backup` | the records that the backups of release 0.2.1 carry |
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod backup;
mod beginnings;
pub mod conformance;
mod cursor;
mod dead_letters;
mod feed;
mod in_memory;
mod isolation;
pub mod jobs;
#[doc(hidden)]
pub mod offline;
mod on_one_node;
mod operators;
mod outlets;
mod place;
mod pump;
mod registry;
#[doc(hidden)]
pub mod reshape;
#[doc(hidden)]
pub mod runner;
mod scan;
#[cfg(madsim)]
mod simulated;
mod sink;
mod sink_failure;
mod source;
pub mod sources;
pub mod table;
mod topic;
mod view;

pub use cursor::{Cursor, InvalidCursor, ItemId, SourceId};
pub use dead_letters::DeadLetter;
pub use feed::Feed;
pub use in_memory::InMemory;
#[doc(hidden)]
pub use lovebird_core::service::Service;
pub use operators::{FeedOperator, FeedStatus, GroupProgress};
pub use registry::{Kind, Mode, Start};
pub use sink::{Batch, CursorMoved, Sink, SinkError};
pub use sink_failure::SinkFailure;
pub use source::{FIRST, Source, commands, events, link_replies};
pub use topic::Topic;
pub use view::{View, ViewBehind};

/// Locks a mutex whose value stays valid after a panic.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
