//! A fourth node joins, and the cluster moves groups and leaders to it. Meanwhile, one caller for each group writes without a pause.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lovebird::directory::MOVES_AT_ONCE;
use lovebird::{Arrangement, GroupsReport};
use lovebird_benchmark::{Goal, Latencies, Table, duration, grouped};
use serde_json::json;

use super::{check, write, write_all};
use crate::load::Value;
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::{Outcome, System, Target};
use crate::systems::{GroupCluster, GroupHandle, led, replicas};

/// Goal for the longest time between two acknowledged writes of the same group.
const GAP_MAX: Duration = Duration::from_millis(300);

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let groups = scale.more_groups;
    let mut cluster = GroupCluster::start(dir, groups).await?;
    let client = cluster.connect(Target::Leader).await?;
    write_all(&client, Value(0)).await?;
    let is_over = Arc::new(AtomicBool::new(false));
    let callers: Vec<_> = (0..groups)
        .map(|number| tokio::spawn(call(client.clone(), number, scale.join_pause, is_over.clone())))
        .collect();
    tokio::time::sleep(scale.slice * 3).await;
    let begun = Instant::now();
    let reports = join(&mut cluster).await?;
    let took = begun.elapsed();
    // The client finds the last leaders a moment later.
    tokio::time::sleep(scale.slice * 2).await;
    is_over.store(true, Ordering::Relaxed);
    let mut gaps = Latencies::new();
    for caller in callers {
        gaps.add(&caller.await??);
    }

    let held: Vec<usize> = reports.iter().map(|report| replicas(report).count()).collect();
    let leaders: Vec<usize> = reports.iter().map(|report| led(report).count()).collect();
    let mut table = Table::new(
        format!("a fourth node joins under load, {groups} groups with three replicas each"),
        &["node", "replicas", "leaders"],
    );
    for (place, report) in reports.iter().enumerate() {
        table.row([report.node.to_string(), held[place].to_string(), leaders[place].to_string()]);
    }
    let (median, p99, longest) = (gaps.percentile(50.0), gaps.percentile(99.0), gaps.max());
    table.note(format!(
        "Joining and rebalancing took {}. None of {} writes failed. Gaps between two writes of a group: median {}, p99 {}, longest {}.",
        duration(took),
        grouped(gaps.count() as f64),
        duration(median),
        duration(p99),
        duration(longest)
    ));
    let is_even = |counts: &[usize]| counts.iter().all(|a| counts.iter().all(|b| a.abs_diff(*b) <= 1));
    let goal = Goal {
        figure: format!("a fourth node joins under load, {groups} groups"),
        goal: format!("even spread, no write gap over {}", duration(GAP_MAX)),
        measured: format!("replicas {held:?}, leaders {leaders:?}, gap {}", duration(longest)),
        met: is_even(&held) && is_even(&leaders) && longest <= GAP_MAX,
    };
    let figures = json!({
        "replicas": held,
        "leaders": leaders,
        "took_s": took.as_secs_f64(),
        "writes": gaps.count(),
        "gap_s": { "median": median.as_secs_f64(), "p99": p99.as_secs_f64(), "max": longest.as_secs_f64() },
    });
    Ok(Part { name: "join", tables: vec![table], goals: vec![goal], figures })
}

/// Adds a node and rebalances. Returns the nodes' reports at the end.
async fn join(cluster: &mut GroupCluster) -> Outcome<Vec<GroupsReport>> {
    cluster.add_node().await?;
    let all = |reports: &[GroupsReport], holds: &dyn Fn(&lovebird::Directory) -> bool| {
        reports.iter().all(|report| report.directory.as_ref().is_some_and(holds))
    };
    let four_vote =
        |directory: &lovebird::Directory| directory.nodes.values().filter(|node| node.votes).count() == 4;
    cluster.until("the directory lists four voters", |reports| all(reports, &four_vote)).await?;
    let index = cluster.operator().arrange(Arrangement::Rebalance { at_once: MOVES_AT_ONCE }).await?;
    cluster.until("all nodes know of the rebalance", |reports| all(reports, &|at| at.index >= index)).await?;
    cluster.settle().await
}

/// Writes to one group until the measurement is over, and checks the last write. Returns the gaps between the acknowledgements.
async fn call(
    client: GroupHandle,
    number: u32,
    pause: Duration,
    is_over: Arc<AtomicBool>,
) -> Outcome<Latencies> {
    let (mut gaps, mut value, mut last) = (Latencies::new(), Value(0), Instant::now());
    while !is_over.load(Ordering::Relaxed) {
        value.0 += 1;
        write(&client, number, value).await?;
        gaps.record(std::mem::replace(&mut last, Instant::now()).elapsed());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
    check(&client, number, value).await?;
    Ok(gaps)
}
