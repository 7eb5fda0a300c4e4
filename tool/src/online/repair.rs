//! `repair` for a running node, and `groups revive`.

use lovebird::NodeId;
use serde_json::json;

use super::Cluster;
use super::groups::GroupMap;
use crate::args::Repair;
use crate::failure::Failure;
use crate::output::{Answer, Output};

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
    for label in labels {
        let failed = |error| cluster.failure(format!("revive {label}"), error, "groups");
        let result = cluster
            .operator
            .for_group(map.group(label).map_err(failed)?)
            .revive(lost)
            .await
            .map_err(failed)?;
        output.note(&Answer {
            text: format!("{label}: {result}."),
            json: json!({ "revived": label, "result": result }),
        })?;
    }
    let check = cluster.command_line("groups");
    Ok(Answer {
        text: format!(
            "Now remove or replace the lost nodes, so that the groups get new replicas.\nCheck: {check}"
        ),
        json: json!({ "done": "revive", "groups": labels, "check": check }),
    })
}
