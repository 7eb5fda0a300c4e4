//! `rebalance`: spreads groups and leaders evenly over the nodes. The cluster does the work, and the tool only watches.

use lovebird::operations::OperatorError;
use lovebird::shards::Arrangement;
use serde_json::json;

use super::arrange::done;
use super::list::{spread, spread_table};
use super::map::{GroupMap, GroupState};
use super::wait::arrange_and_wait;
use crate::failure::Failure;
use crate::online::{Cluster, until_interrupted};
use crate::output::{Answer, Output};
use crate::render;

const TASK: &str = "rebalance the groups";

pub(crate) async fn rebalance(
    cluster: &Cluster,
    at_once: u32,
    output: &mut Output,
) -> Result<Answer, Failure> {
    let work = arrange_and_wait(cluster, TASK, [Arrangement::Rebalance { at_once }], output, pending);
    let Some(map) = until_interrupted(work).await? else {
        let reason = "the command was interrupted, but the cluster continues: run it again to wait, or with --stop to end the rebalance";
        return Err(cluster.failure(TASK, OperatorError::Refused(reason.to_owned()), "groups"));
    };
    let spread = spread(&map);
    let absent: Vec<_> = map.directory.nodes.keys().filter(|id| !map.nodes.contains_key(id)).collect();
    let mut text = format!("{}\n\nThe rebalance has ended.", spread_table(&spread));
    if !absent.is_empty() {
        let absent = render::nodes(absent.into_iter().copied());
        text += &format!(" It has left out {absent}: run it again when all nodes answer.");
    }
    Ok(done(cluster, "", text, json!({ "done": "rebalance", "nodes": spread })))
}

pub(crate) async fn stop_rebalance(cluster: &Cluster, output: &mut Output) -> Result<Answer, Failure> {
    let stop = Arrangement::Rebalance { at_once: 0 };
    let map = arrange_and_wait(cluster, &stop.to_string(), [stop], output, |_| None).await?;
    let moving = map.directory.unsettled().count();
    let text = format!("The rebalance is stopped. Moves that have begun still complete: {moving}.");
    Ok(done(cluster, "", text, json!({ "done": "stop", "moving": moving })))
}

/// Describes the remaining work. `None` if all groups and their leaders are where the directory wants them.
fn pending(map: &GroupMap) -> Option<Answer> {
    let moving = map.directory.unsettled().count();
    let mut rows = map.rows();
    rows.retain(|row| {
        // A leader cannot return to a replica that does not run.
        let can_lead = |node| map.nodes.contains_key(&node) && !row.stopped.contains_key(&node);
        row.state == GroupState::NoLeader
            || (row.leader != row.intended_leader && row.intended_leader.is_some_and(can_lead))
    });
    let (leaders_left, spread) = (rows.len(), spread(map));
    let replicas = map.directory.nodes.keys().map(|node| {
        map.directory.placements.values().filter(|placement| placement.voting_nodes().contains(node)).count()
    });
    let text = format!(
        "replicas by node: {}; {} moving; {} to hand over",
        render::commas(replicas),
        render::count(moving as u64, "group"),
        render::count(leaders_left as u64, "leader")
    );
    let json = json!({ "moving": moving, "leaders_left": leaders_left, "nodes": spread });
    (map.directory.rebalance.is_some() || moving + leaders_left > 0).then_some(Answer { text, json })
}

#[cfg(test)]
mod tests {
    use super::super::map::tests::quiet_map;
    use super::*;

    #[test]
    fn a_rebalance_ends_only_when_the_leaders_have_followed() {
        let mut map = quiet_map(3);
        assert_eq!(pending(&map), None);
        map.directory.placements.get_mut(&2).unwrap().leader = 3;
        let expected = "replicas by node: 3,3,3; 0 groups moving; 1 leader to hand over";
        assert_eq!(pending(&map).unwrap().text, expected);
        map.nodes.remove(&3);
        assert_eq!(pending(&map), None);
        map.directory.rebalance = Some(1);
        assert!(pending(&map).is_some());
    }
}
