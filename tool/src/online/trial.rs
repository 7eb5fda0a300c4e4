//! `declare-real`: ends a trial restore.

use serde_json::json;

use super::Cluster;
use crate::failure::Failure;
use crate::output::Answer;

pub(super) async fn declare_real(cluster: &Cluster) -> Result<Answer, Failure> {
    let declared = cluster.operator.declare_real().await;
    let was_trial = declared.map_err(|error| cluster.failure("declare the cluster real", error, "status"))?;
    let check = cluster.command_line("feeds");
    let text = match was_trial {
        true => {
            format!("The cluster is the real one. Its feeds, sources and leader's tasks run.\nCheck: {check}")
        }
        false => "The cluster has never been a trial, so nothing has changed.".to_owned(),
    };
    Ok(Answer { text, json: json!({ "done": "declare-real", "was_trial": was_trial, "check": check }) })
}
