//! The latency of writes that arrive at a fixed rate, as those of independent users do. A closed loop would hide a stall, and its callers
//! move in lockstep, so they never wait for room in a pipeline.

use lovebird_benchmark::{Latencies, Table, duration, grouped};

use crate::load::{Mix, OpenLoop};
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{Subject, named};
use crate::system::Outcome;

const COLUMNS: [&str; 5] = ["writes/s", "system", "p50", "p99", "max"];

/// The higher rate is beyond the throughput of the other projects' systems, so they get only the lower one.
pub(crate) async fn measure(subjects: &[&dyn Subject], scale: &Scale) -> Outcome<Part> {
    let mut table =
        Table::new(format!("writes at a fixed rate: 100 bytes, {} rounds", scale.rounds), &COLUMNS);
    let [low, high] = scale.fixed_rates;
    add_rows(&mut table, subjects, low, scale).await?;
    add_rows(&mut table, &named(subjects, &["lovebird", "probe"]), high, scale).await?;
    Ok(Part { tables: vec![table], goals: Vec::new() })
}

async fn add_rows(table: &mut Table, subjects: &[&dyn Subject], rate: f64, scale: &Scale) -> Outcome<()> {
    let load = OpenLoop { rate, mix: Mix::writes(100), warm_up: scale.warm_up, time: scale.slice };
    for (subject, latencies) in subjects.iter().zip(interleaved(subjects, load, scale).await?) {
        let cells = [50.0, 99.0, 100.0].map(|percent| duration(latencies.percentile(percent)));
        table.row([grouped(rate), subject.facts().name].into_iter().chain(cells));
    }
    Ok(())
}

/// Gives each system a turn in each round. Returns the latencies of each over all rounds.
pub(super) async fn interleaved(
    subjects: &[&dyn Subject],
    load: OpenLoop,
    scale: &Scale,
) -> Outcome<Vec<Latencies>> {
    let mut all = vec![Latencies::new(); subjects.len()];
    for round in 0..scale.rounds {
        eprintln!("{} calls a second, round {}", load.rate, round + 1);
        for at in (0..subjects.len()).map(|turn| (round + turn) % subjects.len()) {
            all[at].add(&subjects[at].paced(load).await?);
        }
    }
    Ok(all)
}
