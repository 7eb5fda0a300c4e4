//! `repair` for a running node, `groups revive`, `correct-time` and `use-reserve`.

use lovebird::NodeId;
use serde_json::json;

use super::Cluster;
use super::groups::GroupMap;
use crate::args::Repair;
use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::render;

pub(super) async fn run(cluster: &Cluster, Repair { id, keep_state, .. }: Repair) -> Result<Answer, Failure> {
    let (id, label) = (
        id.expect("without --data, the id is required"),
        cluster.target.as_ref().map_or("0", |target| &target.label),
    );
    let result = match keep_state {
        true => cluster.operator.resume(&cluster.transport, id).await,
        false => cluster.operator.repair(&cluster.transport, id).await,
    };
    let result = result.map_err(|error| {
        cluster.failure(format!("repair the group {label} on node {id}"), error, "status")
    })?;
    let check = cluster.command_line("status");
    Ok(Answer {
        text: format!("The group {label} on node {id}: {result}.\nCheck: {check}"),
        json: json!({ "done": "repair", "node": id, "group": label, "result": result, "check": check }),
    })
}

pub(super) async fn revive(
    cluster: &Cluster,
    labels: &[String],
    lost: &[NodeId],
    output: &mut Output,
) -> Result<Answer, Failure> {
    let map = GroupMap::require(cluster, "revive the groups").await?;
    // One refusal must not hold up the other groups. So the command can be repeated, too.
    let mut outcome = Ok(());
    for label in labels {
        let reviving = async { cluster.operator.for_group(map.group(label)?).revive(lost).await };
        let result = match reviving.await {
            Ok(result) => result,
            Err(error) => {
                outcome = Err(cluster.failure(format!("revive {label}"), error, "groups"));
                continue;
            }
        };
        output.note(&Answer {
            text: format!("{label}: {result}."),
            json: json!({ "revived": label, "result": result }),
        })?;
    }
    outcome?;
    let check = cluster.command_line("groups");
    Ok(Answer {
        text: format!("{}Check: {check}", describe_lost(cluster, lost).await),
        json: json!({ "done": "revive", "groups": labels, "check": check }),
    })
}

/// A revival removes only those of the nodes `lost` that do not answer. Returns whole lines.
async fn describe_lost(cluster: &Cluster, lost: &[NodeId]) -> String {
    let Ok(leader) = cluster.operator.leader(&cluster.transport).await else {
        return format!("See which nodes are left: {}\n", cluster.command_line("members"));
    };
    let (kept, removed): (Vec<NodeId>, Vec<NodeId>) =
        lost.iter().partition(|id| leader.members.iter().any(|member| member.id == **id));
    let mut text = String::new();
    if !kept.is_empty() {
        text +=
            &format!("The cluster keeps {}, because a node that runs is not removed.\n", render::nodes(kept));
    }
    if !removed.is_empty() {
        text += &format!(
            "The cluster no longer has {}. Add a new node for each lost one.\n",
            render::nodes(removed)
        );
    }
    text
}

pub(super) async fn correct_time(cluster: &Cluster) -> Result<Answer, Failure> {
    let result = cluster.operator.correct_time().await;
    let result = result.map_err(|error| cluster.failure("correct log time on all nodes", error, "status"))?;
    Ok(Answer { text: format!("Done: {result}."), json: json!({ "done": "correct-time", "result": result }) })
}

pub(super) async fn use_reserve(cluster: &Cluster) -> Result<Answer, Failure> {
    let nodes = cluster.operator.use_reserve().await;
    let nodes = nodes.map_err(|error| cluster.failure("open the reserve", error, "status"))?;
    let text = format!("Done: for ten minutes, commands may use the reserve of the nodes {nodes:?}.");
    Ok(Answer { text, json: json!({ "done": "use-reserve", "nodes": nodes }) })
}
