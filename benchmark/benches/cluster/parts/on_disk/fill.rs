//! A fourth node gets the store, from an idle cluster and under load. The yardstick is a plain copy of the store's file.

use std::path::Path;
use std::time::Duration;

use lovebird_benchmark::{Latencies, mebibytes, times};

use super::Column;
use crate::files::remove;
use crate::load::{Mix, OpenLoop, paced, paced_during};
use crate::parts::goals::{at_most, seconds};
use crate::scale::Scale;
use crate::system::{Outcome, until};
use crate::systems::on_disk::{Database, DiskCluster, Inserter, VALUE_BYTES};
use crate::systems::{statuses, take_snapshots};

const TIME: Comparison = Comparison {
    fill_row: "filling a replica of an idle cluster",
    copy_row: "a synced copy of the file",
    ratio_row: "the fill, to the copy",
    ratio_max: 3.0,
};

const LATENCY: Comparison = Comparison {
    fill_row: "p99 of writes beside the fill",
    copy_row: "p99 beside a plain copy at the same rate",
    ratio_row: "the p99 beside the fill, to that beside the copy",
    ratio_max: 1.5,
};

/// A copy at a fixed rate disturbs the writes evenly, so it ends after this time.
const SLOW_COPY_MAX: Duration = Duration::from_secs(15);

/// Twice the records that a node keeps after a snapshot. Only a smoke run has fewer, and fills its node from the log.
const PURGED_FROM: u64 = 20_000;

/// `copy` is a free path on the nodes' disk.
pub(super) async fn measure<D: Database>(
    cluster: &mut DiskCluster,
    column: &mut Column,
    copy: &Path,
    scale: &Scale,
) -> Outcome<()> {
    // With a whole log, the leader would send no image.
    take_snapshots(cluster.addresses()).await?;
    until("the nodes have purged their logs", async || {
        Ok(statuses(cluster.addresses())
            .await?
            .iter()
            .all(|status| status.first > 1 || status.last < PURGED_FROM))
    })
    .await?;
    column.add("the store's file by then", mebibytes(cluster.store().await?.bytes as f64));
    let mut fills = Fills { cluster, column, copy, scale };
    // This comes first, because a disk can stay slow for seconds after a large file was deleted.
    fills.writes_alone::<D>().await?;
    fills.when_idle().await?;
    fills.under_load::<D>().await
}

fn p99(latencies: Latencies) -> f64 {
    latencies.percentile(99.0).as_secs_f64()
}

/// A time that is measured for a fill and for a copy: the names of its rows, and its goal.
struct Comparison {
    fill_row: &'static str,
    copy_row: &'static str,
    ratio_row: &'static str,
    ratio_max: f64,
}

impl Comparison {
    /// Takes the seconds of each round.
    fn report(&self, column: &mut Column, fills: Vec<f64>, copies: Vec<f64>) {
        let fill = column.add_time(self.fill_row, fills.into_iter());
        let copy = column.add_time(self.copy_row, copies.into_iter());
        column.add(self.ratio_row, times(fill / copy));
        column.goals.push(at_most(self.fill_row, self.copy_row, self.ratio_max, [fill, copy], seconds));
    }
}

struct Fills<'a> {
    cluster: &'a mut DiskCluster,
    column: &'a mut Column,
    copy: &'a Path,
    scale: &'a Scale,
}

impl Fills<'_> {
    fn load(&self, warm_up: Duration, time: Duration) -> OpenLoop {
        OpenLoop { rate: self.scale.on_disk.writes_per_second, mix: Mix::writes(VALUE_BYTES), warm_up, time }
    }

    async fn writes_alone<D: Database>(&mut self) -> Outcome<()> {
        let inserter = Inserter::<D>::new(self.cluster);
        let steady = self.load(self.scale.warm_up, self.scale.slice * 5);
        let mut acknowledged = Vec::new();
        let mut alone = Vec::new();
        for _ in 0..self.scale.rounds {
            alone.push(p99(paced(&inserter, steady, &mut acknowledged).await?));
        }
        self.column.add_time("p99 of writes without a fill", alone.into_iter());
        Ok(())
    }

    async fn when_idle(&mut self) -> Outcome<()> {
        let Fills { cluster, column, copy, scale } = self;
        let store = cluster.store().await?;
        let mut fills = Vec::new();
        let mut copies = Vec::new();
        for _ in 0..scale.long_rounds {
            // The fill comes first, so that no copy has warmed the page cache for it.
            fills.push(cluster.add_node().await?.as_secs_f64());
            cluster.remove_added_node().await?;
            copies.push(store.copy(copy, store.bytes, None).await?.as_secs_f64());
            remove(copy)?;
        }
        TIME.report(column, fills, copies);
        Ok(())
    }

    async fn under_load<D: Database>(&mut self) -> Outcome<()> {
        let endless = self.load(Duration::ZERO, Duration::MAX);
        let Fills { cluster, column, copy, scale } = self;
        let store = cluster.store().await?;
        let inserter = Inserter::<D>::new(cluster);
        let mut acknowledged = Vec::new();
        let mut fills = Vec::new();
        let mut beside_fill = Vec::new();
        let mut beside_copy = Vec::new();
        for _ in 0..scale.long_rounds {
            let (latencies, took) =
                paced_during(&inserter, endless, &mut acknowledged, cluster.add_node()).await?;
            fills.push(took.as_secs_f64());
            beside_fill.push(p99(latencies));
            cluster.remove_added_node().await?;

            let time = took.min(SLOW_COPY_MAX);
            let copying =
                store.copy(copy, (store.bytes as f64 * time.div_duration_f64(took)) as u64, Some(time));
            beside_copy.push(p99(paced_during(&inserter, endless, &mut acknowledged, copying).await?.0));
            remove(copy)?;
        }
        column.add_time("filling a replica under load", fills.into_iter());
        LATENCY.report(column, beside_fill, beside_copy);
        Ok(())
    }
}
