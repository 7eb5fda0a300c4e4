//! Asks for retained records, and copies those of a topic from older nodes.
//! `lovebird_storage::rescue::records` describes the file.

use std::path::Path;
use std::time::Duration;

use lovebird::{GroupId, OperatorError, TransportError};
use lovebird_core::format::entry::decode_entries;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::calls::{self, Retained};
use lovebird_core::ports::transport::refusal::Code;
use lovebird_core::ports::transport::{Endpoint, Transport};
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::rescue::records;

use super::Cluster;
use super::export::TASK;
use crate::backup_folder::failed;
use crate::failure::Failure;
use crate::output::Answer;
use crate::partial_file::{IfExists, PartialFile};

/// Shortest timeout for one piece.
const TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// Asks a node what a group keeps beside its snapshot.
pub(super) async fn retained(cluster: &Cluster, address: &str, group: GroupId) -> Result<Retained, Failure> {
    piece(cluster, &*cluster.transport.endpoint(address), group, 1, 0).await
}

/// Writes the records up to `last` that the node keeps, and verifies the file.
pub(super) async fn copy(
    cluster: &Cluster,
    address: &str,
    group: GroupId,
    last: u64,
    path: &Path,
) -> Result<(), Failure> {
    let node = cluster.transport.endpoint(address);
    let (mut file, mut next) = (PartialFile::new(path, IfExists::Replace)?, 1);
    while next <= last {
        let lacks = || unavailable(cluster, format!("{address} has not sent the records of group {group}"));
        let Retained::Topic { first, entries } = piece(cluster, &*node, group, next, last).await? else {
            return Err(lacks());
        };
        if first > next {
            // All that was copied so far has expired, too.
            drop(file);
            (file, next) = (PartialFile::new(path, IfExists::Replace)?, first);
        }
        if next <= last {
            let decoded = decode_entries(entries.clone()).unwrap_or_default();
            let end =
                decoded.last().filter(|_| decoded[0].header.first_index == next).ok_or_else(lacks)?.header;
            next = end.first_index + u64::from(end.record_count);
            file.write(&entries)?;
        }
    }
    let path = path.to_owned();
    runtime::blocking(move || {
        file.finish()?;
        records::verify(&ReadOnlyDisk, &path, group, last).map(drop).map_err(failed("verify", &path))
    })
    .await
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

async fn piece(
    cluster: &Cluster,
    node: &dyn Endpoint,
    group: GroupId,
    from: u64,
    last: u64,
) -> Result<Retained, Failure> {
    match runtime::timeout(cluster.timeout.max(TIMEOUT_MIN), calls::export_records(node, group, from, last))
        .await
    {
        Ok(Ok(retained)) => Ok(retained),
        // A release without this call has no retention either.
        Ok(Err(TransportError::Refused(reason))) if Code::of(&reason) == Code::UnknownCall => {
            Ok(Retained::Nothing)
        }
        Ok(Err(error @ TransportError::Denied(_))) => {
            Err(cluster.failure(TASK, OperatorError::Refused(error.to_string()), "status"))
        }
        Ok(Err(error)) => Err(unavailable(cluster, error.to_string())),
        Err(_) => Err(unavailable(
            cluster,
            format!("the records of group {group} are late (--patience allows more)"),
        )),
    }
}

fn unavailable(cluster: &Cluster, reason: String) -> Failure {
    cluster.failure(TASK, OperatorError::Unavailable(reason), "groups")
}
