//! The result of one part of the benchmark.

use lovebird_benchmark::{Goal, Table};
use serde_json::Value;

/// The results: tables for people, and JSON for programs.
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) tables: Vec<Table>,
    pub(crate) goals: Vec<Goal>,
    /// The values of the tables in full precision.
    pub(crate) figures: Value,
}
