//! Single inserts, in interleaved rounds. The callers run inside the leader's process, because both Lovebird and hiqlite are libraries.

use std::path::Path;

use crate::parts::Part;
use crate::parts::libraries::{RateGoal, compare};
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::on_disk::{Database, Program, Redb, Sqlite};

/// Goals for our rate with SQLite.
const GOALS: [RateGoal; 2] = [(1, "hiqlite", 1.2), (64, "hiqlite", 10.0)];

pub(super) async fn measure(dir: &Path, scale: &Scale, with_hiqlite: bool) -> Outcome<Part> {
    let hiqlite = with_hiqlite.then(Program::hiqlite).transpose()?;
    let programs = [Sqlite::NAME, Redb::NAME].map(Program::Lovebird).into_iter().chain(hiqlite).collect();
    let callers = GOALS.map(|(callers, ..)| callers);
    let part = compare(dir, "on disk: single inserts", programs, &callers, &GOALS, scale).await?;
    Ok(Part { name: "inserts", ..part })
}
