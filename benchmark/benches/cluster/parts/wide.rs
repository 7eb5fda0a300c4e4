//! The cost of a unit of work through each interface. No cost should grow faster than its input, or much with the shards.

use std::path::Path;
use std::time::{Duration, Instant};

use lovebird_benchmark::{Spread, Table, duration, grouped};

use crate::parts::Part;
use crate::process::Usage;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::wide::lockers::LockerCluster;
use crate::systems::wide::logs::LogCluster;
use crate::systems::wide::sql::SqlCluster;
use crate::systems::wide::{STATE, WideSystem, Work};

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let ([one, many], factor) = scale.wide;
    let inputs = [(1, one), (1, many), (factor, one), (factor, many)];
    let heads = inputs.map(|(factor, shards)| format!("{factor}×, shards: {shards}"));
    let columns: Vec<&str> =
        ["interface", "work", "units at 1×"].into_iter().chain(heads.iter().map(String::as_str)).collect();
    let title = format!("each interface: CPU time and waiting time for a unit, {} rounds", scale.long_rounds);
    let mut table = Table::new(title, &columns);
    add_rows::<LockerCluster>(&mut table, &dir.join("lockers"), &[one, many], scale).await?;
    add_rows::<LogCluster>(&mut table, &dir.join("logs"), &[one, many], scale).await?;
    add_rows::<SqlCluster>(&mut table, &dir.join("sql"), &[one], scale).await?;
    table.note(format!(
        "The CPU time is that of three nodes together. The state has {} random keys at 1×, and grows with the input.",
        grouped(STATE as f64)
    ));
    Ok(Part { tables: vec![table], goals: Vec::new() })
}

async fn add_rows<S: WideSystem>(
    table: &mut Table,
    dir: &Path,
    shards: &[u32],
    scale: &Scale,
) -> Outcome<()> {
    let mut systems = Vec::new();
    for &count in shards {
        systems.push(S::start(&dir.join(count.to_string()), count).await?);
    }
    let label = |work: &Work<S::Task>| [work.interface, work.name, work.units].map(str::to_owned).to_vec();
    let mut rows: Vec<Vec<String>> = S::WORKS.iter().map(label).collect();
    for factor in [1, scale.wide.1] {
        for system in &systems {
            system.fill(STATE * factor).await?;
        }
        tokio::time::sleep(scale.on_disk.rest).await;
        for (work, row) in S::WORKS.iter().zip(&mut rows) {
            eprintln!("{}: {}, {factor}×", work.interface, work.name);
            let mut turns = vec![Vec::new(); systems.len()];
            for _ in 0..scale.long_rounds {
                for (system, turns) in systems.iter().zip(&mut turns) {
                    turns.extend(take_turn(system, work, factor, scale).await?);
                }
            }
            row.extend((0..2).map(|at| turns.get(at).map_or_else(String::new, |turns| cell(turns))));
        }
    }
    rows.into_iter().for_each(|row| table.row(row));
    Ok(())
}

/// The costs of one unit, in seconds.
#[derive(Clone, Copy)]
struct Turn {
    cpu: f64,
    waiting: f64,
}

/// Repeats the work for a slice of time. Returns `None` if its client is not installed.
async fn take_turn<S: WideSystem>(
    system: &S,
    work: &Work<S::Task>,
    factor: u64,
    scale: &Scale,
) -> Outcome<Option<Turn>> {
    let (before, begun) = (Usage::of(&system.processes())?, Instant::now());
    let mut units = 0;
    while begun.elapsed() < scale.slice {
        units += system.run(work.task, factor).await?;
        if units == 0 {
            return Ok(None);
        }
    }
    let waited = begun.elapsed();
    if work.writes_to_store {
        tokio::time::sleep(scale.on_disk.rest).await;
    }
    let cpu = Usage::of(&system.processes())?.since(&before).cpu;
    Ok(Some(Turn { cpu: cpu.as_secs_f64() / units as f64, waiting: waited.as_secs_f64() / units as f64 }))
}

fn cell(turns: &[Turn]) -> String {
    if turns.is_empty() {
        return "not installed".to_owned();
    }
    let median = |of: fn(&Turn) -> f64| {
        duration(Duration::from_secs_f64(Spread::of(&turns.iter().map(of).collect::<Vec<_>>()).median))
    };
    format!("{}, {}", median(|turn| turn.cpu), median(|turn| turn.waiting))
}
