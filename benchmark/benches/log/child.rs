//! Measurements in a separate process, which opens a store and reads from it.
//!
//! This process has not written the entries, so its memory contains no cached entries. All additional memory belongs to the opened store.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use lovebird_benchmark::{Latencies, Rng, peak_bytes, resident_bytes};
use serde_json::{Value, json};

use crate::check::check;
use crate::options::Options;
use crate::scale::Scale;
use crate::store::{Outcome, Store};
use crate::stores::StoreKind;

/// Number of entries in a read at a random position. A message from the leader to a follower contains about as many entries.
pub(crate) const READ_ENTRIES: u64 = 64;

/// The results of one process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measurement {
    pub(crate) open: Duration,
    /// Additional memory in bytes: the process's memory after it opened the store, minus its memory before. Never negative.
    pub(crate) opened_bytes: f64,
    /// Peak of the additional memory while the process opened the store.
    pub(crate) peak_bytes: f64,
    /// Additional memory of the process after it opened the store and read all entries.
    pub(crate) replayed_bytes: f64,
    /// Entries per second, read in order.
    pub(crate) replay_rate: f64,
    pub(crate) read_p50: Duration,
    pub(crate) read_p99: Duration,
}

/// Starts this program again to measure the store in `dir`, and reads its results.
pub(crate) fn start(kind: StoreKind, dir: &Path, smoke: bool) -> Outcome<Measurement> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--child").arg(kind.name()).arg("--dir").arg(dir).stderr(Stdio::inherit());
    if smoke {
        command.arg("--smoke");
    }
    let output = command.output()?;
    if !output.status.success() {
        return Err(format!("the process that opened {} ended with {}", kind.name(), output.status).into());
    }
    let said: Value = serde_json::from_slice(&output.stdout)?;
    let figure = |name: &str| {
        said[name]
            .as_f64()
            .ok_or_else(|| format!("the process that opened {} did not say {name}", kind.name()))
    };
    Ok(Measurement {
        open: Duration::from_secs_f64(figure("open_s")?),
        opened_bytes: figure("opened_bytes")?,
        peak_bytes: figure("peak_bytes")?,
        replayed_bytes: figure("replayed_bytes")?,
        replay_rate: figure("replay_rate")?,
        read_p50: Duration::from_secs_f64(figure("read_p50_s")?),
        read_p99: Duration::from_secs_f64(figure("read_p99_s")?),
    })
}

/// Runs in the child process. Prints the results to standard output.
pub(crate) fn run(kind: StoreKind, options: &Options) -> Outcome<()> {
    let dir = options.dir.as_deref().ok_or("--child needs --dir")?;
    let scale = options.scale();
    let before = resident_bytes()?;
    let begun = Instant::now();
    let store = kind.open(dir)?;
    let open = begun.elapsed();
    let (opened, peak) = (resident_bytes()?, peak_bytes()?);
    let latencies = read_at_random(kind, &*store, &scale)?;
    let replay_rate = replay(&*store)?;
    let replayed = resident_bytes()?;
    check(kind.name(), &*store, scale.entries)?;
    println!(
        "{}",
        json!({
            "open_s": open.as_secs_f64(),
            "opened_bytes": opened.saturating_sub(before),
            "peak_bytes": peak.saturating_sub(before),
            "replayed_bytes": replayed.saturating_sub(before),
            "replay_rate": replay_rate,
            "read_p50_s": latencies.percentile(50.0).as_secs_f64(),
            "read_p99_s": latencies.percentile(99.0).as_secs_f64(),
        })
    );
    Ok(())
}

/// Reads at random positions in the first three quarters of the log. Lovebird's cache contains only the log tail, so these reads do not
/// find their entries in the cache.
fn read_at_random(kind: StoreKind, store: &dyn Store, scale: &Scale) -> Outcome<Latencies> {
    let mut latencies = Latencies::new();
    let mut rng = Rng::new(1);
    for read in 0..scale.reads_before + scale.reads {
        let first = 1 + rng.below(scale.entries * 3 / 4 - READ_ENTRIES);
        let mut count = 0;
        let mut sum = 0_u64;
        let begun = Instant::now();
        store.read(first..first + READ_ENTRIES, &mut |number, payload| {
            count += 1;
            sum += number + u64::from(payload[0]);
        })?;
        let took = begun.elapsed();
        std::hint::black_box(sum);
        if count != READ_ENTRIES {
            return Err(format!("{} has {count} of the entries from {first} on", kind.name()).into());
        }
        if read >= scale.reads_before {
            latencies.record(took);
        }
    }
    Ok(latencies)
}

fn replay(store: &dyn Store) -> Outcome<f64> {
    let (mut count, mut sum) = (0_u64, 0_u64);
    let begun = Instant::now();
    store.read(1..u64::MAX, &mut |_, payload| {
        count += 1;
        sum += u64::from(payload[0]);
    })?;
    let took = begun.elapsed();
    std::hint::black_box(sum);
    Ok(count as f64 / took.as_secs_f64())
}
