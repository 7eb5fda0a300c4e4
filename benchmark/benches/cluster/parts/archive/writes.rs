//! The same cluster takes writes with and without an archive, in turns.

use std::path::Path;

use lovebird_benchmark::{Goal, Spread};

use super::VALUE_BYTES;
use crate::load::{ClosedLoop, Mix};
use crate::parts::Part;
use crate::parts::goals::at_least;
use crate::scale::Scale;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::tool::Tool;
use crate::systems::{GroupCluster, Lovebird, Settings};

const GOAL: f64 = 0.9;

/// The rate of each round.
#[derive(Default)]
struct Rates {
    with: Vec<f64>,
    without: Vec<f64>,
}

impl Rates {
    fn goal(&self, groups: &str) -> Goal {
        let figure = format!("writes while an archive follows, {groups}");
        at_least(&figure, "no archive", GOAL, Spread::of(&self.with).median, Spread::of(&self.without).median)
    }
}

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let own = &dir.join("one");
    let cluster = Lovebird::start(own, Settings::default()).await?;
    let nodes = cluster.addresses().to_vec();
    let one = compare(&RunningSystem::new(cluster, dir), &nodes, own, scale).await?;

    let own = &dir.join("more");
    let cluster = GroupCluster::start(own, scale.more_groups).await?;
    let nodes = cluster.addresses().to_vec();
    let more = compare(&RunningSystem::new(cluster, dir), &nodes, own, scale).await?;

    let goals = vec![one.goal("1 group"), more.goal(&format!("{} groups", scale.more_groups))];
    Ok(Part { tables: Vec::new(), goals })
}

async fn compare(subject: &dyn Subject, nodes: &[String], dir: &Path, scale: &Scale) -> Outcome<Rates> {
    let mix = Mix::writes(VALUE_BYTES);
    let load = ClosedLoop {
        callers: scale.peak_callers,
        mix,
        warm_up: scale.archive.warm_up,
        time: scale.archive.slice,
    };
    let mut rates = Rates::default();
    for round in 0..scale.rounds {
        rates.without.push(subject.closed(Clients::Shared, load).await?.rate);
        let mut tool =
            Tool::follow(&dir.join(format!("archive-{round}")), nodes, scale.archive.every).await?;
        rates.with.push(subject.closed(Clients::Shared, load).await?.rate);
        tool.skip_cuts().await?;
        // A tool that has stopped working would cost nothing.
        tool.next_cut().await?;
    }
    Ok(rates)
}
