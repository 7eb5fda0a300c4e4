//! New readers take turns on two tables with equal rows. The keys of one were written once, and those of the other 100 times.
//!
//! The size of the changelog's pieces is exact. The loopback interface shows all that a reader really causes, but also counts heartbeats
//! and other programs.

use std::path::Path;

use bytes::Bytes;
use lovebird::tables::{Change, Query, Step, TableClient};
use lovebird::{Client, Read};
use lovebird_benchmark::{Goal, grouped, times};
use lovebird_core::format::codec::{Bincode, Codec};

use super::{results, turns};
use crate::load::Value;
use crate::parts::Part;
use crate::parts::feeds::median;
use crate::parts::feeds::writer::VALUE_BYTES;
use crate::parts::log::BATCH;
use crate::process::loopback_bytes;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::GroupCluster;
use crate::systems::streams::{Rows, Setup, TABLES};

const WRITES: u64 = 100;

/// Leaves room for the other traffic on the loopback interface.
const TRAFFIC_RATIO_MAX: f64 = 1.05;

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let (cluster, keys) =
        (GroupCluster::start_with_setup(dir, Setup::Tables).await?, scale.streams.table_keys);
    let mut tables = Vec::new();
    for (name, first_write) in TABLES.into_iter().zip([WRITES, 1]) {
        let client = cluster.client::<Rows>(name).await?.group(0);
        for write in first_write..=WRITES {
            write_all(&client, keys, write).await?;
        }
        tables.push(client);
    }
    tokio::time::sleep(scale.feeds.rest).await;

    let mut traffic = [Vec::new(), Vec::new()];
    for side in (0..scale.rounds).flat_map(turns) {
        traffic[side].push(reader_bytes(&tables[side], keys).await? as f64);
    }
    let (once, often) = (piece_bytes(&tables[0]).await?, piece_bytes(&tables[1]).await?);
    let ratio = median(&traffic[1]) / median(&traffic[0]);
    let goal = Goal {
        figure: format!("a new reader of keys that were written {WRITES} times"),
        goal: "the same bytes as if written once".to_owned(),
        measured: format!(
            "{} to {} bytes; {} on loopback",
            grouped(often as f64),
            grouped(once as f64),
            times(ratio)
        ),
        met: often == once && ratio <= TRAFFIC_RATIO_MAX,
    };
    let lines: [(_, &[f64]); 4] = [
        ("pieces, written once", &[once as f64]),
        ("pieces, written often", &[often as f64]),
        ("loopback, written once", &traffic[0]),
        ("loopback, written often", &traffic[1]),
    ];
    let title = format!("a new reader of a table with {} keys, bytes", grouped(keys as f64));
    Ok(Part { goals: vec![goal], ..results("table", &title, &lines) })
}

fn value(key: u64, write: u64) -> Bytes {
    Value(write).bytes(key as u32, VALUE_BYTES)
}

async fn write_all(client: &Client<Rows>, keys: u64, write: u64) -> Outcome<()> {
    let steps = (0..keys).step_by(BATCH as usize).map(|from| {
        (from..keys.min(from + BATCH)).fold(Step::new(), |step, key| step.put(&key, &value(key, write)))
    });
    let outcomes = client.propose_all(&steps.collect::<Vec<_>>()).await?;
    Ok(outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))?)
}

/// Lets a new reader catch up, and checks its changes. Returns the traffic of that time.
async fn reader_bytes(client: &Client<Rows>, keys: u64) -> Outcome<u64> {
    let before = loopback_bytes()?;
    let (mut changelog, mut changes) = (TableClient::from(client.clone()).changes(), Vec::new());
    while !changelog.is_caught_up() {
        changes.extend(changelog.next().await?);
    }
    let bytes = loopback_bytes()? - before;
    changes.sort_by_key(|change| change.key);
    if changes.into_iter().ne((0..keys).map(|key| Change::new(key, Some(value(key, WRITES))))) {
        return Err("the reader did not get exactly the last value of each key".into());
    }
    Ok(bytes)
}

/// Sends the queries of a new reader, and adds up the sizes of the encoded answers.
async fn piece_bytes(client: &Client<Rows>) -> Outcome<usize> {
    let (mut after, mut bytes) = (0, 0);
    loop {
        let piece = client.query(Query::changed(after, u64::MAX), Read::Linearizable).await?.answer;
        bytes += Bincode::encode(&piece)?.len();
        match piece.rows()?.last() {
            Some(last) if piece.has_more() => after = last.version,
            _ => return Ok(bytes),
        }
    }
}
