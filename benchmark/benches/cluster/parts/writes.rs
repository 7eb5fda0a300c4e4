//! Writes in a closed loop: rate, latency and cost.

use std::path::Path;

use lovebird_benchmark::{Latencies, Spread, Table, duration, grouped};

use super::goals::at_least;
use crate::load::{ClosedLoop, Measurement, Mix};
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{Clients, Subject, named};
use crate::system::{Outcome, is_named};

/// Each goal names a number of callers, another system and a ratio. With this number of callers, our rate must be at least this ratio times
/// the rate of that system.
const GOALS: [(usize, &str, f64); 4] =
    [(1, "zookeeper", 1.25), (1, "probe", 0.7), (64, "probe", 0.7), (1_024, "probe", 0.7)];

/// The run fails if one round is rejected this often.
const REJECTIONS_MAX: usize = 10;

/// The results of one system with one number of callers, over all rounds.
pub(crate) struct Row {
    pub(crate) system: String,
    pub(crate) callers: usize,
    pub(crate) rates: Vec<f64>,
    pub(crate) latencies: Latencies,
    /// CPU time per call in µs. The first value is for the nodes, the second value is for the client.
    cpu: Vec<[f64; 2]>,
    written_bytes: Vec<f64>,
    switches: Vec<f64>,
}

impl Row {
    pub(crate) fn rate(&self) -> Spread {
        Spread::of(&self.rates)
    }

    /// Whether this row belongs to the system with this name. The version does not matter.
    pub(crate) fn is_of(&self, system: &str) -> bool {
        is_named(&self.system, system)
    }

    fn cpu(&self) -> [f64; 2] {
        [0, 1].map(|of| Spread::of(&self.cpu.iter().map(|cpu| cpu[of]).collect::<Vec<_>>()).median)
    }

    /// Bytes written to the device per call, if the system reports them.
    fn written(&self) -> Option<f64> {
        (!self.written_bytes.is_empty()).then(|| Spread::of(&self.written_bytes).median)
    }
}

/// Measures all systems with all numbers of callers, round by round.
pub(crate) async fn rows(
    subjects: &[&dyn Subject],
    clients: Clients,
    mix: Mix,
    callers: &[usize],
    scale: &Scale,
) -> Outcome<Vec<Row>> {
    let mut rows = Vec::new();
    for &callers in callers {
        let loads: Vec<_> = subjects.iter().map(|subject| (*subject, callers)).collect();
        rows.extend(interleaved(&loads, clients, mix, scale).await?);
    }
    Ok(rows)
}

/// Measures each system with its own number of callers, round by round.
pub(crate) async fn interleaved(
    loads: &[(&dyn Subject, usize)],
    clients: Clients,
    mix: Mix,
    scale: &Scale,
) -> Outcome<Vec<Row>> {
    let loads: Vec<_> = loads.iter().map(|&(subject, callers)| (subject, clients, callers)).collect();
    interleaved_each(&loads, mix, scale).await
}

/// Like [`interleaved`], but each system also has its own kind of clients.
pub(crate) async fn interleaved_each(
    loads: &[(&dyn Subject, Clients, usize)],
    mix: Mix,
    scale: &Scale,
) -> Outcome<Vec<Row>> {
    let mut rows: Vec<Row> = loads
        .iter()
        .map(|&(subject, _, callers)| Row {
            system: subject.facts().name,
            callers,
            rates: Vec::new(),
            latencies: Latencies::new(),
            cpu: Vec::new(),
            written_bytes: Vec::new(),
            switches: Vec::new(),
        })
        .collect();
    for round in 0..scale.rounds {
        for (at, measured) in served_round(loads, mix, round, scale).await? {
            let row = &mut rows[at];
            row.rates.push(measured.rate);
            row.switches.push(measured.switches());
            row.latencies.add(&measured.latencies);
            let cpu = [measured.nodes, measured.client].map(|usage| usage.cpu.as_secs_f64() * 1e6);
            row.cpu.push(cpu.map(|used| measured.per_call(used)));
            row.written_bytes.extend(measured.written_bytes.map(|bytes| measured.per_call(bytes as f64)));
        }
    }
    Ok(rows)
}

/// Measures each system once, and returns the measurements with the positions of their systems.
///
/// If a system answers no call in its turn, the whole round is rejected and measured again, with longer turns. A rate of zero would flatter
/// the other systems, and a repeat of only that turn would compare different moments of a noisy machine.
async fn served_round(
    loads: &[(&dyn Subject, Clients, usize)],
    mix: Mix,
    round: usize,
    scale: &Scale,
) -> Outcome<Vec<(usize, Measurement)>> {
    let mut silent = String::new();
    let mut time = scale.slice;
    'attempt: for _ in 0..REJECTIONS_MAX {
        let mut turns = Vec::new();
        for at in (0..loads.len()).map(|turn| (round + turn) % loads.len()) {
            let (subject, clients, callers) = loads[at];
            let name = subject.facts().name;
            eprintln!("{callers} callers, round {}: {name}", round + 1);
            let measured =
                subject.closed(clients, ClosedLoop { callers, mix, warm_up: scale.warm_up, time }).await?;
            if measured.latencies.count() == 0 {
                eprintln!("the round is rejected: {name} answered no call");
                silent = name;
                time += time / 2;
                continue 'attempt;
            }
            turns.push((at, measured));
        }
        return Ok(turns);
    }
    Err(format!(
        "a round was rejected {REJECTIONS_MAX} times, last because {silent} answered no call; raise --seconds"
    )
    .into())
}

/// The rows as a table.
pub(crate) fn table(title: String, rows: &[Row]) -> Table {
    let columns = [
        "callers",
        "system",
        "calls/s",
        "min to max",
        "p50",
        "p99",
        "p99.9",
        "max",
        "CPU: nodes, µs",
        "client, µs",
        "switches",
        "bytes to disk",
    ];
    let mut table = Table::new(title, &columns);
    for row in rows {
        let Spread { median, min, max } = row.rate();
        let [nodes, client] = row.cpu();
        let latency = |percent| duration(row.latencies.percentile(percent));
        table.row([
            grouped(row.callers as f64),
            row.system.clone(),
            grouped(median),
            format!("{} to {}", grouped(min), grouped(max)),
            latency(50.0),
            latency(99.0),
            latency(99.9),
            duration(row.latencies.max()),
            format!("{nodes:.1}"),
            format!("{client:.1}"),
            format!("{:.2}", Spread::of(&row.switches).median),
            row.written().map_or_else(String::new, grouped),
        ]);
    }
    table
}

/// The median rate of a system with this number of callers, if it was measured.
pub(crate) fn rate(rows: &[Row], system: &str, callers: usize) -> Option<f64> {
    let row = rows.iter().find(|row| row.is_of(system) && row.callers == callers)?;
    Some(row.rate().median)
}

/// Measures writes of 100 bytes by callers that share a client.
pub(crate) async fn measure(subjects: &[&dyn Subject], plot: Option<&Path>, scale: &Scale) -> Outcome<Part> {
    let rows = rows(subjects, Clients::Shared, Mix::writes(100), &scale.callers, scale).await?;
    let mut goals = Vec::new();
    for (callers, other, ratio) in GOALS {
        if let (Some(ours), Some(theirs)) = (rate(&rows, "lovebird", callers), rate(&rows, other, callers)) {
            let figure = format!("writes, {} at a time on one client", grouped(callers as f64));
            goals.push(at_least(&figure, other, ratio, ours, theirs));
        }
    }
    let title = format!("writes: 100 bytes, callers share one client, {} rounds", scale.rounds);
    if let Some(file) = plot {
        crate::plot::draw(file, &rows)?;
    }
    Ok(Part { tables: vec![table(title, &rows)], goals })
}

/// Measures writes of larger values. By default, the messages of ZooKeeper and NATS end at about 1 MiB, so they take no part.
pub(crate) async fn large_values(subjects: &[&dyn Subject], scale: &Scale) -> Outcome<Part> {
    let subjects = named(subjects, &["lovebird", "probe", "etcd"]);
    let mut part = Part::default();
    for (size, bytes, callers) in [("4 KiB", 4 << 10, 64), ("1 MiB", 1 << 20, 4)] {
        let mix = Mix::writes(scale.value_bytes_max.min(bytes));
        let rows = rows(&subjects, Clients::Shared, mix, &[scale.peak_callers.min(callers)], scale).await?;
        part.tables.push(table(
            format!("large values: {size}, callers share one client, {} rounds", scale.rounds),
            &rows,
        ));
    }
    Ok(part)
}
