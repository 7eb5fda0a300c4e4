//! Sources bring the changes of an outside system into a log. Programs use this module as `lovebird::sources`.
//!
//! The node that leads the first group repeats three steps:
//!
//! 1. It asks the [`Connector`] for the changes after the stored position, and turns them into commands.
//! 2. It *stages* these commands in the group `lovebird.sources`, in one record with the new position.
//! 3. It sends them to the target's groups, as a link does. Meanwhile, it begins the next step 1, unless the batch is large.
//!
//! A node that takes over begins with step 3. So no change is read twice after it was staged, and neither the outside
//! system nor the user's functions need to be deterministic.
//!
//! | module | job |
//! |---|---|
//! | `connector`, `mirror`, `feed` | what a program implements and declares |
//! | `reader` | hides the connector's types, and runs it on a thread of its own |
//! | `completion` | completes updates from the stored rows, between steps 1 and 2 |
//! | `staging` | the state machine with the positions, the last batches and the operators' orders |
//! | `target` | step 3 |
//! | `rows` | reads a target that is a table |
//! | `worker` | the loop, its retries, resets and removal. `worker::table` has the steps that only a table needs |
//! | `plugin` | how the sources join the runner of the feeds |
//! | `operators`, `retained` | status, metrics and orders |
//!
//! # A reset into a table
//!
//! The table keeps its rows, because readers and joins need them. The worker stores the last log index of each group,
//! and the new copy overwrites the rows. When the copy is complete, a row whose version is not above that index is
//! *stale*: the outside table no longer has it. The worker then deletes the stale rows, a page at a time.
//!
//! # Invariants
//!
//! - A batch is staged only if it follows the staged one. So two workers at once break no promise.
//! - Only a reset replaces a batch that the target does not have whole.
//! - A connector is only ever given a position that is committed.

mod completion;
mod connector;
mod feed;
mod mirror;
pub(crate) mod operators;
mod reader;
mod retained;
mod rows;
pub(crate) mod staging;
mod target;
mod worker;
pub(crate) mod plugin;

pub use connector::{Changes, Connector, Lost, RowChange, SourceError};
pub use feed::{Incoming, SourceFeed, connect};
pub use mirror::{KeyedChange, Patch};
#[doc(hidden)]
pub use staging::SOURCES_NAME;
