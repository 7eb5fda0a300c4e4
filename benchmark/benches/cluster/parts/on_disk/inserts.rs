//! Single inserts, in interleaved rounds. The callers run inside the leader's process, because both Lovebird and hiqlite are libraries.

use std::path::Path;

use futures_util::future::try_join_all;
use lovebird_benchmark::{Latencies, Spread, Table, duration, grouped};
use serde_json::json;

use crate::parts::Part;
use crate::parts::goals::at_least;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::on_disk::{Database, DiskCluster, Program, Redb, Sqlite, VALUE_BYTES};

/// With this number of callers, our rate with SQLite must be at least this many times that of hiqlite.
const GOALS: [(usize, f64); 2] = [(1, 1.2), (64, 10.0)];

/// A turn lasts this many slices, so that it includes the stores' syncs, which come once a second.
const SLICES: u32 = 3;

pub(super) async fn measure(dir: &Path, scale: &Scale, with_hiqlite: bool) -> Outcome<Part> {
    let hiqlite = with_hiqlite.then(Program::hiqlite).transpose()?;
    let programs = [Sqlite::NAME, Redb::NAME].map(Program::Lovebird).into_iter().chain(hiqlite);
    let start = |program: Program| async { DiskCluster::start(&dir.join(program.name()), program).await };
    let mut clusters = try_join_all(programs.map(start)).await?;

    let mut table = Table::new(
        format!(
            "on disk: single inserts of {VALUE_BYTES} bytes, callers inside the leader, {} rounds",
            scale.rounds
        ),
        &["callers", "system", "calls/s", "min to max", "p50", "p99"],
    );
    let (mut goals, mut figures) = (Vec::new(), Vec::new());
    for (callers, ratio) in GOALS {
        let measured = rounds(&mut clusters, callers, scale).await?;
        for (cluster, (Spread { median, min, max }, latencies)) in clusters.iter().zip(&measured) {
            let (system, [p50, p99]) =
                (cluster.program.name(), [50.0, 99.0].map(|at| latencies.percentile(at)));
            figures.push(json!({
                "system": system,
                "callers": callers,
                "rate": median,
                "rate_min": min,
                "rate_max": max,
                "p50_s": p50.as_secs_f64(),
                "p99_s": p99.as_secs_f64(),
            }));
            let range = format!("{} to {}", grouped(*min), grouped(*max));
            table.row([callers.to_string(), system, grouped(*median), range, duration(p50), duration(p99)]);
        }
        if let [(sqlite, _), _, (hiqlite, _)] = &measured[..] {
            if hiqlite.min == 0.0 {
                return Err("hiqlite answered no call in a round; raise --seconds".into());
            }
            let figure = format!("SQL inserts, {callers} at a time");
            goals.push(at_least(&figure, "hiqlite", ratio, sqlite.median, hiqlite.median));
        }
    }
    for mut cluster in clusters {
        cluster.check_rows().await?;
        cluster.remove()?;
    }
    Ok(Part { name: "inserts", tables: vec![table], goals, figures: figures.into() })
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
        eprintln!("on disk: {callers} callers, round {}", round + 1);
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
