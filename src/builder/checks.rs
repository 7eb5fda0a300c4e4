//! Checks a node's settings before it starts.

use std::collections::BTreeMap;
use std::path::Path;

use lovebird_core::error::StartError;
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::transport::ClusterInfo;
use lovebird_core::service::Model;
use lovebird_storage::Origin;

pub(super) fn check(
    cluster: &str,
    data_dir: &Path,
    id: NodeId,
    members: &BTreeMap<NodeId, String>,
    contacts: &[String],
) -> Result<(), StartError> {
    let refused = |text: String| Err(StartError::Config(text));
    if cluster.is_empty() {
        return refused("the cluster has no name: set one".to_owned());
    }
    if data_dir.as_os_str().is_empty() {
        return refused("the node has no data directory: set one".to_owned());
    }
    if contacts.is_empty() && !members.contains_key(&id) {
        return refused(format!(
            "node {id} is missing from its list of initial members: add it with its address"
        ));
    }
    if !contacts.is_empty() && members.keys().any(|member| *member != id) {
        return refused(
            "a node that joins a cluster learns the members from it: give either nodes to join, or the initial members"
                .to_owned(),
        );
    }
    Ok(())
}

/// Checks the cluster identity that another node has sent. Returns the [`Origin`] for a new data directory.
pub(super) fn origin_from_contacts(
    info: ClusterInfo,
    name: &str,
    model: Model,
) -> Result<Origin, StartError> {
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

/// Reports a type that cannot work, even in a program without logs. The node starts all the same: it may never meet a value of that type.
pub(crate) fn report_unfit(reason: &str) {
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!("{reason}");
    } else {
        eprintln!("lovebird: {reason}");
    }
}
