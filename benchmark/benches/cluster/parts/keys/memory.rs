//! The memory of one key with a reply of 8 bytes.
//!
//! A leader also has buffers, and a cache of its log. So both of two clusters first take writes that fill these. Then the same writes go
//! to one with keys and to the other without, and the difference between the growths of their leaders belongs to the keys.

use std::path::Path;
use std::time::Duration;

use lovebird_benchmark::{Goal, Table, grouped, mebibytes};

use super::KEY_MEMORY_METRIC;
use crate::parts::Part;
use crate::process::Memory;
use crate::scale::Scale;
use crate::system::{Outcome, System};
use crate::systems::counted;
use crate::systems::server::Servers;

/// Goals for the bytes of a key, and for the random keys a second that a node keeps for a day.
const BYTES_GOAL: f64 = 48.0;
const RATE_GOAL: f64 = 200.0;

/// The default memory for keys on a node with 8 GiB.
const SHARE_BYTES: f64 = 1024.0 * 1024.0 * 1024.0;

/// Leaders refuse new random keys from this part of that memory on.
const USABLE_PART: f64 = 0.9;

const DAY: Duration = Duration::from_hours(24);

/// The memory of a leader in bytes, or its growth.
struct Reading {
    resident: f64,
    /// By the node's own count.
    keys: f64,
}

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    // By default, only the cluster with keys would keep its cache full, because its larger snapshots come less often.
    let flags = [format!("--keep-records={}", scale.keys.warm_up_writes)];
    let [plain, keyed] = counted::start_pair(dir, &flags).await?;
    let plain = growth(plain, scale).await?;
    let keyed = growth(keyed, scale).await?;

    let count = scale.keys.measured_writes as f64;
    let resident = (keyed.resident - plain.resident) / count;
    let reported = keyed.keys / count;
    let title = format!("the memory of a key with a reply of 8 bytes: {} keys", grouped(count));
    let mut table =
        Table::new(title, &["by", "bytes for a key", "random keys a second for a day, with 8 GiB"]);
    let metric = format!("the metric `{KEY_MEMORY_METRIC}`");
    for (source, bytes) in [("the leader's resident memory".to_owned(), resident), (metric, reported)] {
        table.row([source, format!("{bytes:.1}"), grouped(rate_for_a_day(bytes))]);
    }
    table.note(format!(
        "The resident memory grew by {} with keys, and by {} for the same writes without keys.",
        mebibytes(keyed.resident),
        mebibytes(plain.resident)
    ));

    let bytes = resident.max(reported);
    let rate = rate_for_a_day(bytes);
    let goals = vec![
        Goal {
            figure: "memory for a key with a reply of 8 bytes".to_owned(),
            goal: format!("at most {BYTES_GOAL} bytes"),
            measured: format!("{bytes:.1} bytes"),
            met: bytes <= BYTES_GOAL,
        },
        Goal {
            figure: "random keys a second that a node with 8 GiB keeps for a day".to_owned(),
            goal: format!("at least {RATE_GOAL}"),
            measured: grouped(rate),
            met: rate >= RATE_GOAL,
        },
    ];
    Ok(Part { tables: vec![table], goals })
}

fn rate_for_a_day(key_bytes: f64) -> f64 {
    SHARE_BYTES * USABLE_PART / key_bytes / DAY.as_secs_f64()
}

/// What the measured writes add to the leader. Ends the cluster.
async fn growth(servers: Servers, scale: &Scale) -> Outcome<Reading> {
    eprintln!("the memory of a key: filling a cluster");
    let leader = servers.await_leader().await?;
    let before = read_after(&servers, leader, scale.keys.warm_up_writes, scale).await?;
    let after = read_after(&servers, leader, scale.keys.measured_writes, scale).await?;
    Ok(Reading { resident: after.resident - before.resident, keys: after.keys - before.keys })
}

async fn read_after(servers: &Servers, node: usize, writes: u64, scale: &Scale) -> Outcome<Reading> {
    counted::fill(servers, writes, scale.peak_callers).await?;
    tokio::time::sleep(scale.keys.rest).await;
    let resident = Memory::of(servers.processes()[node])?.resident_bytes as f64;
    Ok(Reading { resident, keys: servers.gauge(node, KEY_MEMORY_METRIC).await? })
}
