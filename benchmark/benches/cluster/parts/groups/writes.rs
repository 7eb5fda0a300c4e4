//! Writes that are spread over groups. These clusters take turns with a cluster of one group.

use std::path::Path;

use super::VALUE_BYTES;
use crate::load::Mix;
use crate::parts::Part;
use crate::parts::goals::at_least;
use crate::parts::writes::{figures, rate, rows, table};
use crate::scale::Scale;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::{GroupCluster, Lovebird, Settings};

/// With few groups and with more groups, the rate must be at least these ratios times the rate of one group.
const GOALS: [f64; 2] = [0.75, 0.4];

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let one = RunningSystem::new(Lovebird::start(&dir.join("one"), Settings::default()).await?, dir);
    let few = RunningSystem::new(GroupCluster::start(&dir.join("few"), scale.few_groups).await?, dir);
    let more = RunningSystem::new(GroupCluster::start(&dir.join("more"), scale.more_groups).await?, dir);
    let subjects: [&dyn Subject; 3] = [&one, &few, &more];
    let callers = scale.peak_callers;
    let rows = rows(&subjects, Clients::Shared, Mix::writes(VALUE_BYTES), &[callers], scale).await?;
    let rate = |subject: &dyn Subject| rate(&rows, &subject.facts().name, callers).ok_or("a rate is missing");
    let mut goals = Vec::new();
    for ((subject, groups), goal) in
        [(&few, scale.few_groups), (&more, scale.more_groups)].into_iter().zip(GOALS)
    {
        let figure = format!("writes, {callers} callers over {groups} groups");
        goals.push(at_least(&figure, "one group", goal, rate(subject)?, rate(&one)?));
    }
    let table = table(format!("writes over groups, {callers} callers, {} rounds", scale.rounds), &rows);
    Ok(Part { name: "writes", tables: vec![table], goals, figures: figures(&rows) })
}
