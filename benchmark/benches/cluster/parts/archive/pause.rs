//! The pause for a cut of many groups. Some of them take writes all the time, and the others sleep.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use lovebird_benchmark::{Goal, Spread, duration, grouped};

use crate::load::Value;
use crate::parts::Part;
use crate::parts::groups::write;
use crate::scale::Scale;
use crate::system::{Outcome, System, Target};
use crate::systems::tool::Tool;
use crate::systems::{GroupCluster, GroupHandle};

const GOAL: Duration = Duration::from_millis(250);

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let mut cluster = GroupCluster::start(dir, scale.many_groups).await?;
    let client = cluster.connect(Target::Leader).await?;
    let mut tool = Tool::follow(&dir.join("archive"), cluster.addresses(), scale.archive.every).await?;
    cluster.fall_asleep().await?;
    let slowest = Cell::new(Duration::ZERO);
    let writers = try_join_all((0..scale.few_groups).map(|number| keep_writing(&client, number, &slowest)));
    let cuts = async {
        // Until this cut, the groups of the writers wake up.
        tool.skip_cuts().await?;
        tool.next_cut().await?;
        slowest.take();
        let mut pauses = Vec::new();
        for _ in 0..scale.archive.cuts {
            pauses.push(tool.next_cut().await?);
        }
        Outcome::Ok(pauses)
    };
    let pauses = tokio::select! {
        pauses = cuts => pauses?,
        Err(error) = writers => return Err(error),
    };
    let spread = Spread::of(&pauses);
    let longest = Duration::from_secs_f64(spread.max);
    let goal = Goal {
        figure: format!(
            "pause for an archive's cut of {} groups, {} of them busy",
            grouped(scale.many_groups.into()),
            scale.few_groups
        ),
        goal: format!("at most {}", duration(GOAL)),
        measured: format!(
            "up to {} in {} cuts (median {}; slowest write {})",
            duration(longest),
            pauses.len(),
            duration(Duration::from_secs_f64(spread.median)),
            duration(slowest.get())
        ),
        met: longest <= GOAL,
    };
    Ok(Part { tables: Vec::new(), goals: vec![goal] })
}

async fn keep_writing(client: &GroupHandle, number: u32, slowest: &Cell<Duration>) -> Outcome<()> {
    loop {
        let begun = Instant::now();
        write(client, number, Value(1)).await?;
        slowest.set(slowest.get().max(begun.elapsed()));
    }
}
