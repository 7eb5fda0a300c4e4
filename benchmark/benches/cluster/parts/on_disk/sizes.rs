//! Restart, memory and disk space with stores of several sizes. Each size gets a new cluster and the same single inserts.

use std::path::Path;
use std::time::{Duration, Instant};

use lovebird_benchmark::{Goal, Spread, Table, duration, grouped, mebibytes, times};
use serde::Serialize;
use serde_json::json;

use super::fill;
use super::footprint::Footprint;
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::on_disk::{Database, DiskCluster, Inserter, Program};

/// Goal for a restart with the largest store, as a multiple of that with the smallest.
const RESTART_RATIO_MAX: f64 = 1.5;

/// Goals for the memory with the largest store: as a multiple of that with the second largest, and in bytes.
const MEMORY_RATIO_MAX: f64 = 1.2;
const MEMORY_BYTES_MAX: u64 = 300 << 20;

/// The results with one size.
#[derive(Debug, Serialize)]
struct Size {
    megabytes: u64,
    /// For each restart, the time until the node has opened its log and its store.
    open_s: Vec<f64>,
    /// For each restart, the time until the node has caught up and answered a linearizable read.
    ready_s: Vec<f64>,
    footprint: Footprint,
}

pub(super) async fn measure<D: Database>(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let (mut sizes, mut parts) = (Vec::new(), Vec::new());
    for &megabytes in &scale.on_disk.sizes_mb {
        let mut cluster = DiskCluster::start(dir, Program::Lovebird(D::NAME)).await?;
        sizes.push(measure_size::<D>(&mut cluster, megabytes, scale).await?);
        if sizes.len() == scale.on_disk.sizes_mb.len() {
            parts.push(report(D::NAME, &sizes, scale));
            parts.push(fill::measure::<D>(&mut cluster, megabytes, scale).await?);
        }
        eprintln!("{}: counting the rows", D::NAME);
        cluster.check_rows().await?;
        cluster.remove()?;
    }
    Ok(Part::of_rows(D::NAME, parts))
}

async fn measure_size<D: Database>(
    cluster: &mut DiskCluster,
    megabytes: u64,
    scale: &Scale,
) -> Outcome<Size> {
    eprintln!("{}: generating {megabytes} MB", D::NAME);
    let inserter = Inserter::<D>::new(cluster);
    inserter.generate(megabytes * 1_000_000).await?;
    let (mut open_s, mut ready_s) = (Vec::new(), Vec::new());
    for _ in 0..scale.kills {
        // A checkpoint comes first, so that each restart finds the same number of records after it.
        let follower = (cluster.leader().await? + 1) % cluster.addresses().len();
        cluster.await_last_row(follower).await?;
        lovebird::operate([&cluster.addresses()[follower]]).take_snapshot().await?;
        inserter.insert_many(scale.on_disk.tail_rows).await?;
        cluster.await_last_row(follower).await?;
        cluster.kill(follower)?;
        let begun = Instant::now();
        cluster.restart(follower).await?;
        open_s.push(begun.elapsed().as_secs_f64());
        cluster.await_last_row(follower).await?;
        ready_s.push(begun.elapsed().as_secs_f64());
    }
    eprintln!("{}: restarts took {ready_s:.3?} s", D::NAME);
    inserter.insert_many(scale.on_disk.single_rows).await?;
    let footprint = Footprint::at_rest(cluster, scale).await?;
    eprintln!("{}: {footprint:?}", D::NAME);
    Ok(Size { megabytes, open_s, ready_s, footprint })
}

fn report(name: &str, sizes: &[Size], scale: &Scale) -> Part {
    let mut table = Table::new(
        format!("on disk, {name}: a follower is killed and restarted, {} times", scale.kills),
        &["MB", "restart time", "until caught up", "min to max", "peak memory", "store", "other files"],
    );
    for size in sizes {
        let Spread { median, min, max } = Spread::of(&size.ready_s);
        let (open, range) =
            (Spread::of(&size.open_s).median, format!("{} to {}", seconds(min), seconds(max)));
        let restart = [grouped(size.megabytes as f64), seconds(open), seconds(median), range];
        table.row(restart.into_iter().chain(size.footprint.cells()));
    }
    table.note(format!(
        "The follower is killed {} inserts after its last snapshot. Memory and file sizes are the highest of any node, measured after {} further inserts.",
        grouped(scale.on_disk.tail_rows as f64),
        grouped(scale.on_disk.single_rows as f64)
    ));
    Part { name: "sizes", tables: vec![table], goals: goals(name, sizes), figures: json!(sizes) }
}

fn goals(name: &str, sizes: &[Size]) -> Vec<Goal> {
    let ([smallest, ..], [.., second, largest]) = (sizes, sizes) else { return Vec::new() };
    let figure = |what| format!("{name}: {what} with {} MB", largest.megabytes);
    let at_most = |ratio, other: &Size| format!("at most {} that with {} MB", times(ratio), other.megabytes);
    let [large, small] = [largest, smallest].map(|size| Spread::of(&size.ready_s).median);
    let restart = Goal {
        figure: figure("restart"),
        goal: at_most(RESTART_RATIO_MAX, smallest),
        measured: format!("{} ({} to {})", times(large / small), seconds(large), seconds(small)),
        met: large <= RESTART_RATIO_MAX * small,
    };
    let [large, small] = [largest, second].map(|size| size.footprint.memory_bytes as f64);
    let memory = Goal {
        figure: figure("memory"),
        goal: format!(
            "under {}, and {}",
            mebibytes(MEMORY_BYTES_MAX as f64),
            at_most(MEMORY_RATIO_MAX, second)
        ),
        measured: format!("{} ({} to {})", times(large / small), mebibytes(large), mebibytes(small)),
        met: large < MEMORY_BYTES_MAX as f64 && large <= MEMORY_RATIO_MAX * small,
    };
    vec![restart, memory, largest.footprint.disk_goal(figure("disk at rest"))]
}

fn seconds(seconds: f64) -> String {
    duration(Duration::from_secs_f64(seconds))
}
