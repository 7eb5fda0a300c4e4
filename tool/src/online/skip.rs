//! `skip`: lists the records that could not be applied, or skips one.

use lovebird::operations::{FailedRecord, OperatorError};
use lovebird_core::ports::transport::TransportError;
use serde_json::json;

use super::Cluster;
use super::groups::GroupMap;
use crate::args::Skip;
use crate::failure::Failure;
use crate::output::Answer;
use crate::render::{or_dash, table};

pub(super) async fn run(
    cluster: &Cluster,
    Skip { index, log, accept_risk }: Skip,
) -> Result<Answer, Failure> {
    let Some(index) = index else {
        let mut answer = list(cluster).await?;
        if log.group.is_none() && GroupMap::find(cluster, "list the failed records").await?.is_some() {
            answer.text += "\nThis covers only group 0. `lovebird status` names the parked shards, and --group lists one.";
        }
        return Ok(answer);
    };
    let skipped = match accept_risk {
        true => cluster.operator.skip_accepting_risk(index).await,
        false => cluster.operator.skip(index).await,
    };
    let label = cluster.target.as_ref().map_or("0", |target| &target.label);
    skipped.map_err(|error| {
        cluster.failure(format!("skip record {index} of the group {label}"), error, "status")
    })?;
    let file = kept_file(cluster, index);
    let check = cluster.command_line("status");
    Ok(Answer {
        text: format!(
            "Record {index} is skipped, and has no effect. The nodes keep its command in {file}.\nCheck: {check}"
        ),
        json: json!({ "done": "skip", "index": index, "group": label, "file": file, "check": check }),
    })
}

/// The path of a failed command within a data directory.
fn kept_file(cluster: &Cluster, index: u64) -> String {
    format!("skips/group-{}-record-{index}", cluster.target.as_ref().map_or(0, |target| target.group))
}

async fn list(cluster: &Cluster) -> Result<Answer, Failure> {
    let answers = cluster.operator.failed_records().await;
    let errors: Vec<String> =
        answers.iter().filter_map(|(_, answer)| Some(answer.as_ref().err()?.to_string())).collect();
    if errors.len() == answers.len() {
        let is_denied = answers.iter().any(|(_, answer)| matches!(answer, Err(TransportError::Denied(_))));
        let kind = if is_denied { OperatorError::Refused } else { OperatorError::Unavailable };
        return Err(cluster.failure("list the failed records", kind(errors.join("; ")), "status"));
    }
    let mut records: Vec<FailedRecord> =
        answers.into_iter().flat_map(|(_, answer)| answer.unwrap_or_default()).collect();
    records.sort_by_key(|record| (record.index, record.is_skipped, record.failure.is_none()));
    records.dedup_by_key(|record| (record.index, record.is_skipped));

    let mut rows = Vec::new();
    let mut objects = Vec::new();
    for FailedRecord { index, failure, is_skipped, .. } in records {
        let state = if is_skipped { "skipped" } else { "parked" };
        let file = kept_file(cluster, index);
        objects.push(json!({ "index": index, "state": state, "failure": failure, "file": file }));
        rows.push(vec![index.to_string(), state.to_owned(), or_dash(failure), file]);
    }
    let mut text = match rows.is_empty() {
        true => "No record has failed on the nodes that answer.".to_owned(),
        false => table(&["record", "state", "reason", "file in the data directory"], &rows),
    };
    errors.iter().for_each(|error| text += &format!("\nNot included: {error}"));
    Ok(Answer { text, json: json!({ "records": objects, "errors": errors }) })
}
