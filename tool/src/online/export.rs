//! `export`: writes the state of a node to a file.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use lovebird::Operator;
use lovebird::operations::{Export, OperatorError};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::calls::Retained;
use serde_json::json;

use super::groups::GroupMap;
use super::snapshot::{all_failed, reason};
use super::{Cluster, records, until_interrupted};
use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::partial_file::{IfExists, PartialFile};
use crate::render;

/// Result of the export.
pub(super) struct ExportSummary {
    /// Log index that the snapshot covers.
    pub(super) index: u64,
    bytes: u64,
}

/// Name of the task, for error messages.
pub(super) const TASK: &str = "export the state";

/// Timeout for a node's snapshot. It doubles whenever a node exceeds it.
pub(crate) struct SnapshotTimeout(Cell<Duration>);

impl SnapshotTimeout {
    const MIN: Duration = Duration::from_secs(5);
    const MAX: Duration = Duration::from_secs(3600);

    pub(super) fn new(first: Duration) -> Self {
        SnapshotTimeout(Cell::new(first.max(Self::MIN)))
    }

    /// Starts the export for a backup on one node.
    pub(super) async fn export(&self, address: &str, node: &Operator) -> Result<Export, OperatorError> {
        let timeout = self.0.get();
        runtime::timeout(timeout, node.export()).await.unwrap_or_else(|_| {
            self.0.set((timeout * 2).min(Self::MAX).max(timeout));
            Err(OperatorError::Unavailable(format!(
                "{address} took no snapshot within {timeout:?} (--patience allows more)"
            )))
        })
    }
}

pub(super) async fn run(
    cluster: &Cluster,
    path: &Path,
    group: Option<&str>,
    if_exists: IfExists,
    allows_stale: bool,
    output: &mut Output,
) -> Result<Answer, Failure> {
    let mut partial_file = PartialFile::new(path, if_exists)?;
    let whole = async {
        let (node, export) = begin(cluster, allows_stale).await?;
        let id = cluster.target.as_ref().map_or(0, |target| target.group);
        let retained = match records::retained(cluster, &node, id).await {
            // Whoever accepts a stale state takes what a troubled node can still give.
            Err(_) if allows_stale => Retained::Nothing,
            answered => answered?,
        };
        if group.is_none() {
            check_is_whole(cluster, &retained).await?;
        }
        let broken = |error| cluster.failure(TASK, error, "status");
        let written = receive(export, &mut partial_file, |told| output.progress(told), broken).await?;
        partial_file.verify().map(|()| (node, written, retained))
    };
    let (node, written, retained) = until_interrupted(whole).await?.ok_or_else(interrupted)?;
    partial_file.finish()?;
    let mut answer = answer(&node, path, &written);
    if let Some(group) = group {
        answer.text = format!("This file holds only group {group}. {}", answer.text);
        answer.json["group"] = group.into();
    }
    Ok(records::warn_of_lack(answer, &retained))
}

/// Refuses a file that would lack a part of the cluster's data. The operator could take it for a backup.
async fn check_is_whole(cluster: &Cluster, retained: &Retained) -> Result<(), Failure> {
    let lack = match GroupMap::find(cluster, TASK).await? {
        Some(_) => "would cover only group 0, but the cluster has further groups",
        None if matches!(retained, Retained::Nothing) => return Ok(()),
        None => "would lack the records that the service retains",
    };
    let reason = format!(
        "a single file {lack}: make a backup with --out DIR, or take only one group's state with --group"
    );
    Err(cluster.failure(TASK, OperatorError::Refused(reason), "status"))
}

pub(super) fn interrupted() -> Failure {
    Failure::File("the export was interrupted, and no file was written: run the command again".to_owned())
}

/// Starts the export on the first node that answers. Returns the address of this node, and the export.
async fn begin(cluster: &Cluster, allows_stale: bool) -> Result<(String, Export), Failure> {
    let mut reasons = Vec::new();
    let nodes: Vec<(&String, Operator)> = cluster.node_operators().collect();
    for (node, operator) in nodes {
        let begun = if allows_stale { operator.export_stale().await } else { operator.export().await };
        match begun {
            Ok(export) => return Ok((node.clone(), export)),
            Err(error) => reasons.push(reason(error)),
        }
    }
    Err(cluster.failure(TASK, all_failed(&reasons), "status"))
}

/// Writes the whole snapshot to the file. The caller must verify the file.
pub(super) async fn receive(
    mut export: Export,
    partial_file: &mut PartialFile,
    mut on_progress: impl FnMut(&Answer),
    broken: impl Fn(OperatorError) -> Failure,
) -> Result<ExportSummary, Failure> {
    let mut written = None;
    let mut expected = 0;
    while let Some(piece) = export.next().await {
        let piece = piece.map_err(&broken)?;
        partial_file.write(&piece.bytes)?;
        expected = piece.length;
        written = Some(ExportSummary { index: piece.index, bytes: piece.received });
        if piece.received < piece.length {
            on_progress(&progress(piece.received, piece.length));
        }
    }
    match written {
        Some(written) if written.bytes == expected => Ok(written),
        written => Err(broken(OperatorError::Unavailable(format!(
            "the export ended early, after {} of {}",
            render::count(written.map_or(0, |written| written.bytes), "byte"),
            expected
        )))),
    }
}

fn progress(received: u64, length: u64) -> Answer {
    Answer {
        text: format!(
            "{} of {} ({} %)",
            render::bytes(received),
            render::bytes(length),
            render::percent(received, length)
        ),
        json: json!({ "received": received, "length": length }),
    }
}

pub(super) fn answer(node: &str, path: &Path, written: &ExportSummary) -> Answer {
    let (path, ExportSummary { index, bytes }) = (path.display().to_string(), written);
    let check = format!("ls -l {path}");
    let size = render::count(*bytes, "byte");
    Answer {
        text: format!(
            "The state of the node at {node} as of log index {index} is in {path} ({size}, verified).\nCheck: {check}"
        ),
        json: json!({
            "done": "export",
            "address": node,
            "index": index,
            "file": path,
            "bytes": bytes,
            "check": check,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_describes_the_file() {
        let answer = answer("a:1", Path::new("dir/state"), &ExportSummary { index: 17, bytes: 4711 });
        assert_eq!(
            answer.text,
            "The state of the node at a:1 as of log index 17 is in dir/state (4711 bytes, verified).\nCheck: ls -l dir/state"
        );
        assert_eq!(
            answer.json.to_string(),
            r#"{"done":"export","address":"a:1","index":17,"file":"dir/state","bytes":4711,"check":"ls -l dir/state"}"#
        );
    }

    #[test]
    fn progress_shows_the_received_bytes() {
        let progress = progress(3 << 20, 64 << 20);
        assert_eq!(progress.text, "3.0 MiB of 64.0 MiB (4 %)");
        assert_eq!(progress.json.to_string(), r#"{"received":3145728,"length":67108864}"#);
    }
}
