//! Failures of commands, as the tool reports them.

use std::fmt;
use std::io;

use lovebird::operations::OperatorError;
use serde_json::{Value, json};

/// The reason why a command failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The cluster refused the request, or its outcome is unknown.
    Cluster {
        /// The request, such as `remove node 4`.
        task: String,
        /// The reason.
        error: OperatorError,
        /// A command that shows the user more details.
        hint: String,
    },
    /// The cluster cannot deliver a backup now. The message is complete.
    Unavailable { message: String, hint: String },
    /// A command on a data directory failed. Holds the message.
    Offline(String),
    /// Any other failure, for example of a file, a certificate or a socket. Holds the message.
    File(String),
    /// An audit has found replicas that differ. Its answer has the details.
    Diverged,
    /// The output could not be printed.
    Output(io::Error),
}

impl Failure {
    /// JSON form for programs. The field `kind` tells a program whether a retry may help.
    pub(crate) fn json(&self) -> Value {
        let error = self.message();
        match self {
            Failure::Cluster { error: OperatorError::Refused(_), hint, .. } => {
                json!({ "error": error, "kind": "refused", "look": hint })
            }
            Failure::Cluster { hint, .. } | Failure::Unavailable { hint, .. } => {
                json!({ "error": error, "kind": "unavailable", "look": hint })
            }
            Failure::Offline(_) => json!({ "error": error, "kind": "offline" }),
            Failure::File(_) => json!({ "error": error, "kind": "file" }),
            Failure::Diverged => json!({ "error": error, "kind": "diverged" }),
            Failure::Output(_) => json!({ "error": error, "kind": "output" }),
        }
    }

    pub(crate) fn message(&self) -> String {
        match self {
            Failure::Cluster { task, error, .. } => format!("cannot {task}: {error}"),
            Failure::Unavailable { message, .. } | Failure::Offline(message) | Failure::File(message) => {
                message.clone()
            }
            Failure::Diverged => "the replicas differ".to_owned(),
            Failure::Output(error) => format!("cannot print the answer: {error}"),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.message())?;
        match self {
            Failure::Cluster { hint, .. } | Failure::Unavailable { hint, .. } => write!(f, "\nLook: {hint}"),
            Failure::Offline(_) | Failure::File(_) | Failure::Diverged | Failure::Output(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_names_the_task_the_reason_and_a_hint() {
        let failure = |error: OperatorError| Failure::Cluster {
            task: "promote node 9".to_owned(),
            error,
            hint: "lovebird members --node a:1".to_owned(),
        };
        let refused = failure(OperatorError::Refused("node 9 is no member: add it first".to_owned()));
        assert_eq!(
            refused.to_string(),
            "error: cannot promote node 9: node 9 is no member: add it first\nLook: lovebird members --node a:1"
        );
        assert_eq!(
            refused.json().to_string(),
            r#"{"error":"cannot promote node 9: node 9 is no member: add it first","kind":"refused","look":"lovebird members --node a:1"}"#
        );
        let unavailable = failure(OperatorError::Unavailable("no leader is known".to_owned()));
        assert_eq!(
            unavailable.to_string(),
            "error: cannot promote node 9: no leader is known; timed out; safe to retry\nLook: lovebird members --node a:1"
        );
        assert_eq!(unavailable.json()["kind"], "unavailable");
    }
}
