//! The lines of `status` about zones.

use std::collections::{BTreeMap, BTreeSet};

use lovebird::NodeId;
use lovebird::operations::ZoneMap;
use lovebird::shards::{Directory, GroupId};
use serde_json::json;

use crate::output::Answer;
use crate::render;

/// Adds the zones of the members, and a warning for each zone that a group needs. `voters` are those of group 0.
pub(super) fn add(
    answer: &mut Answer,
    zones: &ZoneMap,
    voters: &BTreeSet<NodeId>,
    directory: Option<&Directory>,
) {
    let mut members = BTreeMap::<&str, Vec<NodeId>>::new();
    let nodes = directory.into_iter().flat_map(|directory| directory.nodes.keys());
    let nodes: BTreeSet<&NodeId> = nodes.chain(voters).collect();
    for &node in &nodes {
        zones.of(*node).into_iter().for_each(|zone| members.entry(zone).or_default().push(*node));
    }
    let listed: Vec<String> = members
        .iter()
        .map(|(zone, nodes)| format!("{zone} has {}", render::nodes(nodes.iter().copied())))
        .collect();
    answer.text += &format!("\nZones: {}.", listed.join("; "));

    let mut warnings = Vec::new();
    let without: Vec<NodeId> = zones.without_zone().collect();
    let unknown: Vec<NodeId> = nodes
        .into_iter()
        .copied()
        .filter(|node| zones.of(*node).is_none() && !without.contains(node))
        .collect();
    if !unknown.is_empty() {
        warnings.push(format!("no running node knows the zone of {}", render::nodes(unknown)));
    }
    if !without.is_empty() {
        warnings.push(format!("no zone is set for {}: start each node with --zone", render::nodes(without)));
    }
    // The directory has the voters of group 0. Without these two, the cluster cannot move or repair any group.
    for zone in zones.needed_by(voters) {
        warnings.push(format!(
            "the loss of zone {zone} would stop group 0: the other zones need a majority of the voters"
        ));
    }
    let mut stopped = BTreeMap::<&str, Vec<String>>::new();
    for (directory, (group, placement)) in
        directory.iter().flat_map(|it| it.placements.iter().map(move |one| (it, one)))
    {
        for zone in zones.needed_by(&placement.voting_nodes()) {
            stopped.entry(zone).or_default().push(directory.label(*group));
        }
    }
    for (zone, labels) in stopped {
        let groups = render::first_few(&labels);
        warnings.push(format!(
            "the loss of zone {zone} would stop {groups}: each needs three or more replicas, in three zones"
        ));
    }
    for warning in &warnings {
        answer.text += &format!("\nWARNING: {warning}.");
    }
    answer.json["zones"] = json!({ "members": members, "warnings": warnings });
}

/// Adds a line for each reason why leaders are outside the preferred zone.
pub(super) fn add_leaders_outside(
    answer: &mut Answer,
    reasons: BTreeMap<GroupId, String>,
    directory: Option<&Directory>,
) {
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    for (group, reason) in reasons {
        let label = directory.map_or_else(|| group.to_string(), |directory| directory.label(group));
        groups.entry(reason).or_default().push(label);
    }
    let mut rows = Vec::new();
    for (reason, labels) in groups {
        answer.text += &format!("\n{}: {reason}.", render::groups(&labels));
        rows.push(json!({ "groups": labels, "reason": reason }));
    }
    if !rows.is_empty() {
        answer.json["outside_leader_zone"] = rows.into();
    }
}
