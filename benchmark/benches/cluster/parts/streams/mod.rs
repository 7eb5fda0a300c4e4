//! Topics, tables, jobs and the port for Kafka's clients. Each row starts its own clusters, so `--only streams --stream-rows kcat` measures
//! one row alone.
//!
//! A row fails if a record is lost, repeated or out of order. A slow result is only a missed goal.

mod topic;
mod table;
mod reprocessing;
mod kcat;
mod webhook;

use std::path::Path;

use clap::ValueEnum;
use futures_util::{StreamExt, TryStreamExt, stream};
use lovebird_benchmark::{Spread, Table, grouped};
use serde_json::json;

use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;

/// A measurement of the part `streams`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum StreamsRow {
    /// A topic and the plain log take the same batches.
    Topic,
    /// The bytes for a new reader of a table whose keys were written once, or 100 times.
    Table,
    /// A job's new version and a link read the same log. Also live writes during reprocessing.
    Reprocessing,
    /// `kcat` and a subscription read the same topic.
    Kcat,
    /// A webhook delivers a backlog to receivers with limits.
    Webhook,
}

/// Measures these rows, or all rows if `rows` is empty.
pub(crate) async fn measure(dir: &Path, scale: &Scale, rows: &[StreamsRow]) -> Outcome<Part> {
    let wanted = StreamsRow::value_variants().iter().filter(|row| rows.is_empty() || rows.contains(row));
    let parts = stream::iter(wanted).then(|row| async move {
        eprintln!("streams: {row:?}");
        let dir = dir.join(format!("{row:?}"));
        let part = match row {
            StreamsRow::Topic => topic::measure(&dir, scale).await,
            StreamsRow::Table => table::measure(&dir, scale).await,
            StreamsRow::Reprocessing => reprocessing::measure(&dir, scale).await,
            StreamsRow::Kcat => kcat::measure(&dir, scale).await,
            StreamsRow::Webhook => webhook::measure(&dir, scale).await,
        };
        part.map_err(|error| format!("streams, {row:?}: {error}"))
    });
    Ok(Part::of_rows("streams", parts.try_collect().await?))
}

/// The order in which two sides are measured in a round.
fn turns(round: usize) -> [usize; 2] {
    [round % 2, 1 - round % 2]
}

/// A row's results without its goals. Each line has a label, and a value from each round.
fn results(name: &'static str, title: &str, lines: &[(&str, &[f64])]) -> Part {
    let (mut table, mut figures) = (Table::new(title, &["what", "median", "min to max"]), json!({}));
    for &(what, rounds) in lines {
        let Spread { median, min, max } = Spread::of(rounds);
        table.row([what.to_owned(), grouped(median), format!("{} to {}", grouped(min), grouped(max))]);
        figures[what] = json!(rounds);
    }
    Part { name, tables: vec![table], goals: Vec::new(), figures }
}
