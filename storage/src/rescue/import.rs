//! Creates a data directory from a snapshot file. The directory is for the first node of a new cluster.
//!
//! # Steps
//!
//! 1. Read and verify the whole file. Check that the new directory can be created. Create nothing before both checks have passed.
//! 2. Create and lock the directory. Mark the directory as unfinished in the identity file, so that no node starts from it.
//! 3. Write a snapshot with the same content. Its metadata has the new cluster's id, and the node as the only member.
//! 4. Create an empty log that continues after the snapshot's last entry. Write a vote of the node for itself, in a term that is higher
//!    than the snapshot's term.
//! 5. Write the final identity file. The directory is no longer marked as unfinished, and its number of starts is 1. A node creates a new
//!    log only if this number is 0. So if the log is lost later, the node refuses the directory.
//!
//! Each step is durable before the next one begins. After a crash, the next import deletes all results of steps 3 and 4 and begins again.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::{ClusterId, Identity, Membership, NodeId, RaftId};
use lovebird_core::format::versions::VersionEntry;
use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotMeta};
use lovebird_core::service::Model;

use super::error::{RescueError, unusable};
use super::single_node::{self, write_and_wait};
use super::{GROUP, open_log};
use crate::directory::identity::{self, IDENTITY, IdentityFile, UnfinishedTask};
use crate::directory::{self, SNAPSHOTS};
use crate::disk::Disk;
use crate::log::IfMissing;
use crate::snapshot::inspect::{Depth, open_file};
use crate::snapshot::{SnapshotDirectory, SnapshotOptions};

/// The first node of the new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// The new cluster's id. It must be new and random.
    pub cluster: ClusterId,
    /// The cluster's name, without control characters. It may be the name of the old cluster.
    pub cluster_name: String,
    /// The node's id, at least 1.
    pub node: NodeId,
    /// The incarnation of the directory. It must be random.
    pub incarnation: u64,
    /// The node's own address, which other nodes use to connect to it.
    pub address: String,
    /// The service's model. The snapshot does not contain it.
    pub model: Model,
}

/// Result of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportReport {
    /// The identity of the new directory. Its node is the only initial member.
    pub identity: Identity,
    /// Log index of the last record that is included in the state. The next record gets the next log index.
    pub last_index: u64,
    /// Log time at the end of the snapshot, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// The last entry that is included in the snapshot.
    pub entry: EntryId,
    /// The old cluster's id, and its membership when the snapshot was taken.
    pub old_cluster: (ClusterId, Membership),
}

/// Creates a data directory at `path` from the snapshot `file` on the disk `from`. `path` must not exist, or it must be an empty directory.
/// After the import, start a node on the new directory. Specify this node as the only initial member. The node begins with the state and
/// the sessions of the snapshot. The node's next record gets the log index after the snapshot's last record.
///
/// If this function fails, or if the machine stops before it returns, call it again or delete the directory.
///
/// # Errors
/// Fails if the file is not a valid snapshot, if `path` is in use, or if `import` is invalid. In these cases, nothing was created. After
/// [`RescueError::Disk`], the import may be unfinished.
pub fn import(
    from: &dyn Disk,
    file: &Path,
    disk: Arc<dyn Disk>,
    path: &Path,
    import: &Import,
) -> Result<ImportReport, RescueError> {
    let snapshot = open_file(from, file, Depth::Everything).map_err(RescueError::Snapshot)?;
    let old = snapshot.meta();
    check(import, old)?;
    check_target(&*disk, path)?;
    disk.create_dir(path).map_err(RescueError::Disk)?;
    let _lock = directory::lock(&*disk, path)?;
    // Check the directory again while the lock is held. Another process may have used it since the first check.
    check_target(&*disk, path)?;
    let identity = Identity {
        cluster: import.cluster,
        cluster_name: import.cluster_name.clone(),
        initial_members: [import.node].into(),
        id: RaftId::new(import.node, import.incarnation),
        model: import.model,
        starts: 1,
    };
    let done = IdentityFile { identity: identity.clone(), unfinished: None };
    let unfinished_file = IdentityFile { unfinished: Some(UnfinishedTask::Import), ..done.clone() };
    let meta = meta(import, old);
    let write_all = || {
        identity::write(&*disk, path, &unfinished_file)?;
        directory::remove_stores(&*disk, path)?;
        copy(&snapshot, &disk, path, &meta)?;
        begin_log(&disk, path, &meta, identity.id)?;
        identity::write(&*disk, path, &done)
    };
    write_all().map_err(RescueError::Disk)?;
    let last_index = old.numbering.last_index;
    tracing::info!(directory = %path.display(), cluster = %import.cluster, last_index, "made a data directory from a snapshot");
    Ok(ImportReport {
        identity,
        last_index,
        time: old.numbering.time,
        entry: old.last_entry(),
        old_cluster: (old.cluster, old.membership.clone()),
    })
}

fn check(import: &Import, old: &SnapshotMeta) -> Result<(), RescueError> {
    directory::check_name(&import.cluster_name)?;
    let wrong = if import.node == 0 {
        "a node's id is at least 1".to_owned()
    } else if import.address.is_empty() {
        "the node has no address: give the one at which others will reach it".to_owned()
    } else if import.cluster == old.cluster {
        format!("the new cluster must not have the old one's id {}: choose a new one", old.cluster)
    } else if old.last.0 == u64::MAX {
        "the snapshot has the highest possible term, so no node could be elected: choose another one"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(RescueError::Config(wrong))
}

/// Checks that `path` is empty, or that it holds only an unfinished import.
fn check_target(disk: &dyn Disk, path: &Path) -> Result<(), RescueError> {
    directory::check_content(disk, path)?;
    if !disk.exists(&path.join(IDENTITY)).map_err(RescueError::Disk)? {
        return Ok(());
    }
    let IdentityFile { identity, unfinished } = identity::read(disk, path)?;
    if unfinished != Some(UnfinishedTask::Import) {
        return Err(unusable(
            path,
            format!(
                "belongs to node {} of the cluster {:?}: choose an empty one",
                identity.id.node, identity.cluster_name
            ),
        ));
    }
    Ok(())
}

/// Creates the metadata of the new cluster's snapshot. It contains no members of the old cluster.
fn meta(import: &Import, old: &SnapshotMeta) -> SnapshotMeta {
    // The old cluster may still run. If the old cluster has a cluster key, the new cluster needs a different one. The incarnation is a
    // random number, so use it as the new cluster key.
    let cluster_key = match old.version_entry.cluster_key {
        0 => 0,
        _ => import.incarnation.max(1),
    };
    SnapshotMeta {
        cluster: import.cluster,
        group: GROUP,
        // This field normally contains the id of the entry that set the membership. Here, the log has no such entry, so use the id of the
        // snapshot's last entry.
        membership_at: Some(old.last),
        membership: single_node::membership(RaftId::new(import.node, import.incarnation), &import.address),
        version_entry: VersionEntry { cluster_key, ..old.version_entry },
        ..old.clone()
    }
}

/// Copies the content of the old snapshot to a new one. Reading the old snapshot verifies every byte again.
fn copy(
    snapshot: &dyn SnapshotFile,
    disk: &Arc<dyn Disk>,
    path: &Path,
    meta: &SnapshotMeta,
) -> io::Result<()> {
    let store =
        SnapshotDirectory::open(disk.clone(), &path.join(SNAPSHOTS), GROUP, SnapshotOptions::default())?;
    let mut writer = store.create(meta)?;
    let mut content: Box<dyn Read + Send> = snapshot.open()?;
    io::copy(&mut content, &mut writer)?;
    writer.finish()?;
    Ok(())
}

/// Creates a log without entries. Its first entry will have the raft index after the snapshot's last entry.
fn begin_log(disk: &Arc<dyn Disk>, path: &Path, meta: &SnapshotMeta, id: RaftId) -> io::Result<()> {
    let log = open_log(disk, path, IfMissing::Create)?;
    log.install(meta.last_entry(), meta.numbering)?;
    log.purge(meta.last_entry())?;
    let vote =
        single_node::vote(id, meta.last.0).ok_or_else(|| io::Error::other("there is no later term"))?;
    // The log writes the purge before the vote. So when the vote is durable, the purge is durable, too.
    write_and_wait(|done| log.save_vote(vote, done))
}
