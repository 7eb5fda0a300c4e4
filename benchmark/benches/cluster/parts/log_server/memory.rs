//! Compares the memory of a log server that retains few records with that of one that retains many.

use std::path::Path;

use lovebird_benchmark::{Spread, Table, grouped, mebibytes};

use crate::parts::Part;
use crate::parts::goals::at_most;
use crate::process::Memory;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::log_server::{LogServer, VALUE_BYTES};

/// Goal for the resident memory with many records, as a multiple of that with few.
const GOAL: f64 = 1.1;

/// Each round appends as many records as the smaller cluster was filled with, divided by this number.
const ROUND_DIVISOR: u64 = 50;

/// A cluster, and the memory of its nodes after each round.
struct Filled {
    megabytes: u64,
    server: LogServer,
    rounds: Vec<Vec<Memory>>,
}

impl Filled {
    /// Starts a cluster, and appends this many MB of values.
    async fn start(dir: &Path, megabytes: u64, scale: &Scale) -> Outcome<Filled> {
        eprintln!("the log server, filling {megabytes} MB");
        let mut server = LogServer::start(dir).await?;
        let all = records_in(megabytes);
        let turn = scale.log_server.records;
        for done in (0..all).step_by(usize::try_from(turn)?) {
            server.append(turn.min(all - done), true).await?;
        }
        Ok(Filled { megabytes, server, rounds: Vec::new() })
    }

    async fn round(&mut self, records: u64, scale: &Scale) -> Outcome<()> {
        self.server.append(records, true).await?;
        tokio::time::sleep(scale.log_server.rest).await;
        self.rounds.push(self.server.processes().into_iter().map(Memory::of).collect::<Outcome<_>>()?);
        self.server.check().await
    }

    /// Takes the highest `figure` among the nodes in each round, and returns the spread over the rounds.
    fn largest(&self, figure: fn(&Memory) -> u64) -> Spread {
        let largest = |nodes: &Vec<Memory>| nodes.iter().map(figure).max().unwrap_or(0) as f64;
        Spread::of(&self.rounds.iter().map(largest).collect::<Vec<_>>())
    }
}

fn records_in(megabytes: u64) -> u64 {
    megabytes * 1_000_000 / VALUE_BYTES as u64
}

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let [small_mb, large_mb] = scale.log_server.retained_mb;
    let mut large = Filled::start(&dir.join("large"), large_mb, scale).await?;
    let mut small = Filled::start(&dir.join("small"), small_mb, scale).await?;
    let records = records_in(small_mb) / ROUND_DIVISOR;
    for _ in 0..scale.rounds {
        small.round(records, scale).await?;
        large.round(records, scale).await?;
    }

    let title = format!("the memory of the log server: the largest of three nodes, {} rounds", scale.rounds);
    let mut table = Table::new(title, &["retained values", "resident", "min to max", "anonymous", "peak"]);
    for filled in [&small, &large] {
        let Spread { median, min, max } = filled.largest(|memory| memory.resident_bytes);
        table.row([
            format!("{} MB", grouped(filled.megabytes as f64)),
            mebibytes(median),
            format!("{} to {}", mebibytes(min), mebibytes(max)),
            mebibytes(filled.largest(|memory| memory.anonymous_bytes).median),
            mebibytes(filled.largest(|memory| memory.peak_bytes).max),
        ]);
    }
    table.note(format!(
        "Each size has its own cluster, which is filled by requests with an `Idempotency-Key`. Each round appends {} more records, and \
         reads the memory {:?} later. The resident memory is the whole RSS, which excludes the kernel's cache of the log files. The peak \
         is the highest RSS since the start.",
        grouped(records as f64),
        scale.log_server.rest
    ));
    let resident = [&large, &small].map(|filled| filled.largest(|memory| memory.resident_bytes).median);
    let figure = format!("resident memory of the log server with {} MB", grouped(large_mb as f64));
    let goal = at_most(&figure, &format!("that with {small_mb} MB"), GOAL, resident, mebibytes);
    Ok(Part { tables: vec![table], goals: vec![goal] })
}
