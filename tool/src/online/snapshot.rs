//! `snapshot`: takes a snapshot on a node now.

use lovebird::operations::OperatorError;
use serde_json::json;

use super::{Cluster, command_line};
use crate::failure::Failure;
use crate::output::Answer;

pub(super) async fn run(cluster: &Cluster) -> Result<Answer, Failure> {
    let mut reasons = Vec::new();
    for (node, operator) in cluster.node_operators() {
        match operator.take_snapshot().await {
            Ok(index) => return Ok(answer(node, index, &(cluster.group_flag() + &cluster.tls_flags))),
            Err(error) => reasons.push(reason(error)),
        }
    }
    Err(cluster.failure("take a snapshot", all_failed(&reasons), "status"))
}

/// Returns only the reason of an error, without the usual note about retries. The note would be wrong, because the tool asked each node
/// only once.
pub(super) fn reason(error: OperatorError) -> String {
    match error {
        OperatorError::Refused(reason) | OperatorError::Unavailable(reason) => reason,
        other => other.to_string(),
    }
}

/// Combines the reasons of all nodes into one error.
pub(super) fn all_failed(reasons: &[String]) -> OperatorError {
    OperatorError::Refused(reasons.join("; "))
}

fn answer(node: &str, index: u64, flags: &str) -> Answer {
    let check = command_line("status", &[node.to_owned()]) + flags;
    Answer {
        text: format!("The node at {node} has a snapshot of the log up to index {index}.\nCheck: {check}"),
        json: json!({ "done": "snapshot", "address": node, "index": index, "check": check }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_names_the_node_and_the_index() {
        let answer = answer("a:1", 17, "");
        assert_eq!(
            answer.text,
            "The node at a:1 has a snapshot of the log up to index 17.\nCheck: lovebird status --node a:1"
        );
        assert_eq!(
            answer.json.to_string(),
            r#"{"done":"snapshot","address":"a:1","index":17,"check":"lovebird status --node a:1"}"#
        );
    }

    #[test]
    fn all_reasons_are_given() {
        let reasons = ["cannot reach a:1: it is off", "cannot reach b:1: it is off"].map(str::to_owned);
        assert_eq!(
            all_failed(&reasons).to_string(),
            "cannot reach a:1: it is off; cannot reach b:1: it is off"
        );
    }
}
