//! Creates a data directory from snapshot files, one for each group. The directory is for the first node of a new cluster.
//!
//! # Steps
//!
//! 1. Read and verify all files. Check that the new directory can be created. Create nothing before both checks have passed.
//! 2. Create and lock the directory. Mark the directory as unfinished in the identity file, so that no node starts from it.
//! 3. For each file, write a snapshot with the same content. Its metadata has the new cluster's id, and the node as the only member.
//! 4. For each group, create an empty log that continues after the snapshot's last entry. Write a vote of the node for itself, in a term
//!    that is higher than the snapshot's term. Append the [records](super::records) of topics. List the groups of names in the metadata file.
//!    A group with a tail gets [its old log](super::restored_log) instead of an empty one.
//! 5. Write the final identity file. The directory is no longer marked as unfinished, and its number of starts is 1. A node creates a new
//!    log only if this number is 0. So if the log is lost later, the node refuses the directory.
//!
//! Each step is durable before the next one begins. After a crash, the next import deletes all results of steps 3 and 4 and begins again.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::collections::CollectMap;
use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::era::Fork;
use lovebird_core::format::identity::{ClusterId, GroupId, Identity, Membership, NodeId, RaftId};
use lovebird_core::format::versions::VersionEntry;
use lovebird_core::ports::metadata_store::{Metadata, MetadataStore};
use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotMeta};
use lovebird_core::service::Model;
use lovebird_core::service::on_disk::{Contents, contents_of};

use super::error::{RescueError, unusable};
use super::group_survey::SnapshotPoint;
use super::log_batch::{self, unchecked};
use super::records::{self, Restored};
use super::restored_log::{self, RestoredLog, Target};
use super::{FIRST_GROUP, single_node};
use crate::directory::fork::Retire;
use crate::directory::identity::{self, IDENTITY, IdentityFile, UnfinishedTask};
use crate::directory::metadata::{METADATA, METADATA_NEW, MetadataFile};
use crate::directory::{self, SNAPSHOTS, skips};
use crate::disk::{Disk, DiskLock};
use crate::log::IfMissing;
use crate::snapshot::inspect::{Depth, FileView, inspect_file, open_file};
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

/// Result of an import. All fields except `groups` describe group 0.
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
    /// The snapshots from which the further groups continue. Empty if only group 0 was imported.
    pub groups: BTreeMap<GroupId, SnapshotPoint>,
}

/// Creates a data directory at `path` from the snapshot `file` on the disk `from`. `path` must not exist, or it must be an empty directory.
/// After the import, start a node on the new directory. Specify this node as the only initial member. The node begins with the state and
/// the sessions of the snapshot. The node's next record gets the log index after the snapshot's last record.
///
/// If this function fails, or if the machine stops before it returns, call it again or delete the directory.
///
/// # Errors
/// Fails if the file is not a valid snapshot of group 0, if `path` is in use, or if `import` is invalid. In these cases, nothing was
/// created. After [`RescueError::Disk`], the import may be unfinished.
pub fn import(
    from: &dyn Disk,
    file: &Path,
    disk: Arc<dyn Disk>,
    path: &Path,
    import: &Import,
) -> Result<ImportReport, RescueError> {
    import_groups(from, &[file], disk, path, import)
}

/// Like [`import()`], but takes one snapshot file for each group, in any order. The header of each file says to which group it belongs.
///
/// The files must come from the same cluster, and one of them must belong to group 0. If there are groups of names, the directory of groups
/// (group 1) is necessary, too. The node becomes the only member of each group. A group without a file is lost. Each group gets its
/// log back from the files `group-N.records` and `group-N.base` beside its snapshot, if the backup has them.
///
/// # Errors
/// Returns the same errors as [`import()`]. Returns [`RescueError::Config`] if the files do not fit together.
pub fn import_groups(
    from: &dyn Disk,
    files: &[impl AsRef<Path>],
    disk: Arc<dyn Disk>,
    path: &Path,
    import: &Import,
) -> Result<ImportReport, RescueError> {
    prepare_import(from, files, disk, path, import)?.finish()
}

/// An import that has written all its data. The directory is locked, and no node starts from it yet.
#[must_use = "the directory stays unfinished"]
pub struct PreparedImport {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    report: ImportReport,
    _lock: DiskLock,
}

impl PreparedImport {
    /// Names the cluster that must retire when it meets the new one.
    pub fn retire(self, retire: Retire) -> Result<PreparedImport, RescueError> {
        if let Some(old) = retire.cluster(self.report.old_cluster.0) {
            directory::fork::note(&*self.disk, &self.path, &[old]).map_err(RescueError::Disk)?;
        }
        Ok(self)
    }

    /// Lets a node start from the directory. This only replaces the small identity file.
    pub fn finish(self) -> Result<ImportReport, RescueError> {
        let ImportReport { identity, last_index, .. } = &self.report;
        let done = IdentityFile { identity: identity.clone(), unfinished: None };
        identity::write(&*self.disk, &self.path, &done).map_err(RescueError::Disk)?;
        tracing::info!(directory = %self.path.display(), cluster = %identity.cluster, last_index, "made a data directory from a snapshot");
        Ok(self.report)
    }
}

/// Frees the room that an unfinished import has taken at `path`. Leaves any other directory as it is.
pub fn discard_import(disk: &dyn Disk, path: &Path) -> Result<(), RescueError> {
    let is_unfinished =
        || identity::read(disk, path).is_ok_and(|file| file.unfinished == Some(UnfinishedTask::Import));
    if !is_unfinished() {
        return Ok(());
    }
    // The import may have finished before the lock was free.
    let _lock = directory::lock(disk, path)?;
    if !is_unfinished() {
        return Ok(());
    }
    let remove_all = || {
        skips::remove(disk, path)?;
        directory::remove_stores(disk, path)?;
        // The identity goes last. Without it, the other files would make the next import refuse the directory.
        for name in [METADATA_NEW, METADATA, IDENTITY] {
            if disk.exists(&path.join(name))? {
                disk.remove(&path.join(name))?;
                disk.sync_dir(path)?;
            }
        }
        Ok(())
    };
    remove_all().map_err(RescueError::Disk)
}

/// Does all of [`import_groups`] but its last step. A caller can thus learn whether the data fits, before it does
/// something that it cannot undo.
pub fn prepare_import(
    from: &dyn Disk,
    files: &[impl AsRef<Path>],
    disk: Arc<dyn Disk>,
    path: &Path,
    import: &Import,
) -> Result<PreparedImport, RescueError> {
    let Verified { files, bases, restored, logs } = Verified::of(from, files)?;
    files.values().try_for_each(|file| check(import, &file.meta))?;
    let old = &files[&FIRST_GROUP].meta;
    let is_one_cut = bases.is_empty() && restored_log::have_one_cut(&logs);
    let fork = (files.len() > 1).then_some(if is_one_cut { Fork::AtCut } else { Fork::Uneven });
    check_target(&*disk, path)?;
    disk.create_dir(path).map_err(RescueError::Disk)?;
    let lock = directory::lock(&*disk, path)?;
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
    let unfinished_file =
        IdentityFile { identity: identity.clone(), unfinished: Some(UnfinishedTask::Import) };
    let write_all = || {
        identity::write(&*disk, path, &unfinished_file)?;
        skips::remove(&*disk, path)?;
        directory::remove_stores(&*disk, path)?;
        bases.values().try_for_each(|file| copy(from, file, &disk, path, &meta(import, &file.meta)))?;
        begin_logs(&disk, path, &bases, identity.id, fork)?;
        records::append(from, &restored, &disk, path)?;
        restored_log::write_all(&Target { from, disk: &disk, path, import, fork }, &logs)?;
        directory::fork::note(&*disk, path, &[])?;
        list_groups(&disk, path, &files, identity.id)
    };
    write_all().map_err(RescueError::Disk)?;
    let report = ImportReport {
        identity,
        last_index: old.numbering.last_index,
        time: old.numbering.time,
        entry: old.last_entry(),
        old_cluster: (old.cluster, old.membership.clone()),
        groups: files
            .range(DIRECTORY_GROUP..)
            .map(|(group, file)| (*group, SnapshotPoint::of(&file.meta)))
            .collect_map(),
    };
    Ok(PreparedImport { disk, path: path.to_owned(), report, _lock: lock })
}

/// Makes the checks of [`import_groups`] on the files, and writes nothing.
pub fn verify_groups(from: &dyn Disk, files: &[impl AsRef<Path>]) -> Result<(), RescueError> {
    Verified::of(from, files).map(drop)
}

/// The files of a backup, after all checks.
struct Verified {
    /// All groups, as they are at the end of the backup.
    files: BTreeMap<GroupId, FileView>,
    /// The snapshots of the groups without a tail, and the records of the topics among them.
    bases: BTreeMap<GroupId, FileView>,
    restored: Vec<Restored>,
    /// The groups with a tail.
    logs: Vec<RestoredLog>,
}

impl Verified {
    fn of(from: &dyn Disk, paths: &[impl AsRef<Path>]) -> Result<Verified, RescueError> {
        let mut files = verify(from, paths)?;
        let mut bases = files.clone();
        let mut logs = Vec::new();
        for file in files.values_mut().filter(|file| may_have_records(file)) {
            if let Some(log) = RestoredLog::verify(from, file).map_err(RescueError::Snapshot)? {
                bases.remove(&file.meta.group);
                file.meta = log.at_cut();
                logs.push(log);
            }
        }
        let restored = find_records(from, &mut bases).map_err(RescueError::Snapshot)?;
        Ok(Verified { files, bases, restored, logs })
    }
}

fn may_have_records(file: &FileView) -> bool {
    file.path.extension() == Some("snapshot".as_ref())
}

/// Verifies every byte of the files, and checks that they fit together. Leaves no file open, because there may be thousands.
fn verify(from: &dyn Disk, paths: &[impl AsRef<Path>]) -> Result<BTreeMap<GroupId, FileView>, RescueError> {
    let refuse = |text| Err(RescueError::Config(text));
    let mut files = BTreeMap::new();
    for path in paths.iter().map(AsRef::as_ref) {
        let file = inspect_file(from, path, Depth::Everything).map_err(RescueError::Snapshot)?;
        let contents = open_file(from, path, Depth::Ends).and_then(|file| contents_of(&file));
        if matches!(contents.map_err(RescueError::Snapshot)?, Contents::Checkpoint) {
            return refuse(format!(
                "{} has no data, because its state is on disk: import a file that `lovebird export` has written",
                path.display()
            ));
        }
        if let Some(other) = files.insert(file.meta.group, file) {
            let (path, group, other) = (path.display(), other.meta.group, other.path.display());
            return refuse(format!(
                "{other} and {path} are both snapshots of group {group}: leave out the older one"
            ));
        }
    }
    let Some((_, last)) = files.last_key_value() else {
        return refuse("there is no snapshot to import: name at least one file".to_owned());
    };
    let needed = [(FIRST_GROUP, "the first state machine"), (DIRECTORY_GROUP, "the directory of groups")];
    if let Some((group, what)) =
        needed.iter().find(|(group, _)| *group < last.meta.group && !files.contains_key(group))
    {
        return refuse(format!(
            "{} is a snapshot of group {}, which needs a snapshot of group {group} ({what}): import all files of the \
             backup together",
            last.path.display(),
            last.meta.group
        ));
    }
    if let Some(other) = files.values().find(|file| file.meta.cluster != last.meta.cluster) {
        return refuse(format!(
            "{} belongs to the cluster {}, and {} to the cluster {}: import the files of one backup",
            other.path.display(),
            other.meta.cluster,
            last.path.display(),
            last.meta.cluster
        ));
    }
    Ok(files)
}

/// Verifies the records of topics, and moves their snapshots before them.
fn find_records(from: &dyn Disk, files: &mut BTreeMap<GroupId, FileView>) -> io::Result<Vec<Restored>> {
    let mut restored = Vec::new();
    for FileView { path, meta, .. } in files.values_mut().filter(|file| may_have_records(file)) {
        let (path, last_index) = (records::beside(path), meta.numbering.last_index);
        if from.exists(&path)?
            && let Some((first, _)) = records::verify(from, &path, meta.group, last_index)?
        {
            meta.numbering = records::numbering_before(&first, meta);
            restored.push(Restored { path, base: meta.clone(), last_index });
        }
    }
    Ok(restored)
}

/// Makes the checks of [`import_groups`] that need no files, and writes nothing.
pub fn check_import(disk: &dyn Disk, path: &Path, import: &Import) -> Result<(), RescueError> {
    check_node(import)?;
    check_target(disk, path)
}

fn check_node(import: &Import) -> Result<(), RescueError> {
    directory::check_name(&import.cluster_name)?;
    let wrong = if import.node == 0 {
        "a node's id is at least 1".to_owned()
    } else if import.address.is_empty() {
        "the node has no address: give the one at which others will reach it".to_owned()
    } else {
        return Ok(());
    };
    Err(RescueError::Config(wrong))
}

fn check(import: &Import, old: &SnapshotMeta) -> Result<(), RescueError> {
    check_node(import)?;
    let wrong = if import.cluster == old.cluster {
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
pub(super) fn meta(import: &Import, old: &SnapshotMeta) -> SnapshotMeta {
    // The old cluster may still run. If the old cluster has a cluster key, the new cluster needs a different one. The incarnation is a
    // random number, so use it as the new cluster key.
    let cluster_key = match old.version_entry.cluster_key {
        0 => 0,
        _ => import.incarnation.max(1),
    };
    let address = if old.group == FIRST_GROUP { &import.address } else { "" };
    SnapshotMeta {
        cluster: import.cluster,
        // This field normally contains the id of the entry that set the membership. Here, the log has no such entry, so use the id of the
        // snapshot's last entry.
        membership_at: Some(old.last),
        membership: single_node::membership(RaftId::new(import.node, import.incarnation), address),
        version_entry: VersionEntry { cluster_key, ..old.version_entry },
        ..old.clone()
    }
}

/// Copies the content of the old snapshot to a new one. Reading the old snapshot verifies every byte again.
pub(super) fn copy(
    from: &dyn Disk,
    file: &FileView,
    disk: &Arc<dyn Disk>,
    path: &Path,
    meta: &SnapshotMeta,
) -> io::Result<()> {
    let snapshot = open_file(from, &file.path, Depth::Ends)?;
    if snapshot.id() != file.id {
        return Err(io::Error::other(format!("{} has changed during the import", file.path.display())));
    }
    let store =
        SnapshotDirectory::open(disk.clone(), &path.join(SNAPSHOTS), meta.group, SnapshotOptions::default())?;
    let mut writer = store.create(meta)?;
    let mut content: Box<dyn Read + Send> = snapshot.open()?;
    io::copy(&mut content, &mut writer)?;
    writer.finish()?;
    Ok(())
}

/// Creates a log without entries for each group. Its first entry will have the raft index after the snapshot's last entry.
fn begin_logs(
    disk: &Arc<dyn Disk>,
    path: &Path,
    files: &BTreeMap<GroupId, FileView>,
    id: RaftId,
    fork: Option<Fork>,
) -> io::Result<()> {
    log_batch::write(disk, path, IfMissing::Create, |log| {
        for FileView { meta, .. } in files.values() {
            let log = log.group(meta.group);
            log.install(meta.last_entry(), meta.numbering)?;
            log.purge(meta.last_entry())?;
            let vote = single_node::vote(id, meta.last.0, fork)
                .ok_or_else(|| io::Error::other("there is no later term"))?;
            log.save_vote(vote, unchecked())?;
        }
        Ok(())
    })
}

/// Lists the groups of names in the metadata file. Replaces the list of an unfinished import, which may have had other files.
fn list_groups(
    disk: &Arc<dyn Disk>,
    path: &Path,
    files: &BTreeMap<GroupId, FileView>,
    id: RaftId,
) -> io::Result<()> {
    let replicas: BTreeMap<_, _> =
        files.range(DIRECTORY_GROUP + 1..).map(|(group, _)| (*group, id.incarnation)).collect_map();
    if replicas.is_empty() && !disk.exists(&path.join(METADATA))? {
        return Ok(());
    }
    MetadataFile::new(disk.clone(), path).save(&Metadata { replicas, ..Metadata::default() })
}
