//! Asks running nodes for the identity of their cluster. A joining node needs this identity before it can start.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use lovebird_core::error::StartError;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{ClusterInfo, GroupsReport, Transport};
use lovebird_core::service::Model;
use lovebird_storage::Origin;

/// Timeout for the answer of one contact in the first attempt. It grows by as much with each further one.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of attempts before the start fails.
const ATTEMPTS: u32 = 5;

/// Pause between attempts.
const PAUSE: Duration = Duration::from_millis(500);

/// Asks all contacts for the identity of their cluster. One answer is enough. But if several contacts answer, they must all name the same
/// cluster.
pub(super) async fn ask(
    transport: &dyn Transport,
    contacts: &[String],
    group: u32,
) -> Result<ClusterInfo, StartError> {
    let mut reason = String::new();
    for round in 0..ATTEMPTS {
        if round > 0 {
            runtime::sleep(PAUSE).await;
        }
        let timeout = ANSWER_TIMEOUT * (round + 1);
        let answers =
            join_all(contacts.iter().map(|contact| ask_one(transport, contact, group, timeout))).await;
        let mut found: Option<(&String, ClusterInfo)> = None;
        for (contact, answer) in contacts.iter().zip(answers) {
            match (answer, &found) {
                (Err(error), _) => reason = error,
                (Ok(info), Some((other, first))) if !agree(first, &info) => {
                    return Err(StartError::Config(format!(
                        "the nodes at {other} and {contact} belong to different clusters, which may have the same name: correct the \
                         addresses"
                    )));
                }
                // A node that has just started may not know the cluster key yet. So an answer with a key replaces an answer without a key.
                (Ok(info), _) if info.key != 0 || found.is_none() => found = Some((contact, info)),
                (Ok(_), _) => {}
            }
        }
        if let Some((_, info)) = found {
            return Ok(info);
        }
    }
    Err(StartError::NoContact { contacts: contacts.join(", "), reason })
}

/// The names in the contacts' directories. A node with an empty disk has no directory of its own yet. Fails if its
/// `definitions` contradict these groups, so that it never becomes a member that cannot serve them.
pub(super) async fn names(
    transport: &dyn Transport,
    contacts: &[String],
    definitions: &[GroupDefinition],
) -> Result<BTreeSet<String>, StartError> {
    let reports = join_all(contacts.iter().map(|contact| groups_of(transport, contact))).await;
    let directories: Vec<_> = reports.into_iter().filter_map(|report| report?.directory).collect();
    if let Some(newest) = directories.iter().max_by_key(|directory| directory.index)
        && let Some(contradiction) =
            definitions.iter().find_map(|definition| definition.contradiction(newest))
    {
        return Err(StartError::Config(format!(
            "in the cluster to join, {contradiction}. After a reshape, stop all old nodes first"
        )));
    }
    Ok(directories.into_iter().flat_map(|directory| directory.names.into_keys()).collect())
}

/// The names in the directory of the contact that answers first. Most clusters have none, so their nodes wait for no further answer.
pub(super) async fn first_names(transport: &dyn Transport, contacts: &[String]) -> BTreeSet<String> {
    let mut reports: FuturesUnordered<_> =
        contacts.iter().map(|contact| groups_of(transport, contact)).collect();
    while let Some(report) = reports.next().await {
        if let Some(report) = report {
            return report.directory.into_iter().flat_map(|directory| directory.names.into_keys()).collect();
        }
    }
    BTreeSet::new()
}

async fn groups_of(transport: &dyn Transport, contact: &str) -> Option<GroupsReport> {
    let node = transport.endpoint(contact);
    runtime::timeout(ANSWER_TIMEOUT, node.groups(Default::default())).await.ok()?.ok()
}

/// Checks the cluster identity that another node has sent. Returns the [`Origin`] for a new data directory.
pub(super) fn origin(info: ClusterInfo, name: &str, model: Model) -> Result<Origin, StartError> {
    if info.name != name {
        return Err(StartError::Config(format!(
            "the nodes to join belong to the cluster {:?}, not to {name:?}: correct the name or the addresses",
            info.name
        )));
    }
    if info.model != model {
        return Err(StartError::Config(format!(
            "the cluster runs the service in the {} model, but this node in the {model} model: start this node in the cluster's model",
            info.model
        )));
    }
    Ok(Origin::FromMember { cluster: info.id, initial_members: info.initial_members })
}

async fn ask_one(
    transport: &dyn Transport,
    contact: &str,
    group: u32,
    timeout: Duration,
) -> Result<ClusterInfo, String> {
    let endpoint = transport.endpoint(contact);
    match runtime::timeout(timeout, endpoint.status(group)).await {
        Ok(Ok(status)) if !status.cluster.initial_members.is_empty() => Ok(status.cluster),
        Ok(Ok(_)) => {
            Err(format!("{contact} runs an old version that cannot describe its cluster: upgrade it first"))
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("{contact} did not answer within {timeout:?}")),
    }
}

/// Whether two nodes belong to the same cluster, as far as they know.
pub(super) fn agree(a: &ClusterInfo, b: &ClusterInfo) -> bool {
    a.id == b.id && (a.key == b.key || a.key == 0 || b.key == 0)
}
