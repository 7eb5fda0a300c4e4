//! The parts of the benchmark.

mod goals;

pub(crate) mod archive;
pub(crate) mod connections;
pub(crate) mod failover;
pub(crate) mod feeds;
pub(crate) mod groups;
pub(crate) mod growing;
pub(crate) mod history;
pub(crate) mod scrub;
pub(crate) mod encoding;
pub(crate) mod instructions;
pub(crate) mod keys;
pub(crate) mod libraries;
pub(crate) mod local_reads;
pub(crate) mod log;
pub(crate) mod nodes;
pub(crate) mod on_disk;
pub(crate) mod overload;
pub(crate) mod reads;
pub(crate) mod round;
pub(crate) mod skips;
pub(crate) mod snapshots;
pub(crate) mod tls;
pub(crate) mod trace;
pub(crate) mod writes;

use lovebird_benchmark::{Goal, Table};
use serde_json::Value;

/// The results of one part: tables for people, and JSON for programs.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) tables: Vec<Table>,
    pub(crate) goals: Vec<Goal>,
    /// The values of the tables in full precision.
    pub(crate) figures: Value,
}

impl Part {
    /// Joins the results of a part's rows.
    fn of_rows(name: &'static str, rows: Vec<Part>) -> Part {
        let mut all = Part { name, tables: Vec::new(), goals: Vec::new(), figures: serde_json::json!({}) };
        for row in rows {
            all.tables.extend(row.tables);
            all.goals.extend(row.goals);
            all.figures[row.name] = row.figures;
        }
        all
    }
}
