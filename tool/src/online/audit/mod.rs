//! `audit`: finds the first record at which the replicas differ, and shows how they differ.
//!
//! There are two sources. The nodes compare their live replicas all the time, and remember what they have found. And the tool lets all
//! nodes replay the history that they have in common. The first source also sees damaged memory. The second one also works after a
//! restart, and tells whether a difference comes from the code or from a snapshot.

mod replays;
mod report;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use lovebird::operations::OperatorError;
use lovebird::shards::GroupId;
use lovebird::shards::directory::DIRECTORY_GROUP;
use lovebird::status::{Divergence, Health};
use lovebird::{NodeId, Operator};
use lovebird_core::ports::transport::{HistoryReply, Question};

use super::Cluster;
use super::groups::GroupMap;
use super::history::{Holders, unfit};
use crate::failure::Failure;
use crate::output::Output;
use replays::Replays;
use report::Report;

const TASK: &str = "audit the replicas";

/// Number of further groups that the tool asks at the same time.
const GROUPS_AT_ONCE: usize = 16;

/// Time in which a stopped replica must answer.
const STOPPED_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn run(cluster: &Cluster, is_one_group: bool, output: &mut Output) -> Result<(), Failure> {
    let failed = |error| cluster.failure(TASK, error, "status");
    let Holders { running, silent } = Holders::find(cluster, TASK).await?;
    let mut known = Vec::new();
    for (_, node) in running.values() {
        known.extend(divergences_of(node).await.map_err(failed)?);
    }
    let replays = Replays { nodes: &running, output: Mutex::new(output) };
    // A replica that has stopped knows best how it differs. Otherwise the earliest and most exact finding counts.
    let live = known.iter().min_by_key(|found| (found.last, !found.has_stopped, found.outcomes.is_none()));
    let mut report = Report { silent, live: live.cloned(), ..Report::default() };
    let nodes: Vec<NodeId> = match live {
        Some(found) => [found.node, found.other].into_iter().filter(|id| running.contains_key(id)).collect(),
        None => running.keys().copied().collect(),
    };
    report.replayed = replays.compare(&nodes, live.map(|found| found.last)).await.map_err(failed)?;
    report.stopped = known.iter().filter(|found| found.has_stopped).map(|found| found.node).collect();
    // A later majority may consist of copies of the damaged replica. So only a stop, and the verdict on the first difference, count.
    let is_first =
        |found: &&Divergence| found.has_stopped || live.is_some_and(|live| found.first <= live.last);
    report.outvoted = known.iter().filter(is_first).flat_map(|found| found.outvoted.clone()).collect();
    // A replica that has parked by itself, or before a restart, has no finding.
    for (id, (_, node)) in running.iter().filter(|(id, _)| !report.stopped.contains(id)) {
        if let Some((_, Ok(own))) = node.reports().await.pop()
            && own.health == Health::Stopped
        {
            report.parked.insert(*id, own.troubles);
        }
    }
    if let Some([sound, suspect]) = report.pair() {
        report.states = Some(replays.states(sound, suspect).await);
    }
    if !is_one_group && let Some(map) = GroupMap::find(cluster, TASK).await? {
        report.groups = Some(groups_that_differ(cluster, &map).await.map_err(failed)?);
    }
    let mut answer = report.answer(&cluster.command_line("audit"));
    answer.text += &report.advice(|command| cluster.command_line(command));
    output.answer(&answer)?;
    if report.has_differences() { Err(Failure::Diverged) } else { Ok(()) }
}

async fn divergences_of(node: &Operator) -> Result<Vec<Divergence>, OperatorError> {
    match node.history(Question::Divergences, &|_| {}).await? {
        HistoryReply::Divergences(found) => Ok(found),
        _ => Err(unfit()),
    }
}

/// The further groups in which a node has found a divergence.
async fn groups_that_differ(cluster: &Cluster, map: &GroupMap) -> Result<Vec<String>, OperatorError> {
    let groups = [DIRECTORY_GROUP].into_iter().chain(map.directory.placements.keys().copied());
    let replicas =
        groups.flat_map(|group| map.replicas(group).map(move |(node, replica)| (group, node, replica)));
    let mut asked = stream::iter(replicas)
        .map(async |(group, node, replica)| {
            let node = cluster.node(&map.nodes[&node].address).for_group(group);
            // A replica that has not started cannot answer, however long the tool waits.
            let is_stopped = replica.activity.why_not_running().is_some();
            let timeout = if is_stopped { cluster.timeout.min(STOPPED_TIMEOUT) } else { cluster.timeout };
            match divergences_of(&node.with_timeout(timeout)).await {
                Err(_) if is_stopped => Ok(None),
                found => found.map(|found| (!found.is_empty()).then_some(group)),
            }
        })
        .buffer_unordered(GROUPS_AT_ONCE);
    let mut differing: BTreeSet<GroupId> = BTreeSet::new();
    while let Some(group) = asked.next().await {
        differing.extend(group?);
    }
    Ok(differing.into_iter().map(|group| map.directory.label(group)).collect())
}
