//! Adds the further groups to the answer of `history`.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use serde_json::json;

use super::GroupMap;
use crate::failure::Failure;
use crate::online::Cluster;
use crate::output::Answer;
use crate::render;

/// Number of replicas that the tool asks at the same time.
const REPLICAS_AT_ONCE: usize = 32;

/// Adds a line for each name on each node.
pub(crate) async fn add_history(cluster: &Cluster, mut answer: Answer) -> Result<Answer, Failure> {
    let Some(map) = GroupMap::find(cluster, "show the history").await? else { return Ok(answer) };
    let groups =
        map.directory.names.iter().flat_map(|(text, name)| name.groups().map(move |group| (text, group)));
    let replicas =
        groups.flat_map(|(name, group)| map.replicas(group).map(move |(node, _)| (name, group, node)));
    let mut asked = stream::iter(replicas)
        .map(async |(name, group, node)| {
            let status =
                cluster.node(&map.nodes[&node].address).for_group(group).statuses().await.remove(0).1;
            Some(((name, node), status.ok()?.history?))
        })
        .buffer_unordered(REPLICAS_AT_ONCE);
    let mut sums: BTreeMap<_, [u64; 3]> = BTreeMap::new();
    while let Some(found) = asked.next().await {
        let Some((key, history)) = found else { continue };
        let [groups, snapshots, bytes] = sums.entry(key).or_default();
        (*groups, *snapshots, *bytes) = (*groups + 1, *snapshots + history.snapshots, *bytes + history.bytes);
    }
    answer.text += "\n\nThat is group 0. For the records and subscribers of another group, add --group.";
    let mut names = Vec::new();
    for ((name, node), [groups, snapshots, bytes]) in sums {
        let counts = format!("{}, {}", render::count(groups, "group"), render::count(snapshots, "snapshot"));
        answer.text += &format!("\n{name} on node {node}: {counts}, {}", render::bytes(bytes));
        names.push(
            json!({ "name": name, "node": node, "groups": groups, "snapshots": snapshots, "bytes": bytes }),
        );
    }
    answer.json["names"] = names.into();
    Ok(answer)
}
