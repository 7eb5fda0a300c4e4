//! Parts in memory, for tests of the engine that open a node by hand, often with a forged identity.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use lovebird_core::format::identity::{ClusterId, Identity, NodeId, RaftId};
use lovebird_core::node::Parts;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::service::Model;
use lovebird_storage::{Disk, LogOptions, MetadataFile, SnapshotDirectory, SnapshotOptions};
use lovebird_transport::MemoryNetwork;

use super::platform::{CLUSTER, DATA_DIR, open_log};

/// Creates the in-memory parts of a node, for a service in the state machine model.
#[doc(hidden)]
pub fn parts(
    network: &MemoryNetwork,
    disk: Arc<dyn Disk>,
    id: RaftId,
    members: BTreeMap<NodeId, String>,
    log_options: &LogOptions,
) -> Parts {
    let initial_members: BTreeSet<NodeId> = members.keys().copied().collect();
    let log = open_log(disk.clone(), Path::new("log"), log_options).expect("the log can be opened");
    let snapshots =
        SnapshotDirectory::open(disk.clone(), Path::new("snapshots"), 0, SnapshotOptions::default());
    Parts {
        identity: Identity {
            cluster: ClusterId::of(CLUSTER, &initial_members),
            cluster_name: CLUSTER.to_owned(),
            initial_members,
            id,
            model: Model::StateMachine,
            starts: 1,
        },
        group: 0,
        log: log.group(0),
        snapshots: snapshots.expect("the snapshots can be opened"),
        metadata: Arc::new(MetadataFile::new(disk, Path::new(DATA_DIR))),
        transport: Arc::new(network.transport(&members[&id.node])),
        members,
        contacts: Vec::new(),
        if_empty: IfEmpty::Form,
        guard: Box::new(log),
        hosting: None,
        extension: None,
        repairs: None,
        make: None,
        fork: None,
    }
}
