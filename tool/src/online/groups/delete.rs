//! `groups delete`.

use std::collections::BTreeSet;

use lovebird::NodeId;
use lovebird::feeds::{FeedOperator, FeedStatus, Kind, Mode};
use lovebird::operations::OperatorError;
use serde_json::json;

use super::arrange::done;
use super::map::GroupMap;
use super::wait::arrange_and_wait;
use crate::failure::Failure;
use crate::online::Cluster;
use crate::output::{Answer, Output};
use crate::render;

/// Deletes a name, and waits until the nodes that answer have stopped its replicas.
pub(crate) async fn delete(
    cluster: &Cluster,
    name: &str,
    destroy_data: bool,
    output: &mut Output,
) -> Result<Answer, Failure> {
    let task = format!("delete {name}");
    let failure = |error| cluster.failure(&task, error, "groups");
    let map = GroupMap::require(cluster, &task).await?;
    let groups = match map.directory.live_names().find(|(text, _)| *text == name) {
        None if map.directory.is_deleted(name) => 0..0,
        None => return Err(failure(unknown(&map))),
        Some((_, found)) => {
            check_unused(cluster, &map, name)
                .await
                .map_err(|error| cluster.failure(&task, error, "feeds"))?;
            if !destroy_data {
                return Err(failure(OperatorError::Refused(format!(
                    "nothing has been done: all data in the {} of {name} would be erased, and the name could never be used again; \
                     to confirm this, add --destroy-data",
                    render::count(found.count.into(), "group")
                ))));
            }
            cluster.operator.delete_groups(name).await.map_err(failure)?;
            found.groups()
        }
    };
    let pending = |map: &GroupMap| {
        let left = groups
            .clone()
            .filter(|group| map.nodes.values().any(|node| node.replicas.contains_key(group)))
            .count();
        let text = format!("waiting for {} to stop", render::count(left as u64, "group"));
        (left > 0).then(|| Answer { text, json: json!({ "groups_left": left }) })
    };
    let map = arrange_and_wait(cluster, &task, [], output, pending).await?;
    let absent: Vec<NodeId> =
        map.directory.nodes.keys().copied().filter(|id| !map.nodes.contains_key(id)).collect();
    let mut text = format!("{name} is deleted. The nodes free its disk space in the background.");
    for node in &absent {
        text += &format!(" Node {node} does so when it returns.");
    }
    Ok(done(cluster, "", text, json!({ "done": "delete", "name": name, "absent_nodes": absent })))
}

fn unknown(map: &GroupMap) -> OperatorError {
    let known: Vec<&String> = map.directory.live_names().map(|(text, _)| text).collect();
    OperatorError::Refused(format!("the cluster has no such name; its names are {known:?}"))
}

/// Refuses a name that a feed reads or writes. Asks each node that answers, because only that node knows its views.
async fn check_unused(cluster: &Cluster, map: &GroupMap, name: &str) -> Result<(), OperatorError> {
    let uses = |feed: &FeedStatus| {
        feed.mode != Mode::Removed
            && (feed.source == name || matches!(&feed.kind, Kind::Link(target) if target == name))
    };
    let mut users = BTreeSet::new();
    for node in map.nodes.values() {
        let feeds = FeedOperator::new(&cluster.node(&node.address)).status().await?;
        users.extend(feeds.into_iter().filter(uses).map(|feed| feed.name));
    }
    if users.is_empty() {
        return Ok(());
    }
    let advice = match name.rsplit_once(".v") {
        Some((_, version)) if version.parse::<u32>().is_ok() => {
            "delete a version of a job with `lovebird jobs delete`"
        }
        _ => "first end them with `lovebird feeds remove`, and take views out of the program",
    };
    let listed = render::first_few(&Vec::from_iter(users));
    Err(OperatorError::Refused(format!("these feeds still read or write {name}: {listed}; {advice}")))
}
