//! Kills a node that leads a third of many sleeping groups, and starts it again. Each trial kills another node of the same cluster.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use lovebird::NodeId;
use lovebird::settings::Config;
use lovebird::status::GroupsReport;
use lovebird_benchmark::{Goal, Spread, Table, duration, grouped};

use super::{check, write, write_all};
use crate::load::Value;
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::{Outcome, System, Target};
use crate::systems::{GroupCluster, GroupHandle, VALUES, led, replicas};

/// Goal for the restart.
const RESTART_MAX: Duration = Duration::from_secs(5);

/// The result of one kill and restart.
struct Trial {
    /// Time from the kill until each group that the node led has acknowledged a new write.
    writes_again: Duration,
    /// Time from the restart until each replica of the node knows its leader, and has applied the writes that it missed.
    serves: Duration,
    /// Time from the restart until the node leads its groups again.
    leads_again: Duration,
}

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let mut cluster = GroupCluster::start(dir, scale.many_groups).await?;
    let client = cluster.connect(Target::Leader).await?;
    let mut trials = Vec::new();
    for victim in (1..=3).take(scale.rounds) {
        trials.push(trial(&mut cluster, &client, victim).await?);
    }
    let groups = grouped(scale.many_groups.into());
    let mut table = Table::new(
        format!(
            "a node that leads a third of {groups} groups is killed and restarted, {} times",
            trials.len()
        ),
        &["what", "median", "min", "max"],
    );
    let cell = |seconds| duration(Duration::from_secs_f64(seconds));
    let mut row = |what: &str, of: fn(&Trial) -> Duration| {
        let spread = Spread::of(&trials.iter().map(|trial| of(trial).as_secs_f64()).collect::<Vec<_>>());
        table.row([what.to_owned(), cell(spread.median), cell(spread.min), cell(spread.max)]);
        spread
    };
    let writes = row("from the kill until all its groups have accepted a write", |t| t.writes_again);
    let serves = row("from the restart until all its replicas have caught up", |t| t.serves);
    row("from the restart until it leads its groups again", |t| t.leads_again);
    let goal = |figure: String, limit: Duration, spread: Spread| Goal {
        figure,
        goal: format!("within {}", duration(limit)),
        measured: format!("{} (median), {} (worst)", cell(spread.median), cell(spread.max)),
        met: spread.max <= limit.as_secs_f64(),
    };
    let failover_max = Config::default().election * 2 + Duration::from_secs(1);
    let goals = vec![
        goal(format!("node killed, until all of {groups} groups take writes"), failover_max, writes),
        goal(format!("node with {groups} groups restarted, until it serves"), RESTART_MAX, serves),
    ];
    Ok(Part { tables: vec![table], goals })
}

async fn trial(cluster: &mut GroupCluster, client: &GroupHandle, victim: NodeId) -> Outcome<Trial> {
    let [before, after, missed] = [0, 1, 2].map(|step| Value(victim * 3 + step));
    let first = client.0.directory().names[VALUES].first;
    write_all(client, before).await?;
    let reports = cluster.fall_asleep().await?;
    let own = reports.iter().filter(|report| report.node == victim);
    let orphans: Vec<u32> = own.flat_map(led).map(|group| group - first).collect();
    if orphans.len() < client.0.count() as usize / 3 {
        return Err(format!("node {victim} leads only {} groups", orphans.len()).into());
    }

    let killed = Instant::now();
    cluster.kill(victim)?;
    try_join_all(orphans.iter().map(|number| write(client, *number, after))).await?;
    let writes_again = killed.elapsed();
    let last = |number| if orphans.contains(&number) { after } else { before };
    try_join_all((0..client.0.count()).map(|number| check(client, number, last(number)))).await?;
    let indexes = write_all(client, missed).await?;

    let started = Instant::now();
    cluster.start_node(victim)?;
    let has_caught_up = |report: &GroupsReport| {
        let current = replicas(report).filter(|replica| {
            replica.leader.is_some() && replica.applied >= indexes[(replica.group - first) as usize]
        });
        current.count() == indexes.len()
    };
    cluster.until("the restarted node has caught up", |reports| reports.iter().all(has_caught_up)).await?;
    let serves = started.elapsed();
    cluster.settle().await?;
    let leads_again = started.elapsed();
    try_join_all((0..client.0.count()).map(|number| check(client, number, missed))).await?;
    Ok(Trial { writes_again, serves, leads_again })
}
