//! `groups create`, `groups limit`, `groups recreate` and `transfer --group`.

use lovebird::NodeId;
use lovebird::operations::OperatorError;
use lovebird::shards::directory::Name;
use lovebird::shards::{Arrangement, GroupId, GroupLimits};
use lovebird_core::format::directory::LimitChange;
use serde_json::{Value, json};

use super::list::{limits_text, name_json};
use super::map::{GroupMap, GroupState};
use super::wait::{arrange_and_wait, wait_after};
use crate::args::{NewName, Recreation};
use crate::failure::Failure;
use crate::online::Cluster;
use crate::output::{Answer, Output};
use crate::render;

pub(crate) async fn create(cluster: &Cluster, new: NewName, output: &mut Output) -> Result<Answer, Failure> {
    let NewName { name, machine, count, replicas, limits } = new;
    let limits = limits.change().applied_to(GroupLimits::default());
    let arrangement = Arrangement::Create { name: name.clone(), machine, count, replicas, limits };
    let pending = |map: &GroupMap| starting(map, map.directory.names.get(&name)?.groups());
    let map = arrange_and_wait(cluster, &arrangement.to_string(), [arrangement], output, pending).await?;
    let found = remaining(cluster, &map, &name)?;
    let nodes = found.replicas.map_or("all nodes".to_owned(), |count| render::count(count.into(), "node"));
    let mut text = format!(
        "{name} has {}, each on {nodes}. Limits: {}.",
        render::count(count.into(), "group"),
        limits_text(found.limits)
    );
    if (found.replicas, found.limits) != (replicas, limits) {
        text += " The name existed already, and keeps its replicas and its limits.";
    }
    let json = json!({ "done": "create", "name": name_json(&map, &name, found) });
    Ok(done(cluster, &name, text, json))
}

pub(crate) async fn limit(
    cluster: &Cluster,
    name: &str,
    change: LimitChange,
    output: &mut Output,
) -> Result<Answer, Failure> {
    let task = format!("change the limits of {name}");
    GroupMap::require(cluster, &task).await?;
    let changed = cluster.operator.change_limits(name, change).await;
    let index = changed.map_err(|error| cluster.failure(task.as_str(), error, "groups"))?;
    let map = wait_after(cluster, &task, index, output, |_| None).await?;
    let found = remaining(cluster, &map, name)?;
    let text = format!("The limits of {name} are now: {}.", limits_text(found.limits));
    Ok(done(cluster, name, text, json!({ "done": "limit", "name": name_json(&map, name, found) })))
}

/// Finds a name that this command has changed. Another operator may have deleted it since.
fn remaining<'a>(cluster: &Cluster, map: &'a GroupMap, name: &str) -> Result<&'a Name, Failure> {
    let deleted = || OperatorError::Refused("it was deleted in the meantime".to_owned());
    map.directory
        .names
        .get(name)
        .ok_or_else(|| cluster.failure(format!("change {name}"), deleted(), "groups"))
}

pub(crate) async fn recreate(
    cluster: &Cluster,
    Recreation { groups, lost, destroy_data }: Recreation,
    output: &mut Output,
) -> Result<Answer, Failure> {
    const TASK: &str = "recreate the groups";
    let failure = |error| cluster.failure(TASK, error, "groups");
    let map = GroupMap::require(cluster, TASK).await?;
    let groups: Vec<GroupId> = match lost {
        true => map.rows().iter().filter(|row| row.state == GroupState::Lost).map(|row| row.id).collect(),
        false => groups.iter().map(|label| map.group(label)).collect::<Result<_, _>>().map_err(failure)?,
    };
    let labels: Vec<String> = groups.iter().map(|group| map.directory.label(*group)).collect();
    let json = json!({ "done": "recreate", "groups": labels });
    if groups.is_empty() {
        return Ok(done(cluster, "", "No group is lost.".to_owned(), json));
    }
    let listed = render::first_few(&labels);
    if !destroy_data {
        return Err(failure(OperatorError::Refused(format!(
            "nothing has been done: {listed} would start again with an empty state, and all remaining replicas would be erased; \
             to confirm this, add --destroy-data"
        ))));
    }
    // The cluster may refuse one group after it has recreated others. So each one gets a note.
    for (group, label) in groups.iter().zip(&labels) {
        let arranged = cluster.operator.arrange(Arrangement::Recreate { group: *group }).await;
        arranged.map_err(|error| cluster.failure(format!("recreate {label}"), error, "groups"))?;
        output
            .note(&Answer { text: format!("{label} starts again"), json: json!({ "recreated": label }) })?;
    }
    arrange_and_wait(cluster, TASK, [], output, |map| starting(map, groups.iter().copied())).await?;
    Ok(done(cluster, "", format!("Started again with an empty state: {listed}."), json))
}

/// Makes `to` the leader of a group of a name. Without `to`, chooses the voter that leads the fewest groups.
pub(crate) async fn lead(
    cluster: &Cluster,
    group: GroupId,
    to: Option<NodeId>,
    output: &mut Output,
) -> Result<Answer, Failure> {
    let map = GroupMap::require(cluster, "hand over").await?;
    let label = map.directory.label(group);
    let task = format!("hand {label} over");
    let node = successor(&map, group, to).map_err(|error| cluster.failure(&task, error, "members"))?;
    let pending = |map: &GroupMap| {
        let leader = map.row(group).leader;
        let text = format!("node {node} does not lead {label} yet");
        (leader != Some(node)).then(|| Answer { text, json: json!({ "leader": leader }) })
    };
    arrange_and_wait(cluster, &task, [Arrangement::Lead { group, node }], output, pending).await?;
    let json = json!({ "done": "transfer", "group": label, "leader": node });
    Ok(done(cluster, &label, format!("Node {node} leads {label} now."), json))
}

fn successor(map: &GroupMap, group: GroupId, to: Option<NodeId>) -> Result<NodeId, OperatorError> {
    let (row, rows) = (map.row(group), map.rows());
    let runs = |node: &NodeId| map.nodes.contains_key(node) && !row.stopped.contains_key(node);
    match to {
        Some(node) if row.voters.contains(&node) && !runs(&node) => {
            Err(OperatorError::Refused(format!("the group does not run on node {node}: choose another node")))
        }
        Some(node) => Ok(node),
        None => {
            let others = row.voters.iter().copied().filter(|node| runs(node) && Some(*node) != row.leader);
            let least = others.min_by_key(|node| rows.iter().filter(|row| row.leader == Some(*node)).count());
            least.ok_or_else(|| OperatorError::Refused("no other voter of the group runs".to_owned()))
        }
    }
}

/// Describes how many of these new groups do not serve yet. `None` if all of them serve.
fn starting(map: &GroupMap, groups: impl Iterator<Item = GroupId>) -> Option<Answer> {
    let is_founded = |group: &GroupId| map.directory.placements[group].founders.is_empty();
    let groups = groups.filter(|group| map.directory.placements.contains_key(group));
    let left = groups.filter(|group| !is_founded(group) || map.leader(*group).is_none()).count();
    let text = format!("waiting for a leader in {}", render::count(left as u64, "group"));
    (left > 0).then(|| Answer { text, json: json!({ "groups_left": left }) })
}

/// Adds the command that shows the result. `selection` is the argument of this command, or empty.
pub(super) fn done(cluster: &Cluster, selection: &str, text: String, mut json: Value) -> Answer {
    let check = cluster.command_line(format!("groups {selection}").trim_end());
    json["check"] = check.as_str().into();
    Answer { text: format!("{text}\nCheck: {check}"), json }
}

#[cfg(test)]
mod tests {
    use super::super::map::tests::quiet_map;
    use super::*;

    #[test]
    fn the_successor_is_the_running_voter_that_leads_least() {
        // Nodes 1 and 2 lead two groups each, and node 3 leads one.
        let mut map = quiet_map(5);
        assert_eq!(successor(&map, 2, None), Ok(3));
        map.nodes.remove(&3);
        assert_eq!(successor(&map, 2, None), Ok(2));
        assert!(successor(&map, 2, Some(3)).unwrap_err().to_string().contains("does not run on node 3"));
    }
}
