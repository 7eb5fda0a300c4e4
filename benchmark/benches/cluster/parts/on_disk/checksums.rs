//! What the checksums of SQLite's pages cost, measured with single inserts in interleaved rounds.

use std::path::Path;

use crate::parts::Part;
use crate::parts::libraries::{RateGoal, compare};
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::on_disk::{Database, Program, Sqlite, WITHOUT_CHECKSUMS};

/// With this many callers, the processor limits the rate, and the log's syncs hide the least.
const CALLERS: usize = 64;
const GOALS: [RateGoal; 1] = [(CALLERS, "lovebird-sqlite-without-checksums", 0.93)];

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let programs = Vec::from([Sqlite::NAME, WITHOUT_CHECKSUMS].map(Program::Lovebird));
    // Shorter turns keep the row under half a minute. Each still includes a sync of the store.
    let scale = Scale { slice: scale.slice / 2, ..scale.clone() };
    let part = compare(dir, "on disk: inserts with checksums", programs, &[CALLERS], &GOALS, &scale).await?;
    Ok(Part { name: "checksums", ..part })
}
