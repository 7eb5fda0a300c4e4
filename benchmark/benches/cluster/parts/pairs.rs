//! Compares the writes over HTTP of two clusters that take turns. The first one is the baseline.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use lovebird_benchmark::{Goal, Spread, Table, grouped, times};

use super::goals::at_least;
use super::writes::interleaved_each;
use crate::load::{ClosedLoop, Mix};
use crate::scale::Scale;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::batches::{Batches, ITEMS};
use crate::systems::server::Servers;

/// What each request carries, and the number of connections.
#[derive(Clone, Copy)]
pub(super) enum Load {
    Commands(usize),
    Batches(usize),
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Load::Commands(1) => write!(f, "single commands, 1 connection"),
            Load::Commands(connections) => write!(f, "single commands, {connections} connections"),
            Load::Batches(connections) => write!(f, "batches of {ITEMS}, {connections} connections"),
        }
    }
}

/// The writes per second of both clusters, in each round.
pub(super) struct Compared {
    what: String,
    baseline: Vec<f64>,
    other: Vec<f64>,
}

impl Compared {
    /// Measures both clusters, and then ends them.
    pub(super) async fn measure(
        what: String,
        pair: [Servers; 2],
        load: Load,
        dir: &Path,
        scale: &Scale,
    ) -> Outcome<Compared> {
        eprintln!("{what}");
        let (callers, items) = match load {
            Load::Commands(connections) => (connections, 1.0),
            Load::Batches(connections) => (connections, f64::from(ITEMS)),
        };
        let subjects = pair.map(|servers| -> Box<dyn Subject> {
            match load {
                Load::Commands(_) => Box::new(RunningSystem::new(servers, dir)),
                Load::Batches(_) => {
                    Box::new(RunningSystem::new(Batches { servers, keeps_replies: true }, dir))
                }
            }
        });
        let mix = Mix::writes(100);
        let mut loads: Vec<(&dyn Subject, Clients, usize)> = Vec::new();
        for subject in &subjects {
            let warm_up = ClosedLoop { callers, mix, warm_up: scale.slice / 2, time: Duration::ZERO };
            subject.closed(Clients::Each, warm_up).await?;
            loads.push((&**subject, Clients::Each, callers));
        }
        let rows = interleaved_each(&loads, mix, scale).await?;
        let writes = |at: usize| rows[at].rates.iter().map(|rate| rate * items).collect::<Vec<f64>>();
        Ok(Compared { what, baseline: writes(0), other: writes(1) })
    }

    /// The median rates of the baseline and of the other cluster.
    pub(super) fn medians(&self) -> [f64; 2] {
        [Spread::of(&self.baseline).median, Spread::of(&self.other).median]
    }

    /// Creates a goal: the other cluster must reach `ratio` times the rate of the baseline, which `whose` names.
    pub(super) fn goal(&self, whose: &str, ratio: f64) -> Goal {
        let [baseline, other] = self.medians();
        at_least(&self.what, whose, ratio, other, baseline)
    }
}

/// A row for each comparison. `names` has the columns of the baseline and of the other cluster.
pub(super) fn table(title: String, names: [&str; 2], rows: &[Compared]) -> Table {
    let mut table = Table::new(title, &["writes/s", names[0], names[1], "ratio", "in single rounds"]);
    for row in rows {
        let [baseline, other] = row.medians();
        let ratios: Vec<f64> =
            row.other.iter().zip(&row.baseline).map(|(other, base)| other / base).collect();
        let Spread { min, max, .. } = Spread::of(&ratios);
        let range = format!("{} to {}", times(min), times(max));
        table.row([row.what.clone(), grouped(baseline), grouped(other), times(other / baseline), range]);
    }
    table
}
