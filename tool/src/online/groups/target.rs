//! `--group`: directs a command at one group.

use std::collections::BTreeSet;

use lovebird::NodeId;
use lovebird::operations::OperatorError;
use lovebird::shards::GroupId;
use lovebird::shards::directory::KAFKA_NAME;
use lovebird::status::ReplicaActivity;

use super::GroupMap;
use crate::failure::Failure;
use crate::online::Cluster;

/// A further group on which a command acts.
pub(crate) struct Target {
    pub(crate) group: GroupId,
    pub(crate) label: String,
    /// The nodes that hold the group: first the given ones, then the leader, then the others.
    pub(crate) addresses: Vec<String>,
    /// The running replicas, if the group sleeps. The leader hears nothing from them, and that is no trouble.
    pub(crate) sleepers: BTreeSet<NodeId>,
}

impl Target {
    /// Finds the nodes that hold the group. `None` for group 0, which needs no directory.
    pub(crate) async fn find(cluster: &Cluster, label: &str) -> Result<Option<Target>, Failure> {
        if label == "0" {
            return Ok(None);
        }
        let task = format!("find the group {label}");
        let map = GroupMap::require(cluster, &task).await?;
        let target = map.group(label).and_then(|group| Target::of(&map, group, &cluster.nodes));
        target.map(Some).map_err(|error| cluster.failure(task, error, "groups"))
    }

    pub(crate) fn of(map: &GroupMap, group: GroupId, given: &[String]) -> Result<Target, OperatorError> {
        let (label, leader) = (map.directory.label(group), map.leader(group));
        let holders = map.holders(group).into_iter();
        let mut holders: Vec<_> = holders.filter_map(|node| Some((node, map.address(node)?))).collect();
        if holders.is_empty() {
            return Err(OperatorError::Refused(format!(
                "no node holds {label}, because it is lost: `lovebird groups recreate` starts it again, empty"
            )));
        }
        holders.sort_by_key(|(node, address)| {
            let position = given.iter().position(|given| given == *address).unwrap_or(usize::MAX);
            (!map.nodes.contains_key(node), position, Some(*node) != leader.map(|(leader, _)| leader))
        });
        let is_asleep = leader.is_some_and(|(_, replica)| replica.activity == ReplicaActivity::Asleep);
        let sleepers = map
            .replicas(group)
            .filter(|(_, replica)| is_asleep && replica.activity.why_not_running().is_none())
            .map(|(node, _)| node);
        let addresses = holders.into_iter().map(|(_, address)| address.clone()).collect();
        Ok(Target { group, label, addresses, sleepers: sleepers.collect() })
    }
}

/// Refuses a command without `--group` if the cluster has many groups. The operator could believe that it covers all of them.
pub(crate) async fn check_only_group(cluster: &Cluster, task: &str, advice: &str) -> Result<(), Failure> {
    let Some(map) = GroupMap::find(cluster, task).await? else { return Ok(()) };
    let names: Vec<&str> = map.directory.live_names().map(|(text, _)| text.as_str()).collect();
    // Group 0 still has the whole service. So `--kafka` must not break an operator's scripts.
    if names == [KAFKA_NAME] {
        return Ok(());
    }
    let reason = format!(
        "this command would cover only group 0, but the cluster also has the groups of [{}]: {advice}",
        names.join(", ")
    );
    Err(cluster.failure(task, OperatorError::Refused(reason), "groups"))
}
