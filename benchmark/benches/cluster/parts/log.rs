//! Measures the log: one producer appends batches of records, and one subscriber reads them back. Then the same for a topic that
//! retains its records, with a Kafka consumer as its reader.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use lovebird::Service;
use lovebird::subscriptions::Event;
use lovebird_benchmark::{Goal, Spread, Table, grouped};
use tokio::task::JoinSet;

use super::goals::at_least;
use crate::load::Value;
use crate::parts::Part;
use crate::probe::Probe;
use crate::scale::Scale;
use crate::service::{Put, Values};
use crate::system::{Outcome, System, Target};
use crate::systems::topic::{Note, RetainedTopic};
use crate::systems::{Lovebird, Settings};

/// Records per batch.
const BATCH: u64 = 1_000;

/// Number of the producer's batches in flight.
const IN_FLIGHT: usize = 8;

/// Goal for each reader, in records per second.
const READ_GOAL: f64 = 2_000_000.0;

/// Goal for the producer, as a share of the probe's rate.
const PROBE_GOAL: f64 = 0.7;

/// The probe overwrites a ring of allocated blocks. A log does the same once it reuses its files, which takes this many rounds.
const WARM_UP_ROUNDS: usize = 3;

/// Number of keys in the state.
const KEYS: u64 = 4_096;

type Client = lovebird::Client<Values>;

/// The record at this log index, with a value of 100 bytes.
fn record(index: u64) -> Put {
    let key = (index % KEYS) as u32;
    Put { key, value: Value(index).bytes(key, 100) }
}

fn producer<S: Service>(client: lovebird::Client<S>, scale: &Scale) -> lovebird::Client<S> {
    if scale.batches_have_session { client } else { client.without_session() }
}

/// Appends records in batches. Returns the number of acknowledged records per second.
async fn append<S: Service<Proposal: Sync>>(
    client: &lovebird::Client<S>,
    records: u64,
    record: fn(u64) -> S::Proposal,
) -> Outcome<f64> {
    append_with(records, record, |batch| {
        let client = client.clone();
        async move { Ok(client.propose_all(&batch).await?.into_iter().try_for_each(|outcome| outcome.map(drop))?) }
    })
    .await
}

/// Appends the same records to the probe.
async fn append_to_probe(probe: &Probe, records: u64) -> Outcome<f64> {
    let client = probe.connect(Target::Leader).await?;
    append_with(records, record, |batch| {
        let client = client.clone();
        async move { client.write_all(&batch).await }
    })
    .await
}

async fn append_with<T, F>(
    records: u64,
    record: fn(u64) -> T,
    send: impl Fn(Arc<Vec<T>>) -> F,
) -> Outcome<f64>
where
    F: Future<Output = Outcome<()>> + Send + 'static,
{
    let batches: Vec<Arc<Vec<T>>> = (1..=records)
        .step_by(BATCH as usize)
        .map(|from| Arc::new((from..(from + BATCH).min(records + 1)).map(record).collect()))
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
    let records = scale.log_records;
    // The subscriber needs a log that is never compacted.
    let keeping = Settings { snapshot_records: Some(u64::MAX), ..Settings::default() };
    let dirs = ["compacted", "whole"].map(|name| dir.join(name));
    let (compacted, whole) =
        tokio::try_join!(Lovebird::start(&dirs[0], Settings::default()), Lovebird::start(&dirs[1], keeping))?;
    let probe = Probe::start(dir).await?;
    let subscriber = producer(whole.client().await?, scale);
    append(&subscriber, records, record).await?;
    let client = producer(compacted.client().await?, scale);
    for _ in 0..WARM_UP_ROUNDS {
        append(&client, records, record).await?;
    }

    let topic = RetainedTopic::start(&dir.join("topic")).await?;
    let to_topic = producer(topic.client.clone(), scale);
    append(&to_topic, records, Note::new).await?;

    let (mut retained, mut consumed) = (Vec::new(), Vec::new());
    let (mut appended, mut read, mut probed) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..scale.rounds {
        eprintln!("the log, round {}", round + 1);
        appended.push(append(&client, records, record).await?);
        probed.push(append_to_probe(&probe, records).await?);
        read.push(read_back(&subscriber, records).await?);
        retained.push(append(&to_topic, records, Note::new).await?);
        consumed.extend(topic.read_with_kcat(records).await?);
    }
    let applied = client.query(0, lovebird::Read::Linearizable).await?.index;
    let acknowledged = (WARM_UP_ROUNDS + scale.rounds) as u64 * records;
    if applied != acknowledged {
        return Err(format!("the log has {applied} records, but {acknowledged} were acknowledged").into());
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
        ("one producer appends to a log that is compacted", &appended),
        ("the same with the probe", &probed),
        ("one subscriber reads and decodes them", &read),
        ("one producer appends to a topic that retains its records", &retained),
        ("kcat reads them through the Kafka port, as JSON", &consumed),
    ] {
        if rates.is_empty() {
            eprintln!("kcat is not installed, and is left out");
            continue;
        }
        let Spread { median, min, max } = Spread::of(rates);
        table.row([what.to_owned(), grouped(median), format!("{} to {}", grouped(min), grouped(max))]);
    }
    table.note(format!(
        "The producer has {IN_FLIGHT} batches of 1,000 records in flight. Each batch is one log entry, which two of the three nodes must fsync."
    ));
    Ok(Part { tables: vec![table], goals })
}
