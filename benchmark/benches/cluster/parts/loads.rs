//! An automatic load of a topic's backlog into PostgreSQL: its rate beside that of a hand-written sink, and its memory.

use std::path::Path;

use lovebird_benchmark::{Spread, Table, grouped, mebibytes, times};

use super::goals::{at_least, same_memory};
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::loads::{Backlog, SinkKind, Warehouse};
use crate::systems::postgres::PostgresServers;

/// The least rate of the automatic load, as a multiple of that of the hand-written sink.
const RATE_GOAL: f64 = 0.8;

/// Small records show what a sink costs for each row.
const RATE_RECORD_BYTES: usize = 100;

/// Records of this size fill a batch to its limit of bytes.
const MEMORY_RECORD_BYTES: usize = 1_000;

const SINKS: [SinkKind; 2] = [SinkKind::Automatic, SinkKind::HandWritten];

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    // Standbys would cost both sinks the same, and so hide a part of their difference.
    let Some(servers) = PostgresServers::start(&dir.join("postgres"), 0).await? else {
        return Ok(Part::default());
    };
    let mut warehouse = Warehouse::new(servers, dir.join("loader.log")).await?;
    let rates = rates(&mut warehouse, dir, scale).await?;
    Ok(Part::of_rows([rates, memory(&mut warehouse, dir, scale).await?]))
}

async fn rates(warehouse: &mut Warehouse, dir: &Path, scale: &Scale) -> Outcome<Part> {
    let backlog = Backlog::create(&dir.join("rates"), scale.backlog_records, RATE_RECORD_BYTES).await?;
    // This warm-up also creates the table.
    warehouse.load(&backlog, SinkKind::Automatic).await?;
    let mut rates = SINKS.map(|_| Vec::new());
    for round in 0..scale.rounds {
        for at in (0..SINKS.len()).map(|turn| (round + turn) % SINKS.len()) {
            let rate = warehouse.load(&backlog, SINKS[at]).await?.rows_per_second;
            eprintln!("a load, round {}: {}, {} rows/s", round + 1, SINKS[at].name(), grouped(rate));
            rates[at].push(rate);
        }
    }

    let title = format!(
        "a load into {}: records of {RATE_RECORD_BYTES} bytes, {} rounds of {}",
        warehouse.servers.name,
        scale.rounds,
        grouped(scale.backlog_records as f64)
    );
    let mut table = Table::new(title, &["sink", "rows/s", "min to max", "to hand-written"]);
    let spreads = rates.map(|rates| Spread::of(&rates));
    let [automatic, hand_written] = spreads.map(|spread| spread.median);
    for (sink, Spread { median, min, max }) in SINKS.into_iter().zip(spreads) {
        let range = format!("{} to {}", grouped(min), grouped(max));
        table.row([sink.name().to_owned(), grouped(median), range, times(median / hand_written)]);
    }
    let goal = at_least(
        "an automatic load into PostgreSQL",
        "a hand-written sink",
        RATE_GOAL,
        automatic,
        hand_written,
    );
    Ok(Part { tables: vec![table], goals: vec![goal] })
}

async fn memory(warehouse: &mut Warehouse, dir: &Path, scale: &Scale) -> Outcome<Part> {
    let mut table = Table::new(
        format!("the memory of an automatic load: records of {} bytes", grouped(MEMORY_RECORD_BYTES as f64)),
        &["backlog, MB", "peak memory", "rows/s"],
    );
    table.note("Each backlog is loaded once.");
    let sizes = &scale.on_disk.sizes_mb;
    let mut peaks = Vec::new();
    for (at, &megabytes) in sizes.iter().enumerate() {
        eprintln!("a load of {megabytes} MB");
        let records = megabytes * 1_000_000 / MEMORY_RECORD_BYTES as u64;
        let backlog =
            Backlog::create(&dir.join(format!("memory-{at}")), records, MEMORY_RECORD_BYTES).await?;
        let loaded = warehouse.load(&backlog, SinkKind::Automatic).await?;
        table.row([
            grouped(megabytes as f64),
            mebibytes(loaded.peak_bytes as f64),
            grouped(loaded.rows_per_second),
        ]);
        peaks.push(loaded.peak_bytes);
    }
    let mut goals = Vec::new();
    if let [small_bytes, .., large_bytes] = peaks[..] {
        let name = format!("an automatic load of {} MB", sizes[sizes.len() - 1]);
        goals.push(same_memory(&name, sizes[0], [large_bytes, small_bytes]));
    }
    Ok(Part { tables: vec![table], goals })
}
