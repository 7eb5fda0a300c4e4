//! A fourth node gets an image of the store. Inserts arrive at a fixed rate until it has caught up.

use std::time::{Duration, Instant};

use lovebird_benchmark::{Goal, Table, duration, grouped, times};
use serde_json::json;

use super::footprint::Footprint;
use crate::load::{Mix, OpenLoop, paced, paced_during};
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::on_disk::{Database, DiskCluster, Inserter, VALUE_BYTES};

/// Goal for the p99 latency during the fill, as a multiple of that before it.
const GOAL: f64 = 3.0;

/// Goal for the p99 latency before the fill, as a multiple of the median.
const TAIL_GOAL: f64 = 5.0;

pub(super) async fn measure<D: Database>(
    cluster: &mut DiskCluster,
    megabytes: u64,
    scale: &Scale,
) -> Outcome<Part> {
    let (name, inserter, mut acknowledged) = (D::NAME, Inserter::<D>::new(cluster), Vec::new());
    let rate = scale.on_disk.writes_per_second;
    let load = OpenLoop { rate, mix: Mix::writes(VALUE_BYTES), warm_up: scale.warm_up, time: scale.idle };
    let before = paced(&inserter, load, &mut acknowledged).await?;

    // With a whole log, the leader needs no image. Only a smoke run is that short.
    let statuses = lovebird::operate(cluster.addresses()).statuses().await;
    let is_purged = statuses.iter().all(|(_, status)| status.as_ref().is_ok_and(|status| status.first > 1));
    eprintln!("{name}: filling a new node");
    let (begun, endless) =
        (Instant::now(), OpenLoop { warm_up: Duration::ZERO, time: Duration::MAX, ..load });
    let fill = async { cluster.add_node().await.map(|()| begun.elapsed()) };
    let (during, took) = paced_during(&inserter, endless, &mut acknowledged, fill).await?;
    let [p99_before, p99_during] = [&before, &during].map(|latencies| latencies.percentile(99.0));
    eprintln!("{name}: filled in {took:.1?}, p99 from {p99_before:.1?} to {p99_during:.1?}");
    let footprint = Footprint::at_rest(cluster, scale).await?;

    let mut table = Table::new(
        format!("on disk, {name}: {} inserts a second, while a new node gets {megabytes} MB", grouped(rate)),
        &["when", "p50", "p99", "p99.9", "max"],
    );
    for (when, latencies) in [("before", &before), ("meanwhile", &during)] {
        let cells = [50.0, 99.0, 99.9, 100.0].map(|percent| duration(latencies.percentile(percent)));
        table.row([when.to_owned()].into_iter().chain(cells));
    }
    let ([memory, ..], source) = (footprint.cells(), if is_purged { "a full snapshot" } else { "the log" });
    table.note(format!(
        "The new node caught up from {source} in {}. The highest memory use of any node was {memory}.",
        duration(took)
    ));
    let ratio = p99_during.div_duration_f64(p99_before);
    let latency = Goal {
        figure: format!("{name}: p99 of writes while a new node is filled"),
        goal: format!("at most {} that before", times(GOAL)),
        measured: format!("{} ({} to {})", times(ratio), duration(p99_during), duration(p99_before)),
        met: ratio <= GOAL,
    };
    let tail_ratio = p99_before.div_duration_f64(before.percentile(50.0));
    let tail = Goal {
        figure: format!("{name}: p99 of steady writes"),
        goal: format!("at most {} the median", times(TAIL_GOAL)),
        measured: times(tail_ratio),
        met: tail_ratio <= TAIL_GOAL,
    };
    let goals = vec![tail, latency, footprint.disk_goal(format!("{name}: disk at rest after that"))];
    let figures = json!({
        "took_s": took.as_secs_f64(),
        "p99_before_s": p99_before.as_secs_f64(),
        "p99_during_s": p99_during.as_secs_f64(),
        "footprint": footprint,
    });
    Ok(Part { name: "fill", tables: vec![table], goals, figures })
}
