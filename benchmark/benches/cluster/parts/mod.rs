//! The parts of the benchmark.

mod goals;
mod pairs;

pub(crate) mod archive;
pub(crate) mod batches;
pub(crate) mod connections;
pub(crate) mod defaults;
pub(crate) mod distance;
pub(crate) mod failover;
pub(crate) mod failures;
pub(crate) mod fixed_rate;
pub(crate) mod groups;
pub(crate) mod instructions;
pub(crate) mod keys;
pub(crate) mod ledger;
pub(crate) mod libraries;
pub(crate) mod loads;
pub(crate) mod log;
pub(crate) mod log_server;
pub(crate) mod nodes;
pub(crate) mod on_disk;
pub(crate) mod reads;
pub(crate) mod reshape;
pub(crate) mod round;
pub(crate) mod snapshots;
pub(crate) mod tls;
pub(crate) mod trace;
pub(crate) mod wide;
pub(crate) mod writes;

use lovebird_benchmark::{Goal, Table};

/// The results of one part.
#[derive(Clone, Debug, Default)]
pub(crate) struct Part {
    pub(crate) tables: Vec<Table>,
    pub(crate) goals: Vec<Goal>,
}

impl Part {
    /// Joins the results of a part's rows.
    fn of_rows(rows: impl IntoIterator<Item = Part>) -> Part {
        let mut all = Part::default();
        for row in rows {
            all.tables.extend(row.tables);
            all.goals.extend(row.goals);
        }
        all
    }
}
