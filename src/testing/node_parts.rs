//! Storage and transport of a node in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use lovebird_core::format::identity::{ClusterId, Identity, NodeId, RaftId};
use lovebird_core::node::Parts;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::service::Model;
use lovebird_storage::{Disk, Log, LogOptions, MetadataFile, SnapshotDirectory, SnapshotOptions};
use lovebird_transport::MemoryNetwork;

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
    let log = Log::open(disk.clone(), Path::new("log"), log_options).expect("the log can be opened");
    let metadata = Path::new("metadata");
    disk.create_dir(metadata).expect("the disk takes a directory");
    let (snapshots, options) = (Path::new("snapshots"), SnapshotOptions::default());
    let snapshots = SnapshotDirectory::open(disk.clone(), snapshots, 0, options);
    Parts {
        identity: Identity {
            cluster: ClusterId::of("in memory", &initial_members),
            cluster_name: "in memory".to_owned(),
            initial_members,
            id,
            model: Model::StateMachine,
            starts: 1,
        },
        group: 0,
        log: log.group(0),
        snapshots: snapshots.expect("the snapshots can be opened"),
        metadata: Arc::new(MetadataFile::new(disk, metadata)),
        transport: Arc::new(network.transport(&members[&id.node])),
        members,
        contacts: Vec::new(),
        if_empty: IfEmpty::Form,
        guard: Box::new(log),
    }
}
