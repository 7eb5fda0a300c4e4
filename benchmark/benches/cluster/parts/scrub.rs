//! The cost of the scrub. A cluster with it and one without it take turns. Each runs alone, because an idle cluster still scrubs.

use std::path::Path;

use super::goals::at_least;
use super::writes::{figures, rate, rows, table};
use crate::load::Mix;
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::{Lovebird, Settings};

/// With the scrub, the rate must be at least this ratio times the rate without it.
const GOAL: f64 = 0.97;

const NAMES: [&str; 2] = ["lovebird", "lovebird-scrubbing"];

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    // A turn must span several rounds of the scrub.
    let (turn, callers) = (Scale { rounds: 1, slice: scale.slice * 8, ..scale.clone() }, scale.peak_callers);
    let (mut all, mut sums) = (Vec::new(), [0.0; 2]);
    for at in [0, 1, 1, 0].into_iter().cycle().take(2 * scale.rounds) {
        let mut cluster = Lovebird::start(dir, Settings { scrubs: at == 1, ..Settings::default() }).await?;
        cluster.name = NAMES[at];
        let system = RunningSystem::new(cluster, dir);
        let measured =
            rows(&[&system as &dyn Subject], Clients::Shared, Mix::writes(100), &[callers], &turn).await?;
        sums[at] += rate(&measured, NAMES[at], callers).ok_or("a rate is missing")?;
        all.extend(measured);
        drop(system);
        std::fs::remove_dir_all(dir)?;
    }
    let (figure, [without, with]) =
        (format!("writes with the scrub, {callers} callers"), sums.map(|sum| sum / scale.rounds as f64));
    let goal = at_least(&figure, "the rate without it", GOAL, with, without);
    Ok(Part { name: "scrub", tables: vec![table(figure, &all)], goals: vec![goal], figures: figures(&all) })
}
