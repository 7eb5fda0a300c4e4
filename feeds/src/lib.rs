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
//! Each folder imports only from those above it in this table.
//!
//! | folder | content |
//! |---|---|
//! | `contracts` | sinks, cursors and batches |
//! | `delivery` | feeds, their registry, the pump, its outlets and the runner |
//! | `services` | topics and tables |
//! | `streams` | sources and jobs, which are plugins of the runner |
//! | `operations` | a program's plan, the operators' calls, backups and reshapes |
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod contracts;
mod delivery;
mod services;
mod streams;
mod operations;

pub use contracts::conformance;
pub use contracts::cursor::{Cursor, InvalidCursor, ItemId, SourceId};
pub use contracts::in_memory::InMemory;
pub use contracts::sink::{Batch, CursorMoved, Sink, SinkError};
pub use contracts::sink_failure::SinkFailure;
pub use delivery::declare::{FIRST, Source, commands, events, link_replies};
pub use delivery::feed::Feed;
pub use delivery::registry::{Kind, Mode, Start};
pub use delivery::status::{FeedStatus, GroupProgress};
pub use delivery::view::{View, ViewBehind};
#[doc(hidden)]
pub use lovebird_core::ports::secret::Secret;
#[doc(hidden)]
pub use lovebird_core::service::Service;
pub use operations::live::LiveFeeds;
pub use operations::operators::FeedOperator;
#[doc(hidden)]
pub use operations::{offline, reshape};
pub use services::dead_letter::DeadLetter;
pub use services::table;
pub use services::topic::Topic;
pub use streams::{jobs, sources};

/// Runs the feeds of one process. `lovebird` uses this module; programs do not.
#[doc(hidden)]
pub mod runner {
    pub use crate::operations::node::Runner;
    pub use crate::operations::plan::Plan;
}

/// Locks a mutex whose value stays valid after a panic.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
