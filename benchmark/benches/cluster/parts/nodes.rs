//! Shows whether a write costs more in a larger cluster, and whether the nodes share the work.
//!
//! The number of groups grows with the nodes. Each group has three replicas and the same paced load. So a node should have the same work in
//! every cluster. The load is light, because all nodes share one machine.

use std::path::Path;
use std::time::Duration;

use futures_util::future::try_join_all;
use lovebird_benchmark::{Goal, Table, times};
use tokio::time::{Instant, sleep, sleep_until};

use super::groups::{check, write, write_all};
use crate::load::Value;
use crate::meter::{Count, Meter, Turn, cell, median};
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::{Outcome, System, Target};
use crate::systems::{GroupCluster, GroupHandle};

const COUNTS: [Count; 4] = [Count::CpuUs, Count::NetworkBytes, Count::FileBytes, Count::Syncs];

/// The load of each group. It must leave two cores some idle time, or the writes of the largest cluster would share syncs.
const WRITES_PER_SECOND: f64 = 5.0;

/// A turn lasts this many slices.
const SLICES: u32 = 4;

/// Goal for the busiest node's share in the largest cluster, as a multiple of that in the smallest.
const GOAL: f64 = 0.3;

/// The cluster of one size, and its results.
struct Size {
    nodes: u32,
    cluster: GroupCluster,
    client: GroupHandle,
    /// The last write of every group.
    last: Value,
    turns: Vec<Turn>,
    /// The CPU time of the busiest node without load, in percent of a core.
    idle_percent: Option<f64>,
}

impl Size {
    async fn start(dir: &Path, nodes: u32, scale: &Scale) -> Outcome<Size> {
        eprintln!("starting {nodes} nodes");
        let groups = nodes * scale.groups_per_node;
        let mut cluster =
            GroupCluster::start_with(&dir.join(nodes.to_string()), groups, nodes.into(), None).await?;
        let (client, last) = (cluster.connect(Target::Leader).await?, Value(0));
        write_all(&client, last).await?;
        if scale.awaits_sleep {
            cluster.fall_asleep().await?;
        }
        let processes = cluster.nodes();
        let (meter, begun) = (Meter::begin(&processes, dir, false).await?, Instant::now());
        sleep(scale.slice * SLICES).await;
        let took_us = begun.elapsed().as_secs_f64() * 1e6;
        let idle_percent = meter.end().await?.max(Count::CpuUs).map(|cpu_us| 100.0 * cpu_us / took_us);
        Ok(Size { nodes, cluster, client, last, turns: Vec::new(), idle_percent })
    }

    /// Sends this number of writes to each group. The groups' writes are spread evenly over time.
    async fn turn(&mut self, writes: u32, with_perf: bool) -> Outcome<()> {
        let (client, groups, before) = (&self.client, self.client.0.count(), self.last);
        // The groups have fallen asleep during the other clusters' turns.
        write_all(client, before).await?;
        let processes = self.cluster.nodes();
        let (meter, begun) = (Meter::begin(&processes, self.cluster.dir(), with_perf).await?, Instant::now());
        let interval = Duration::from_secs_f64(1.0 / WRITES_PER_SECOND);
        let pace = |group| async move {
            for number in 0..writes {
                sleep_until(begun + interval * number + interval * group / groups).await;
                write(client, group, Value(before.0 + u64::from(number) + 1)).await?;
            }
            Outcome::Ok(())
        };
        try_join_all((0..groups).map(pace)).await?;
        self.turns.push(meter.end().await?);
        self.last.0 += u64::from(writes);
        try_join_all((0..groups).map(|group| check(client, group, self.last))).await.map(drop)
    }

    /// The busiest node's share of a count, in percent.
    fn share(&self, count: Count) -> Option<f64> {
        median(self.turns.iter().map(|turn| Some(100.0 * turn.max(count)? / turn.sum(count)?)))
    }
}

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let mut sizes = Vec::new();
    for &nodes in &scale.nodes {
        sizes.push(Size::start(dir, nodes, scale).await?);
    }
    let writes = ((scale.slice * SLICES).as_secs_f64() * WRITES_PER_SECOND).ceil() as u32;
    let (count, turns) = (sizes.len(), Meter::turns(scale.uses_perf));
    for round in 0..scale.rounds {
        for at in (0..count).map(|turn| (round + turn) % count) {
            eprintln!("{} nodes, round {}", sizes[at].nodes, round + 1);
            for &with_perf in turns {
                sizes[at].turn(writes, with_perf).await?;
            }
        }
    }
    Ok(results(&sizes, writes, scale))
}

fn results(sizes: &[Size], writes: u32, scale: &Scale) -> Part {
    let names: Vec<String> = sizes.iter().map(|size| format!("{} nodes", size.nodes)).collect();
    let columns: Vec<&str> = ["what"].into_iter().chain(names.iter().map(String::as_str)).collect();
    let title = format!(
        "more nodes: {} groups for each node, with three replicas and {WRITES_PER_SECOND} writes/s each, {} rounds",
        scale.groups_per_node, scale.rounds
    );
    let mut table = Table::new(title, &columns);
    let mut row = |what: String, of: &dyn Fn(&Size) -> Option<f64>| {
        if let Some(values) = sizes.iter().map(of).collect::<Option<Vec<f64>>>() {
            table.row([what].into_iter().chain(values.into_iter().map(cell)));
        }
    };
    let per_write = |size: &Size, of: &dyn Fn(&Turn) -> Option<f64>| {
        Some(median(size.turns.iter().map(of))? / f64::from(writes * size.client.0.count()))
    };
    for count in COUNTS {
        row(format!("per write, all nodes: {}", count.label()), &|size| {
            per_write(size, &|turn| turn.sum(count))
        });
    }
    for count in COUNTS {
        row(format!("per write, busiest node: {}", count.label()), &|size| {
            per_write(size, &|turn| turn.max(count))
        });
    }
    row("busiest node's share of the CPU time, %".to_owned(), &|size| size.share(Count::CpuUs));
    row("busiest node without load, % of a core".to_owned(), &|size| size.idle_percent);
    table.note("Each figure per write is a total divided by the number of writes in the cluster. The totals include the nodes' background work.");
    Part { tables: vec![table], goals: goal(sizes).into_iter().collect() }
}

fn goal(sizes: &[Size]) -> Option<Goal> {
    let [smallest, .., largest] = sizes else { return None };
    let (before, after) = (smallest.share(Count::CpuUs)?, largest.share(Count::CpuUs)?);
    Some(Goal {
        figure: format!("the busiest node's share of the CPU time, with {} nodes", largest.nodes),
        goal: format!("at most {} of that with {}", times(GOAL), smallest.nodes),
        measured: format!("{} ({after:.1} % to {before:.1} %)", times(after / before)),
        met: after <= GOAL * before,
    })
}
