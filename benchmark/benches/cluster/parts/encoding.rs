//! The cost of the self-describing encoding: a cluster with it and one with bincode take turns.

use std::path::Path;

use super::goals::at_least;
use super::writes::{figures, rate, rows, table};
use crate::load::Mix;
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::{Lovebird, Settings};

const GOAL: f64 = 0.8;
const NAME: &str = "lovebird-self-describing";

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let plain = Lovebird::start(&dir.join("without"), Settings::default()).await?;
    let mut described =
        Lovebird::start(&dir.join("with"), Settings { describes: true, ..Settings::default() }).await?;
    described.name = NAME;
    let subjects: [&dyn Subject; 2] = [&RunningSystem::new(plain, dir), &RunningSystem::new(described, dir)];
    let callers = [1, 64.min(scale.peak_callers), scale.peak_callers];
    let rows = rows(&subjects, Clients::Shared, Mix::writes(100), &callers, scale).await?;
    let goals = callers.into_iter().filter_map(|callers| {
        let (with, without) = rate(&rows, NAME, callers).zip(rate(&rows, "lovebird", callers))?;
        Some(at_least(
            &format!("self-describing writes, {callers} callers"),
            "the rate with bincode",
            GOAL,
            with,
            without,
        ))
    });
    let tables = vec![table(format!("writes in both encodings, {} rounds", scale.rounds), &rows)];
    Ok(Part { name: "encoding", tables, goals: goals.collect(), figures: figures(&rows) })
}
