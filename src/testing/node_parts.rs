//! Storage and transport of a node in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::format::identity::{ClusterId, Identity, NodeId, RaftId};
use lovebird_core::node::Parts;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::runtime;
use lovebird_core::service::Model;
use lovebird_storage::log::NextStep;
use lovebird_storage::repair::OpenFiles;
use lovebird_storage::{Disk, GroupFiles, Log, LogOptions, MetadataFile, SnapshotDirectory, SnapshotOptions};
use lovebird_transport::MemoryNetwork;
use tokio::sync::Notify;

/// Duration of a sync in virtual time. Without it, time would stand still for as long as a client writes.
const SYNC_TIME: Duration = Duration::from_millis(1);

/// Creates the in-memory parts of a node, for a service in the state machine model.
#[doc(hidden)]
pub fn parts(
    network: &MemoryNetwork,
    disk: Arc<dyn Disk>,
    id: RaftId,
    members: BTreeMap<NodeId, String>,
    log_options: &LogOptions,
) -> Parts {
    parts_with_groups(network, disk, id, members, log_options).0
}

/// Like [`parts`], but also returns the storage for further groups, and for repairs.
pub(super) fn parts_with_groups(
    network: &MemoryNetwork,
    disk: Arc<dyn Disk>,
    id: RaftId,
    members: BTreeMap<NodeId, String>,
    log_options: &LogOptions,
) -> (Parts, GroupFiles, OpenFiles) {
    let initial_members: BTreeSet<NodeId> = members.keys().copied().collect();
    let log = open_log(disk.clone(), log_options).expect("the log can be opened");
    let metadata = Path::new("metadata");
    disk.create_dir(metadata).expect("the disk takes a directory");
    let (snapshots, options) = (Path::new("snapshots"), SnapshotOptions::default());
    let groups = GroupFiles::new(log.clone(), disk.clone(), snapshots, options);
    let snapshots = SnapshotDirectory::open(disk.clone(), snapshots, 0, options);
    let medium = OpenFiles::new(disk.clone(), Path::new(""), None, log.clone());
    let parts = Parts {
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
    };
    (parts, groups, medium)
}

/// Opens the log. In virtual time, a task writes the log, because the clock would not wait for a thread.
fn open_log(disk: Arc<dyn Disk>, options: &LogOptions) -> std::io::Result<Log> {
    let path = Path::new("log");
    if !runtime::is_virtual() {
        return Log::open(disk, path, options);
    }
    let has_work = Arc::new(Notify::new());
    let wake = has_work.clone();
    let (log, writer) = Log::open_manual(disk, path, options, move || wake.notify_one())?;
    runtime::spawn(async move {
        loop {
            match writer.write() {
                NextStep::Sync => {
                    runtime::sleep(SYNC_TIME).await;
                    writer.sync();
                }
                NextStep::Idle => has_work.notified().await,
                NextStep::End => return,
            }
        }
    });
    Ok(log)
}
