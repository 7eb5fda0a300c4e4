//! What the snapshots of a large state in memory cost, beside its log.

use std::path::Path;
use std::time::{Duration, Instant};

use lovebird_benchmark::{Latencies, Spread, Table, duration, grouped, mebibytes, times};

use super::goals::at_most;
use crate::files::largest_file;
use crate::load::{ClosedLoop, Mix};
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::{Lovebird, Settings, statuses, take_snapshots};

/// The bytes of snapshots, as a multiple of those of the log.
const GOAL: f64 = 3.0;

const CALLERS: usize = 64;

/// Beside such values, the headers in the log hardly count.
const VALUE_BYTES: usize = 4 << 10;

/// The run fails if a node needs longer from one snapshot to the next.
const CYCLE_MAX: Duration = Duration::from_secs(300);

/// Writes until each node has taken a snapshot of its own accord in each round.
pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let settings = Settings {
        ballast_mib: scale.ballast_mib,
        snapshot_records: scale.snapshot_records,
        ..Settings::default()
    };
    let system = Lovebird::start(dir, settings).await?;
    let addresses = system.addresses().to_vec();
    let subject = RunningSystem::new(system, dir);
    let load = ClosedLoop {
        callers: CALLERS,
        mix: Mix::writes(VALUE_BYTES),
        warm_up: Duration::ZERO,
        time: scale.slice * 4,
    };

    // The state has not come through the log, so a node learns its size only from a first snapshot.
    subject.closed(Clients::Shared, ClosedLoop { time: Duration::ZERO, ..load }).await?;
    take_snapshots(&addresses).await?;
    let snapshot_bytes = largest_file(dir)?.bytes as f64;

    // For each node, the last record of each of its snapshots.
    let mut covered: Vec<Vec<u64>> =
        statuses(&addresses).await?.iter().map(|status| vec![status.snapshot]).collect();
    let mut latencies = Latencies::new();
    let mut rates = Vec::new();
    let begun = Instant::now();
    while covered.iter().any(|indexes| indexes.len() <= scale.long_rounds) {
        if begun.elapsed() > CYCLE_MAX * scale.long_rounds as u32 {
            return Err(format!("the nodes have taken snapshots only at {covered:?}").into());
        }
        let measured = subject.closed(Clients::Shared, load).await?;
        latencies.add(&measured.latencies);
        rates.push(measured.rate);
        for (indexes, status) in covered.iter_mut().zip(statuses(&addresses).await?) {
            indexes.push(status.snapshot);
            indexes.dedup();
        }
    }

    let cycles = covered.iter().flat_map(|indexes| indexes.windows(2));
    let logs: Vec<f64> = cycles.map(|pair| (pair[1] - pair[0]) as f64 * VALUE_BYTES as f64).collect();
    let log_bytes = Spread::of(&logs).median;
    let state = format!("{} MiB in memory", grouped(scale.ballast_mib as f64));
    let mut table = Table::new(
        format!("snapshots: {CALLERS} callers write values of 4 KiB to a state of {state}"),
        &["a snapshot", "log between two", "snapshots to log", "writes/s", "min to max", "p50", "p99", "max"],
    );
    let Spread { median, min, max } = Spread::of(&rates);
    let cells = [
        mebibytes(snapshot_bytes),
        mebibytes(log_bytes),
        times(snapshot_bytes / log_bytes),
        grouped(median),
        format!("{} to {}", grouped(min), grouped(max)),
    ];
    table.row(
        cells.into_iter().chain([50.0, 99.0, 100.0].map(|percent| duration(latencies.percentile(percent)))),
    );
    table.note(format!("The three nodes took {} snapshots in {}.", logs.len(), duration(begun.elapsed())));
    let goal = at_most(
        &format!("bytes of snapshots, with {state}"),
        "the log",
        GOAL,
        [snapshot_bytes, log_bytes],
        mebibytes,
    );
    Ok(Part { tables: vec![table], goals: vec![goal] })
}
