//! Writes in batches over HTTP, beside the Rust client.

use std::path::Path;
use std::process::Command;

use lovebird_benchmark::{Spread, Table, duration, grouped, times};

use super::goals::at_least;
use super::writes::interleaved_each;
use crate::load::Mix;
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::batches::{Batches, ITEMS};
use crate::systems::server::{NAME, Servers};
use crate::systems::{Lovebird, Settings};

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let servers = async |has_keys: bool| {
        let own = dir.join(has_keys.to_string());
        let servers = Servers::start(&own, NAME, |program| Command::new(program), &[]).await?;
        let batches = Batches { servers: servers.with_keys(has_keys), keeps_replies: !has_keys };
        Outcome::Ok(RunningSystem::new(batches, dir))
    };
    let rust = dir.join("rust");
    let (rust, plain, keyed) =
        tokio::try_join!(Lovebird::start(&rust, Settings::default()), servers(false), servers(true))?;
    let rust = RunningSystem::new(rust, dir);
    let callers = scale.batch_callers;
    let loads: [(&dyn Subject, _, _); 3] = [
        (&rust, Clients::Shared, scale.peak_callers),
        (&plain, Clients::Each, callers),
        (&keyed, Clients::Each, callers),
    ];
    let rows = interleaved_each(&loads, Mix::writes(100), scale).await?;

    let title = format!("writes in batches over HTTP: 100 bytes, {} rounds", scale.rounds);
    let mut table = Table::new(title, &["what", "writes/s", "min to max", "to the Rust client", "p50"]);
    let kinds = [
        (format!("the Rust client, {} callers", grouped(scale.peak_callers as f64)), 1.0),
        (format!("{callers} connections, {ITEMS} writes in a request"), f64::from(ITEMS)),
        ("the same, with an `Idempotency-Key`".to_owned(), f64::from(ITEMS)),
    ];
    let best = rows[0].rate().median;
    for ((what, items), row) in kinds.into_iter().zip(&rows) {
        let Spread { median, min, max } = row.rate();
        let range = format!("{} to {}", grouped(min * items), grouped(max * items));
        let p50 = duration(row.latencies.percentile(50.0));
        table.row([what, grouped(median * items), range, times(median * items / best), p50]);
    }
    let batched = rows[1].rate().median * f64::from(ITEMS);
    let goals = vec![at_least("writes in batches over HTTP", "the Rust client", 0.5, batched, best)];
    Ok(Part { tables: vec![table], goals })
}
