//! Feeds. Each row starts its own clusters, so `--only feeds --feed-rows link,kill` measures some rows alone.
//!
//! A row fails if a record is lost, repeated or out of order. A slow result is only a missed goal.

pub(super) mod control;
pub(super) mod writer;

mod rate;
mod link;
mod delay;
mod readers;
mod memory;
mod kill;
mod idle;

use std::path::Path;

use clap::ValueEnum;
use futures_util::{StreamExt, TryStreamExt, stream};
use lovebird_benchmark::Spread;

use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;

/// A measurement of the part `feeds`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FeedsRow {
    /// Writes and wakes of feeds without work.
    Idle,
    /// Kills the node that runs a feed.
    Kill,
    /// A feed and a subscription read the same log.
    Rate,
    /// A link and a client write the same records.
    Link,
    /// The time from a write's reply to its delivery.
    Delay,
    /// Writes beside 100 subscribers that never read.
    Readers,
    /// Memory of a feed with a backlog of 100 MB and of 1 GB.
    Memory,
}

/// Measures these rows, or all rows if `rows` is empty.
pub(crate) async fn measure(dir: &Path, scale: &Scale, rows: &[FeedsRow]) -> Outcome<Part> {
    let wanted = FeedsRow::value_variants().iter().filter(|row| rows.is_empty() || rows.contains(row));
    let parts = stream::iter(wanted).then(|row| async move {
        eprintln!("feeds: {row:?}");
        let dir = dir.join(format!("{row:?}"));
        let part = match row {
            FeedsRow::Idle => idle::measure(&dir, scale).await,
            FeedsRow::Kill => kill::measure(&dir, scale).await,
            FeedsRow::Rate => rate::measure(&dir, scale).await,
            FeedsRow::Link => link::measure(&dir, scale).await,
            FeedsRow::Delay => delay::measure(&dir, scale).await,
            FeedsRow::Readers => readers::measure(&dir, scale).await,
            FeedsRow::Memory => memory::measure(&dir, scale).await,
        };
        part.map_err(|error| format!("feeds, {row:?}: {error}"))
    });
    Ok(Part::of_rows("feeds", parts.try_collect().await?))
}

pub(super) fn median(rounds: &[f64]) -> f64 {
    Spread::of(rounds).median
}
