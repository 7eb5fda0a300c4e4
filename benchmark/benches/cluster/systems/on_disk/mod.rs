//! Replicated databases with one table: Lovebird with SQLite or redb, and hiqlite. For the part `libraries`, Lovebird and hashicorp/raft
//! follow the same orders with a state in memory.

// Inside a node's process.
mod orders;
mod node;
mod sqlite;
mod redb;
mod memory;

// Inside the benchmark's process.
mod program;
mod cluster;
mod client;

use std::ops::Range;

use lovebird::DiskStateMachine;

pub(crate) use self::redb::Redb;
use crate::system::Outcome;
pub(crate) use client::Inserter;
pub(crate) use cluster::DiskCluster;
pub(crate) use memory::MEMORY;
pub(crate) use node::{DiskNodeOptions, run};
pub(crate) use orders::VALUE_BYTES;
pub(crate) use program::{GO_PACKAGES, Program};
pub(crate) use sqlite::Sqlite;

/// Size of a value that [`Database::generate`] makes. Such a row fills one page in both stores.
pub(crate) const LARGE_VALUE_BYTES: u64 = 4_000;

/// A service that can hold a table of values by id.
pub(crate) trait Database: DiskStateMachine + Default {
    /// The name in the tables and on a node's command line.
    const NAME: &'static str;

    /// Creates the table.
    fn create() -> Self::Command;
    /// Adds one row.
    fn insert(id: u64, value: Vec<u8>) -> Self::Command;
    /// Adds rows with large random values. Each replica computes them, so they do not pass through the log.
    fn generate(ids: Range<u64>) -> Self::Command;
    /// Fails if the service has refused a command, for example because an id was taken.
    fn check(reply: Self::Reply) -> Outcome<()>;

    /// Asks for one value.
    fn select(id: u64) -> Self::Query;
    /// Reads the answer to [`Database::select`].
    fn value_in(answer: Self::Answer) -> Outcome<Option<Vec<u8>>>;
    /// Asks for the number of rows.
    fn count() -> Self::Query;
    /// Reads the answer to [`Database::count`].
    fn count_in(answer: Self::Answer) -> Outcome<u64>;
}
