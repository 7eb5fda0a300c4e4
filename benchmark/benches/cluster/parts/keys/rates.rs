//! Writes over HTTP with a fresh key in each request, beside the same writes without keys.
//!
//! Each row has two new clusters. If both kinds of writes went to one, those without keys would pay for the snapshots of the keys, too.

use std::path::Path;

use crate::files;
use crate::parts::Part;
use crate::parts::pairs::{Compared, Load, table};
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::counted;

/// With keys, the rate must be at least this ratio times the rate without them.
const COMMANDS_GOAL: f64 = 0.8;
const BATCHES_GOAL: f64 = 0.85;

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    // A turn should hold the snapshots that its writes cause.
    let scale = &Scale { slice: scale.slice * 3 / 2, ..scale.clone() };
    let loads = [
        (Load::Commands(scale.http_callers), COMMANDS_GOAL),
        (Load::Batches(scale.batch_callers), BATCHES_GOAL),
    ];
    let mut rows = Vec::new();
    let mut goals = Vec::new();
    for (load, goal) in loads {
        for shards in [None, Some(scale.keys.shards)] {
            let flags: Vec<String> = shards.iter().map(|count| format!("--groups={count}")).collect();
            let what = shards.map_or_else(|| load.to_string(), |count| format!("{load}, {count} shards"));
            let pair = counted::start_pair(dir, &flags).await?;
            let row = Compared::measure(what, pair, load, dir, scale).await?;
            goals.push(row.goal("the rate without keys", goal));
            rows.push(row);
            files::remove(dir)?;
        }
    }
    let title = format!("idempotency keys: writes of 100 bytes over HTTP, {} rounds", scale.rounds);
    Ok(Part { tables: vec![table(title, ["without keys", "a UUIDv7 in each request"], &rows)], goals })
}
