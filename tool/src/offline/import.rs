//! `import`: starts a new cluster from an exported snapshot.

use std::path::Path;
use std::sync::Arc;

use lovebird_core::format::identity::{ClusterId, NodeId};
use lovebird_core::ports::runtime::random_u64;
use lovebird_core::service::Model;
use lovebird_storage::rescue::{Import, ImportReport, import};
use lovebird_storage::{ReadOnlyDisk, RealDisk};
use serde_json::json;

use super::rescue::offline;
use crate::args::ServiceModel;
use crate::failure::Failure;
use crate::output::Answer;

/// Settings of the new cluster.
pub(super) struct NewCluster {
    pub(super) cluster: String,
    pub(super) id: NodeId,
    pub(super) address: String,
    pub(super) model: ServiceModel,
}

/// Creates the data directory.
pub(super) fn run(file: &Path, data: &Path, new: NewCluster) -> Result<Answer, Failure> {
    let NewCluster { cluster, id, address, model } = new;
    let model = match model {
        ServiceModel::StateMachine => Model::StateMachine,
        ServiceModel::PrimaryBackup => Model::PrimaryBackup,
    };
    let options = Import {
        cluster: ClusterId(random_u64()),
        cluster_name: cluster,
        node: id,
        incarnation: random_u64(),
        address: address.clone(),
        model,
    };
    let from = ReadOnlyDisk;
    let imported = import(&from, file, Arc::new(RealDisk), data, &options)
        .map_err(|error| offline("begin a cluster from the snapshot", error))?;
    Ok(done(&imported, file, data, &address))
}

fn done(imported: &ImportReport, file: &Path, data: &Path, address: &str) -> Answer {
    let ImportReport { identity, last_index, old_cluster, .. } = imported;
    let (file, data) = (file.display().to_string(), data.display().to_string());
    let (node, name) = (identity.id.node, &identity.cluster_name);
    let check = format!("lovebird status --node {address}");
    Answer {
        text: format!(
            "{data} now holds node {node}, the only member of the new cluster {name:?}. It has the state of {file} up to log index \
             {last_index}.\nStart it with --cluster {name} --peer {node}={address}, then add other nodes.\nCheck: {check}"
        ),
        json: json!({
            "done": "import",
            "node": node,
            "directory": data,
            "cluster": identity.cluster.to_string(),
            "was": old_cluster.0.to_string(),
            "last_index": last_index,
            "address": address,
            "check": check,
        }),
    }
}
