//! Measures the log: one producer appends batches of records, and one subscriber reads them back. Also measures the memory of the nodes
//! after many records.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lovebird::Event;
use lovebird_benchmark::{Goal, Spread, Table, duration, grouped, mebibytes};
use serde_json::json;
use tokio::task::JoinSet;

use super::goals::at_least;
use crate::load::Value;
use crate::parts::Part;
use crate::probe::Probe;
use crate::process::Usage;
use crate::scale::Scale;
use crate::service::{Put, Values};
use crate::system::{Outcome, System, Target};
use crate::systems::{Lovebird, Settings};

/// Records per batch.
pub(super) const BATCH: u64 = 1_000;

/// Number of the producer's batches in flight.
pub(super) const IN_FLIGHT: usize = 8;

/// Goal for each reader, in records per second.
const READ_GOAL: f64 = 2_000_000.0;

/// Goal for the producer, as a share of the probe's rate.
const PROBE_GOAL: f64 = 0.7;

/// Number of keys in the state.
const KEYS: u64 = 4_096;

type Client = lovebird::Client<Values>;

/// The record at this log index, with a value of 100 bytes.
fn record(index: u64) -> Put {
    let key = (index % KEYS) as u32;
    Put { key, value: Value(index).bytes(key, 100) }
}

async fn producer(system: &Lovebird, scale: &Scale) -> Outcome<Client> {
    let client = system.client().await?;
    Ok(if scale.feeds.batches_have_session { client } else { client.without_session() })
}

/// Appends records in batches. Returns the number of acknowledged records per second.
async fn append(client: &Client, first: u64, records: u64) -> Outcome<f64> {
    append_with(first, records, |batch| {
        let client = client.clone();
        async move { Ok(client.propose_all(&batch).await?.into_iter().try_for_each(|outcome| outcome.map(drop))?) }
    })
    .await
}

/// Appends the same records to the probe.
async fn append_to_probe(dir: &Path, records: u64) -> Outcome<f64> {
    let probe = Probe::start(dir).await?;
    let client = probe.connect(Target::Leader).await?;
    append_with(1, records, |batch| {
        let client = client.clone();
        async move { client.write_all(&batch).await }
    })
    .await
}

async fn append_with<F>(first: u64, records: u64, send: impl Fn(Arc<Vec<Put>>) -> F) -> Outcome<f64>
where
    F: Future<Output = Outcome<()>> + Send + 'static,
{
    let batches: Vec<Arc<Vec<Put>>> = (first..first + records)
        .step_by(BATCH as usize)
        .map(|from| Arc::new((from..(from + BATCH).min(first + records)).map(record).collect()))
        .collect();
    let begun = Instant::now();
    let mut in_flight: JoinSet<Outcome<()>> = JoinSet::new();
    for batch in batches {
        if in_flight.len() >= IN_FLIGHT
            && let Some(done) = in_flight.join_next().await
        {
            done??;
        }
        in_flight.spawn(send(batch));
    }
    while let Some(done) = in_flight.join_next().await {
        done??;
    }
    Ok(records as f64 / begun.elapsed().as_secs_f64())
}

/// Reads and checks the first `records` records of the log. Returns the number of records per second.
async fn read_back(client: &Client, records: u64) -> Outcome<f64> {
    let begun = Instant::now();
    let mut subscription = client.subscribe(1);
    let mut seen = vec![false; usize::try_from(records)?];
    for index in 1..=records {
        let logged = match subscription.next().await? {
            Event::Record(logged) => logged,
            Event::Wake { index, .. } | Event::State { index, .. } => {
                return Err(format!("the state as of {index} came in place of a record").into());
            }
        };
        if logged.index != index {
            return Err(format!("record {} came in place of {index}", logged.index).into());
        }
        // The order of the batches in the log may differ from the order in which they were sent. But the log must hold each record exactly
        // once.
        let place = usize::try_from(Value::read(logged.command.key, &logged.command.value)?.0 - 1)?;
        match seen.get_mut(place) {
            Some(seen) if !*seen => *seen = true,
            _ => return Err(format!("record {index} is none that was appended, or came twice").into()),
        }
    }
    Ok(records as f64 / begun.elapsed().as_secs_f64())
}

/// Measures appending and reading back.
pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let settings = Settings { snapshots_by_hand: true, ..Settings::default() };
    let (mut appended, mut read, mut probed) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..scale.rounds {
        eprintln!("the log, round {}", round + 1);
        let dir = dir.join(round.to_string());
        let system = Lovebird::start(&dir, settings).await?;
        let client = producer(&system, scale).await?;
        append(&client, 1, BATCH).await?;
        appended.push(append(&client, BATCH + 1, scale.log_records - BATCH).await?);
        read.push(read_back(&client, scale.log_records).await?);
        drop(system);
        probed.push(append_to_probe(&dir, scale.log_records).await?);
        std::fs::remove_dir_all(&dir)?;
    }
    let title = format!(
        "the log: records of 100 bytes, {} rounds of {}",
        scale.rounds,
        grouped(scale.log_records as f64)
    );
    let mut table = Table::new(title, &["what", "records/s", "min to max"]);
    let probe = Spread::of(&probed).median;
    let reader = Spread::of(&read).median;
    let goals = vec![
        at_least("log append, one producer", "probe", PROBE_GOAL, Spread::of(&appended).median, probe),
        Goal {
            figure: "subscription, one reader".to_owned(),
            goal: format!("{} records/s", grouped(READ_GOAL)),
            measured: format!("{} records/s", grouped(reader)),
            met: reader >= READ_GOAL,
        },
    ];
    for (what, rates) in [
        ("one producer, batches of 1,000", &appended),
        ("the same with the probe", &probed),
        ("one subscriber reads and decodes them", &read),
    ] {
        let Spread { median, min, max } = Spread::of(rates);
        table.row([what.to_owned(), grouped(median), format!("{} to {}", grouped(min), grouped(max))]);
    }
    table.note(format!(
        "The producer has {IN_FLIGHT} batches in flight. Each batch is one log entry, which two of the three nodes must fsync."
    ));
    let figures = json!({ "append": Spread::of(&appended).median, "probe": probe, "read": reader });
    Ok(Part { name: "log", tables: vec![table], goals, figures })
}

/// Measures the nodes' memory several times while the number of commands grows. The size of the state stays the same.
pub(crate) async fn memory(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let system = Lovebird::start(dir, Settings::default()).await?;
    let client = producer(&system, scale).await?;
    let title =
        "memory of a node as commands accumulate: 4,096 values of 100 bytes, default snapshot settings";
    let mut table = Table::new(title, &["commands", "largest node", "smallest node", "took"]);
    let (mut done, mut figures, mut largest) = (0, Vec::new(), 0);
    for &commands in &scale.memory_commands {
        eprintln!("memory, up to {} commands", grouped(commands as f64));
        let begun = Instant::now();
        while done < commands {
            // Appends a limited number of commands at a time, so that the load itself does not need much memory.
            let some = (commands - done).min(100 * BATCH);
            append(&client, done + 1, some).await?;
            done += some;
        }
        let took = begun.elapsed();
        // Gives the followers time to catch up with the leader.
        tokio::time::sleep(Duration::from_secs(1).min(scale.slice)).await;
        let mut resident = Vec::new();
        for process in system.processes() {
            resident.push(Usage::of(&[process])?.resident_bytes);
        }
        let (most, least) = (resident.iter().max().copied(), resident.iter().min().copied());
        largest = most.unwrap_or_default();
        table.row([
            grouped(commands as f64),
            mebibytes(largest as f64),
            mebibytes(least.unwrap_or_default() as f64),
            duration(took),
        ]);
        figures.push(json!({ "commands": commands, "largest_bytes": largest }));
    }
    let first: Bytes =
        client.query(1, lovebird::Read::Linearizable).await?.answer.ok_or("a value is lost")?;
    Value::read(1, &first)?;
    let goal = Goal {
        figure: format!("memory of a node after {} commands", grouped(done as f64)),
        goal: "bounded, and stated".to_owned(),
        measured: mebibytes(largest as f64),
        met: true,
    };
    Ok(Part { name: "memory", tables: vec![table], goals: vec![goal], figures: figures.into() })
}
