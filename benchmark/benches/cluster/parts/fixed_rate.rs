//! The latency of writes that arrive at a fixed rate, as those of independent users do. A closed loop would hide a stall, and its callers
//! move in lockstep, so they never wait for room in a pipeline.

use std::path::Path;
use std::time::Duration;

use lovebird_benchmark::{Latencies, Table, duration, grouped};

use crate::load::{Mix, OpenLoop};
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{RunningSystem, Subject, named};
use crate::system::Outcome;
use crate::systems::GroupCluster;

const COLUMNS: [&str; 5] = ["writes/s", "system", "p50", "p99", "max"];

const ROUND_TRIP: Duration = Duration::from_millis(30);

/// The higher rate is beyond the throughput of the other projects' systems, so they get only the lower one.
pub(crate) async fn measure(subjects: &[&dyn Subject], scale: &Scale) -> Outcome<Part> {
    let mut table =
        Table::new(format!("writes at a fixed rate: 100 bytes, {} rounds", scale.rounds), &COLUMNS);
    let [low, high] = scale.fixed_rates;
    add_rows(&mut table, subjects, low, scale).await?;
    add_rows(&mut table, &named(subjects, &["lovebird", "probe"]), high, scale).await?;
    Ok(Part { tables: vec![table], goals: Vec::new() })
}

/// One group and several busy groups, on nodes that are far apart.
pub(crate) async fn at_a_distance(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let start = async |groups: u32| {
        let cluster =
            GroupCluster::start_with(&dir.join(groups.to_string()), groups, 3, Some(ROUND_TRIP)).await?;
        Outcome::Ok(RunningSystem::new(cluster, dir))
    };
    let (one, few) = tokio::try_join!(start(1), start(scale.few_groups))?;
    let title = format!(
        "writes at a distance: round trips of {} ms, {} rounds",
        ROUND_TRIP.as_millis(),
        scale.rounds
    );
    let mut table = Table::new(title, &COLUMNS);
    // Each turn has a new client, which needs several round trips to connect and to open its sessions.
    let scale = Scale { warm_up: scale.warm_up * 5, ..scale.clone() };
    add_rows(&mut table, &[&one, &few], scale.distant_rate, &scale).await?;
    table.note("The client is as far from the nodes as they are from each other, so a write needs at least two round trips.");
    Ok(Part { tables: vec![table], goals: Vec::new() })
}

async fn add_rows(table: &mut Table, subjects: &[&dyn Subject], rate: f64, scale: &Scale) -> Outcome<()> {
    let load = OpenLoop { rate, mix: Mix::writes(100), warm_up: scale.warm_up, time: scale.slice };
    let mut all = vec![Latencies::new(); subjects.len()];
    for round in 0..scale.rounds {
        eprintln!("{rate} writes a second, round {}", round + 1);
        for at in (0..subjects.len()).map(|turn| (round + turn) % subjects.len()) {
            all[at].add(&subjects[at].paced(load).await?);
        }
    }
    for (subject, latencies) in subjects.iter().zip(all) {
        let cells = [50.0, 99.0, 100.0].map(|percent| duration(latencies.percentile(percent)));
        table.row([grouped(rate), subject.facts().name].into_iter().chain(cells));
    }
    Ok(())
}
