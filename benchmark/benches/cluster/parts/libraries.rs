//! Lovebird beside other libraries. The callers run inside the leader's process, as they do in a program that embeds a library.

use std::path::Path;

use futures_util::future::try_join_all;
use lovebird_benchmark::{Latencies, Spread, Table, duration, grouped};

use super::goals::at_least;
use crate::options::Options;
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::{Outcome, is_named};
use crate::systems::on_disk::{
    Database, DiskCluster, GO_PACKAGES, MEMORY, Program, Redb, Sqlite, VALUE_BYTES,
};

/// With this number of callers, the first program's rate must be at least this many times that of the named system.
type RateGoal = (usize, &'static str, f64);

const GOALS: [RateGoal; 1] = [(1, "hashicorp", 2.5)];
const INSERT_GOALS: [RateGoal; 2] = [(1, "hiqlite", 1.2), (64, "hiqlite", 10.0)];

/// A turn lasts this many slices, so that it includes the stores' syncs, which come once a second.
const SLICES: u32 = 3;

pub(crate) async fn measure(dir: &Path, scale: &Scale, options: &Options) -> Outcome<Part> {
    let (mut programs, mut notes) = (vec![Program::Lovebird(MEMORY)], Vec::new());
    if options.wants_library("hashicorp") {
        match Program::hashicorp()? {
            Some(program) => programs.push(program),
            None => notes.push(format!("hashicorp/raft is left out: install {}.", GO_PACKAGES.join(", "))),
        }
    }
    if options.wants_library("hiqlite") {
        programs.push(Program::hiqlite()?);
        notes.push(
            "hiqlite runs an SQL insert for each write. The others keep their state in memory.".to_owned(),
        );
    }
    let mut part = compare(dir, "libraries: writes", programs, &scale.library_callers, &GOALS, scale).await?;
    notes.into_iter().for_each(|note| part.tables[0].note(note));
    Ok(part)
}

/// Single inserts into SQLite and redb, beside hiqlite.
pub(crate) async fn inserts(dir: &Path, scale: &Scale, options: &Options) -> Outcome<Part> {
    let hiqlite = options.wants_library("hiqlite").then(Program::hiqlite).transpose()?;
    let programs = [Sqlite::NAME, Redb::NAME].map(Program::Lovebird).into_iter().chain(hiqlite).collect();
    let callers = INSERT_GOALS.map(|(callers, ..)| callers);
    compare(dir, "on disk: single inserts", programs, &callers, &INSERT_GOALS, scale).await
}

/// Measures a cluster of each program in interleaved rounds. Checks that each node has applied exactly the acknowledged writes.
async fn compare(
    dir: &Path,
    what: &str,
    programs: Vec<Program>,
    callers: &[usize],
    wanted: &[RateGoal],
    scale: &Scale,
) -> Outcome<Part> {
    let start = |(at, program): (usize, Program)| async move {
        DiskCluster::start(&dir.join(at.to_string()), program).await
    };
    let mut clusters = try_join_all(programs.into_iter().enumerate().map(start)).await?;

    let mut table = Table::new(
        format!("{what} of {VALUE_BYTES} bytes, callers inside the leader, {} rounds", scale.rounds),
        &["callers", "system", "calls/s", "min to max", "p50", "p99"],
    );
    let mut goals = Vec::new();
    for &callers in callers {
        let measured = rounds(&mut clusters, callers, scale).await?;
        for (cluster, (Spread { median, min, max }, latencies)) in clusters.iter().zip(&measured) {
            let (system, [p50, p99]) =
                (cluster.program.name(), [50.0, 99.0].map(|at| latencies.percentile(at)));
            // A rate of zero would flatter Lovebird.
            if *min == 0.0 && !matches!(cluster.program, Program::Lovebird(_)) {
                return Err(format!("{system} answered no call in a round; raise --seconds").into());
            }
            if let Some((.., ratio)) =
                wanted.iter().find(|(with, name, _)| *with == callers && is_named(&system, name))
            {
                let figure = format!("{what}, {callers} at a time");
                goals.push(at_least(&figure, &system, *ratio, measured[0].0.median, *median));
            }
            let range = format!("{} to {}", grouped(*min), grouped(*max));
            table.row([
                grouped(callers as f64),
                system,
                grouped(*median),
                range,
                duration(p50),
                duration(p99),
            ]);
        }
    }
    for mut cluster in clusters {
        cluster.check_rows().await?;
        cluster.remove()?;
    }
    Ok(Part { tables: vec![table], goals })
}

/// The rate and the latencies of each cluster.
async fn rounds(
    clusters: &mut [DiskCluster],
    callers: usize,
    scale: &Scale,
) -> Outcome<Vec<(Spread, Latencies)>> {
    let (count, time) = (clusters.len(), scale.slice * SLICES);
    let mut measured = vec![(Vec::new(), Latencies::new()); count];
    for round in 0..scale.rounds {
        eprintln!("{callers} callers inside the leader, round {}", round + 1);
        for at in (0..count).map(|turn| (round + turn) % count) {
            let latencies = clusters[at].insert(callers, scale.warm_up, time).await?;
            measured[at].0.push(latencies.count() as f64 / time.as_secs_f64());
            measured[at].1.add(&latencies);
            // Otherwise, the last sync of this store would fall into the next system's turn.
            tokio::time::sleep(scale.on_disk.rest).await;
        }
    }
    Ok(measured.into_iter().map(|(rates, latencies)| (Spread::of(&rates), latencies)).collect())
}
