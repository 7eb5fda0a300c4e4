//! The memory of many idempotency keys, and writes while the nodes take snapshots of them.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use lovebird::{Client, KeyBudgets, OnceKey, Operator};
use lovebird_benchmark::{Goal, Table, duration, grouped, times};
use serde_json::json;

use crate::parts::Part;
use crate::process::peak_bytes;
use crate::scale::Scale;
use crate::service::{Put, Values};
use crate::system::{Outcome, System};
use crate::systems::{Lovebird, Settings};

/// Goal for the memory of one key, on the node that needs most.
const BYTES_GOAL: f64 = 100.0;

/// Goal for the longest write during snapshots: at most this many times that of a cluster without keys.
const LATENCY_GOAL: f64 = 2.0;

/// Number of callers that write during the snapshots. They are few, so that the table hardly grows.
const WRITERS: u64 = 4;

/// Pause between two snapshots of the cluster without keys.
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(200);

/// Whether each write has a new key.
#[derive(Clone, Copy)]
enum Writes {
    Keyed,
    Plain,
}

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let settings = Settings { snapshots_by_hand: true, ..Settings::default() };
    let system = Lovebird::start(&dir.join("with"), settings).await?;
    let operator = lovebird::operate(system.addresses().to_vec());
    let budget = KeyBudgets::default().keys + 2 * scale.keys;
    operator.raise_key_budgets(KeyBudgets::default().with_keys(budget)).await?;
    let empty_bytes = highest_peak(&system)?;

    eprintln!("keys: writing {}", grouped(scale.keys as f64));
    let client = system.client().await?;
    let oldest = OnceKey::plain("oldest");
    let first_index = client.propose_once(&oldest, put()).await?.index;
    let begun = Instant::now();
    fill(&client, scale.keys, scale.peak_callers * 4).await?;
    let rate = scale.keys as f64 / begun.elapsed().as_secs_f64();
    // The first snapshot also purges the long log of that burst.
    take_snapshots(&system).await?;

    eprintln!("keys: snapshots");
    let begun = Instant::now();
    let with = longest_write(&system, Writes::Keyed, Duration::ZERO).await?;
    let took = begun.elapsed();
    let keys = operator.key_usage().await?.keys;
    if keys <= scale.keys || client.propose_once(&oldest, put()).await?.index != first_index {
        return Err("the cluster has forgotten a key".into());
    }
    let bytes = highest_peak(&system)?.saturating_sub(empty_bytes) as f64 / keys as f64;
    drop(client);
    drop(system);

    // A maximum grows with the time of observation, so both clusters get the same time.
    let system = Lovebird::start(&dir.join("without"), settings).await?;
    let without = longest_write(&system, Writes::Plain, took).await?;
    let ratio = with.as_secs_f64() / without.as_secs_f64();

    let count = grouped(keys as f64);
    let title = format!("idempotency keys: {WRITERS} callers write while all three nodes take snapshots");
    let mut table = Table::new(title, &["keys", "peak memory per key", "longest write"]);
    table.row(["0".to_owned(), "-".to_owned(), duration(without)]);
    table.row([count.clone(), format!("{bytes:.0} bytes"), duration(with)]);
    table.note(format!(
        "The keys were written at {} a second. Their snapshot took {} under load. Memory is the whole growth of \
         the largest process.",
        grouped(rate),
        duration(took)
    ));
    let goals = vec![
        Goal {
            figure: format!("memory of each of {count} keys"),
            goal: format!("at most {BYTES_GOAL} bytes"),
            measured: format!("{bytes:.0} bytes"),
            met: bytes <= BYTES_GOAL,
        },
        Goal {
            figure: format!("longest write during a snapshot of {count} keys"),
            goal: format!("at most {} that without keys", times(LATENCY_GOAL)),
            measured: format!("{} ({} to {})", times(ratio), duration(with), duration(without)),
            met: ratio <= LATENCY_GOAL,
        },
    ];
    let figures = json!({
        "keys": keys,
        "bytes_per_key": bytes,
        "rate": rate,
        "snapshot_s": took.as_secs_f64(),
        "longest_with_s": with.as_secs_f64(),
        "longest_without_s": without.as_secs_f64(),
    });
    Ok(Part { name: "keys", tables: vec![table], goals, figures })
}

fn put() -> Put {
    Put { key: 0, value: Bytes::new() }
}

fn highest_peak(system: &Lovebird) -> Outcome<u64> {
    system.processes().into_iter().try_fold(0, |highest, process| Ok(peak_bytes(process)?.max(highest)))
}

async fn fill(client: &Client<Values>, keys: u64, callers: usize) -> Outcome<()> {
    let tasks = (0..callers as u64).map(|first| {
        let client = client.clone();
        tokio::spawn(async move {
            for number in (first..keys).step_by(callers) {
                client.propose_once(&OnceKey::plain(number.to_string()), put()).await?;
            }
            Outcome::Ok(())
        })
    });
    try_join_all(tasks).await?.into_iter().collect()
}

async fn take_snapshots(system: &Lovebird) -> Outcome<()> {
    let nodes: Vec<_> =
        system.addresses().iter().map(|address| lovebird::operate([address.clone()])).collect();
    // This call waits until the node has caught up, so that it has something new for its snapshot.
    try_join_all(nodes.iter().map(Operator::key_usage)).await?;
    try_join_all(nodes.iter().map(Operator::take_snapshot)).await?;
    Ok(())
}

/// Writes while each node takes one snapshot, and further ones until `time` has passed.
async fn longest_write(system: &Lovebird, writes: Writes, time: Duration) -> Outcome<Duration> {
    let client = &system.client().await?;
    client.propose(put()).await?;
    let is_done = &AtomicBool::new(false);
    let write = |writer: u64| async move {
        let mut longest = Duration::ZERO;
        for number in (0_u64..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let begun = Instant::now();
            match writes {
                Writes::Keyed => {
                    client.propose_once(&OnceKey::plain(format!("{writer}/{number}")), put()).await?
                }
                Writes::Plain => client.propose(put()).await?,
            };
            longest = longest.max(begun.elapsed());
        }
        Outcome::Ok(longest)
    };
    let snapshots = async {
        let begun = Instant::now();
        take_snapshots(system).await?;
        while begun.elapsed() < time {
            tokio::time::sleep(SNAPSHOT_PAUSE).await;
            take_snapshots(system).await?;
        }
        is_done.store(true, Ordering::Relaxed);
        Outcome::Ok(())
    };
    let (longest, ()) = try_join(try_join_all((0..WRITERS).map(write)), snapshots).await?;
    Ok(longest.into_iter().max().unwrap_or_default())
}
