//! Asks a node whether a group retains records, which a single snapshot file lacks.

use std::time::Duration;

use lovebird::clients::TransportError;
use lovebird::operations::OperatorError;
use lovebird::shards::GroupId;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Transport;
use lovebird_core::ports::transport::calls::{self, Retained};

use super::Cluster;
use super::export::TASK;
use crate::failure::Failure;
use crate::output::Answer;

/// Shortest timeout for the answer.
const TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// Asks a node what a group keeps beside its snapshot.
pub(super) async fn retained(cluster: &Cluster, address: &str, group: GroupId) -> Result<Retained, Failure> {
    let node = cluster.transport.endpoint(address);
    // The range is empty, so the answer has no records.
    let asking = calls::export_records(&*node, group, 1, 0);
    let error = match runtime::timeout(cluster.timeout.max(TIMEOUT_MIN), asking).await {
        Ok(Ok(retained)) => return Ok(retained),
        Ok(Err(error @ TransportError::Denied(_))) => {
            return Err(cluster.failure(TASK, OperatorError::Refused(error.to_string()), "status"));
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("the records of group {group} are late (--patience allows more)"),
    };
    Err(cluster.failure(TASK, OperatorError::Unavailable(error), "groups"))
}

/// Adds a warning to the answer about a single file, if its group has a retention.
pub(super) fn warn_of_lack(mut answer: Answer, retained: &Retained) -> Answer {
    if !matches!(retained, Retained::Nothing) {
        answer.text = format!(
            "WARNING: this file lacks the records that its group retains. A backup with --out DIR has them.\n{}",
            answer.text
        );
        answer.json["lacks_records"] = true.into();
    }
    answer
}
