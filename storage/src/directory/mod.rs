//! A node's data directory. Each data directory belongs to one node of one cluster. Only one process uses the directory at a time.
//!
//! | name | content |
//! |---|---|
//! | `lock` | locked while a node uses the directory |
//! | `identity` | the cluster and the node, as text; see `identity.rs` for its lines |
//! | `metadata` | facts that the node stores outside its log, as text; see `metadata.rs` for its lines |
//! | `audit` | the last snapshot from another node, and the disputes of release 0.2.0, as text. Missing if there never were any |
//! | `subscribers` | the registered subscribers, as text. Missing if there never were any |
//! | `receipts` | digests of the replies since each group's newest snapshot, as text. May be missing |
//! | `repair-requested` | an empty file: `lovebird repair` allows the next run to repair the directory |
//! | `init-requested` | an empty file: the command `init` allows the node to form a new cluster |
//! | `retired` | an empty file: another cluster has replaced this one; see `fork.rs` |
//! | `aside/` | what repairs have taken out of use; see `aside.rs`. Missing if there never was a repair |
//! | `log/` | the log ([`crate::log`]) |
//! | `snapshots/` | the snapshots ([`crate::snapshot`]) |
//! | `snapshots/types` | the names and positions in the services' types; see `types.rs`. May be missing |
//! | `snapshots/latest-receipts` | like `receipts`, but written before each reply, and never synced. May be missing |
//! | `snapshots/fork` | says that a restore, a rescue or a reshape has made the cluster; see `fork.rs`. May be missing |
//! | `snapshots/real` | an empty file: the cluster is no trial any more; see `fork.rs` |
//! | `stores/` | the states on disk; see `stores.rs`. Missing if all states are in memory |
//! | `stores/tmp/` | temporary folders; see `volume.rs`. Each start removes them |
//!
//! In a new directory, the node first writes the identity, with `starts 0`. The node then creates the log. After that, it changes the
//! number of starts to 1. So if the node crashes before the log exists, the next start creates the log. If the number of starts is not 0
//! and the log is missing, the log was lost. The node then refuses the directory.
//!
//! The identity also says whether a rescue or an import ([`crate::rescue`]) is unfinished. A node refuses a directory with an unfinished
//! rescue or import.

pub(crate) mod identity;
pub(crate) mod metadata;
pub(crate) mod aside;
pub(crate) mod audit;
pub mod fork;
pub mod joining;
pub(crate) mod receipts;
pub(crate) mod latest_receipts;
pub(crate) mod skips;
pub(crate) mod subscribers;
pub(crate) mod text_file;
pub mod types;
pub(crate) mod volume;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::error::StartError;
use lovebird_core::format::identity::{ClusterId, Identity, NodeId, RaftId};
use lovebird_core::ports::medium::ADVICE;
use lovebird_core::service::Model;

use self::audit::{AUDIT, AUDIT_NEW};
use self::identity::{IDENTITY, IDENTITY_NEW, IdentityFile, foreign};
use self::metadata::{METADATA, METADATA_NEW, MetadataFile};
use self::subscribers::{SUBSCRIBERS, SUBSCRIBERS_NEW};
use crate::disk::{Disk, DiskLock, list_own};
use crate::log::IfMissing;

/// Name of the identity file while the directory is being deleted.
pub(crate) const IDENTITY_REMOVED: &str = "identity.removed";
pub(crate) const LOCK: &str = "lock";
const INIT_REQUESTED: &str = "init-requested";
const RETIRED: &str = "retired";
/// Subdirectory for the log.
pub(crate) const LOG: &str = "log";
/// Subdirectory for the snapshots.
pub(crate) const SNAPSHOTS: &str = "snapshots";
/// Subdirectory for the states on disk.
pub(crate) const STORES: &str = "stores";

/// Names of all files and directories that may be in a data directory.
const KNOWN_NAMES: [&str; 19] = [
    INIT_REQUESTED,
    RETIRED,
    aside::REQUESTED,
    aside::ASIDE,
    receipts::RECEIPTS,
    skips::SKIPS,
    IDENTITY,
    IDENTITY_NEW,
    IDENTITY_REMOVED,
    LOCK,
    LOG,
    METADATA,
    METADATA_NEW,
    SNAPSHOTS,
    STORES,
    SUBSCRIBERS,
    SUBSCRIBERS_NEW,
    AUDIT,
    AUDIT_NEW,
];

/// The node and the cluster to which a data directory must belong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedIdentity {
    /// The cluster's name, without control characters.
    pub cluster_name: String,
    /// The node.
    pub node: NodeId,
    /// Says how to check that the directory belongs to the right cluster.
    pub origin: Origin,
    /// The service's model.
    pub model: Model,
}

/// Says how to check that a directory belongs to the right cluster. In all cases, the cluster's name must match, too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Compare the initial members, which the operator has specified. There must be at least one initial member. For a new directory, the
    /// cluster's id is computed from its name and these members. An existing directory must have the same initial members, but may have any
    /// cluster id.
    Initial(BTreeSet<NodeId>),
    /// Compare the cluster's id, which the node has received from a member of the cluster. An existing directory must have the same id.
    FromMember {
        /// The cluster's id.
        cluster: ClusterId,
        /// The initial members of the cluster. There must be at least one initial member.
        initial_members: BTreeSet<NodeId>,
    },
    /// Accept the cluster to which the directory already belongs. The directory must exist.
    FromDirectory,
}

impl Origin {
    /// Returns the cluster id and the initial members for creating a new directory. Returns `None` for `Origin::FromDirectory`, because
    /// this directory must already exist.
    fn of_new(&self, cluster_name: &str) -> Option<(ClusterId, BTreeSet<NodeId>)> {
        match self {
            Origin::Initial(members) => Some((ClusterId::of(cluster_name, members), members.clone())),
            Origin::FromMember { cluster, initial_members } => Some((*cluster, initial_members.clone())),
            Origin::FromDirectory => None,
        }
    }
}

/// A locked data directory that belongs to the expected node.
pub struct DataDirectory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    identity: Identity,
    _lock: DiskLock,
}

impl DataDirectory {
    /// Locks the directory at `path` and checks that it belongs to the node in `expected`. If the directory is missing or empty, creates a
    /// data directory for this node, with this `incarnation`.
    ///
    /// # Errors
    /// Fails if the directory is in use, if it belongs to another node, or if it has an unfinished rescue or import. After an error, the
    /// content of the directory is unchanged.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        expected: &ExpectedIdentity,
        incarnation: u64,
    ) -> Result<Self, StartError> {
        let new = expected.origin.of_new(&expected.cluster_name);
        check_name(&expected.cluster_name)?;
        if new.as_ref().is_some_and(|(_, members)| members.is_empty()) {
            return Err(StartError::Config("the cluster has no initial members: name them".to_owned()));
        }
        aside::resume(&*disk, path)?;
        check_content(&*disk, path)?;
        if new.is_none() && !disk.exists(&path.join(IDENTITY)).map_err(StartError::Storage)? {
            return Err(foreign(
                path,
                "does not exist or is empty, so its cluster is unknown: choose the directory of a node, or name \
                 the initial members of a new cluster",
            ));
        }
        disk.create_dir(path).map_err(StartError::Storage)?;
        let lock = lock(&*disk, path)?;
        let identity = match new {
            Some((cluster, initial_members))
                if !disk.exists(&path.join(IDENTITY)).map_err(StartError::Storage)? =>
            {
                let identity = Identity {
                    cluster,
                    cluster_name: expected.cluster_name.clone(),
                    initial_members,
                    id: RaftId::new(expected.node, incarnation),
                    model: expected.model,
                    starts: 0,
                };
                write(&*disk, path, &identity)?;
                identity
            }
            _ => {
                let identity = identity::read(&*disk, path)?.finished(path)?;
                check(path, &identity, expected)?;
                if let Some(damage) = receipts::shortened_log(&*disk, path) {
                    let text = format!("{damage}. {ADVICE}");
                    return Err(StartError::Storage(io::Error::new(io::ErrorKind::InvalidData, text)));
                }
                identity
            }
        };
        volume::remove_temporary_folders(&*disk, path);
        Ok(DataDirectory { disk, path: path.into(), identity, _lock: lock })
    }

    /// Reads the identity of the directory at `path`. Takes no lock, so it also works while a node uses the directory.
    ///
    /// # Errors
    /// Fails if the identity is missing or damaged, or if a rescue or an import is unfinished.
    pub fn read_identity(disk: &dyn Disk, path: &Path) -> Result<Identity, StartError> {
        identity::read(disk, path)?.finished(path)
    }

    /// Whether there is a data directory at `path`. The data directory may be damaged or incomplete.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn exists(disk: &dyn Disk, path: &Path) -> Result<bool, StartError> {
        disk.exists(&path.join(IDENTITY)).map_err(StartError::Storage)
    }

    /// The identity of the directory.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The facts that the node stores outside its log.
    pub fn metadata(&self) -> MetadataFile {
        MetadataFile::new(self.disk.clone(), &self.path)
    }

    /// Says what to do if the directory contains no log. If the number of starts is 0, the node creates a new log. Otherwise the log was
    /// lost, and opening it fails.
    pub fn missing_log(&self) -> IfMissing {
        if self.identity.starts == 0 { IfMissing::Create } else { IfMissing::Refuse }
    }

    /// Adds 1 to the number of starts in the identity file and syncs the file. Call this after you have opened the log and before the node
    /// starts.
    pub fn count_start(&mut self) -> Result<(), StartError> {
        let mut identity = self.identity.clone();
        identity.starts = identity.starts.checked_add(1).ok_or_else(|| {
            foreign(&self.path, format!("has reached the highest number of starts. {ADVICE}"))
        })?;
        write(&*self.disk, &self.path, &identity)?;
        self.identity = identity;
        Ok(())
    }

    /// Deletes a data directory with all its content. If the deletion is interrupted, call this function again to finish it. Before the
    /// deletion is finished, [`DataDirectory::open`] refuses the directory.
    ///
    /// # Errors
    /// Fails if the directory is not a data directory, if it contains unknown files, or if it is in use. In these cases, nothing is
    /// deleted.
    pub fn remove(disk: &dyn Disk, path: &Path) -> io::Result<()> {
        let lock = DataDirectory::begin_removal(disk, path)?;
        // Remove the directory itself last. If the deletion is interrupted before that, the next call finds the directory and continues the
        // deletion.
        disk.remove_dir(path)?;
        drop(lock);
        disk.sync_dir(path.parent().unwrap_or(Path::new(".")))
    }

    /// Like [`DataDirectory::remove`], but keeps the directory, which may be the root of a volume. It may be empty already.
    #[doc(hidden)]
    pub fn clear(disk: &dyn Disk, path: &Path) -> io::Result<()> {
        if disk.list(path)?.iter().all(|name| name == LOCK) {
            return Ok(());
        }
        let _lock = DataDirectory::begin_removal(disk, path)?;
        for name in disk.list(path)?.iter().filter(|name| ![LOCK, IDENTITY_REMOVED].contains(&name.as_str()))
        {
            let entry = path.join(name);
            disk.remove(&entry).or_else(|_| disk.remove_dir(&entry))?;
        }
        // Until the rest is gone for good, this file keeps a node from starting.
        disk.sync_dir(path)?;
        disk.remove(&path.join(IDENTITY_REMOVED))?;
        disk.sync_dir(path)
    }

    fn begin_removal(disk: &dyn Disk, path: &Path) -> io::Result<DiskLock> {
        let refused = |error: StartError| match error {
            StartError::Storage(error) => error,
            error => io::Error::new(io::ErrorKind::InvalidInput, error.to_string()),
        };
        let invalid = |reason: &str| {
            let text = format!("{} {reason}: nothing was deleted", path.display());
            Err(io::Error::new(io::ErrorKind::InvalidInput, text))
        };
        let (identity, removed) = (path.join(IDENTITY), path.join(IDENTITY_REMOVED));
        if !disk.exists(&identity)? && !disk.exists(&removed)? {
            return invalid("is not a node's data directory");
        }
        if let Some(name) = disk.list(path)?.iter().find(|name| !KNOWN_NAMES.contains(&name.as_str())) {
            return invalid(&format!("also holds {name:?}, which is not a node's data"));
        }
        let lock = lock(disk, path).map_err(refused)?;
        if disk.exists(&identity)? {
            identity::read(disk, path).map_err(refused)?;
            // After this rename, no node accepts the directory. So no node can start with an incomplete log.
            disk.rename(&identity, &removed)?;
            disk.sync_dir(path)?;
        }
        remove_stores(disk, path)?;
        Ok(lock)
    }
}

impl std::fmt::Debug for DataDirectory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DataDirectory").field("path", &self.path).field("identity", &self.identity).finish()
    }
}

pub(crate) fn lock(disk: &dyn Disk, path: &Path) -> Result<DiskLock, StartError> {
    disk.lock(&path.join(LOCK)).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => StartError::Locked { directory: path.display().to_string() },
        _ => StartError::Storage(error),
    })
}

/// Deletes the log, the snapshots and the stores, and syncs the data directory.
pub(crate) fn remove_stores(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    for dir in [LOG, SNAPSHOTS, STORES].map(|name| path.join(name)) {
        if disk.exists(&dir)? {
            disk.remove_dir(&dir)?;
        }
    }
    disk.sync_dir(path)
}

pub(crate) fn write(disk: &dyn Disk, path: &Path, identity: &Identity) -> Result<(), StartError> {
    let identity_file = IdentityFile { identity: identity.clone(), unfinished: None };
    identity::write(disk, path, &identity_file).map_err(StartError::Storage)
}

/// Checks the cluster's name. The name must fit into one line of the identity file.
pub(crate) fn check_name(cluster_name: &str) -> Result<(), StartError> {
    if cluster_name.chars().any(char::is_control) {
        return Err(StartError::Config(
            "the cluster's name has control characters: choose another".to_owned(),
        ));
    }
    Ok(())
}

/// Checks that `path` is missing, empty, or a data directory.
pub(crate) fn check_content(disk: &dyn Disk, path: &Path) -> Result<(), StartError> {
    if !disk.exists(path).map_err(StartError::Storage)? {
        return Ok(());
    }
    let names = list_own(disk, path).map_err(StartError::Storage)?;
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    let is_harmless = |name: &&String| {
        [LOCK, IDENTITY_NEW, INIT_REQUESTED, aside::ASIDE, aside::REQUESTED].contains(&name.as_str())
    };
    match names.iter().find(|name| !is_harmless(name)) {
        _ if has(IDENTITY) => Ok(()),
        Some(_) if has(LOG) && has(LOCK) && !has(IDENTITY_REMOVED) => {
            Err(foreign(path, format!("has lost its identity file. {ADVICE}")))
        }
        Some(name) => Err(foreign(
            path,
            format!(
                "is not empty and is not the data directory of a node: it holds {name:?}. Choose another one, such as a new folder in it"
            ),
        )),
        None => Ok(()),
    }
}

/// Checks that the identity in the directory matches the expected one.
pub(crate) fn check(path: &Path, found: &Identity, expected: &ExpectedIdentity) -> Result<(), StartError> {
    if found.cluster_name != expected.cluster_name {
        return Err(foreign(
            path,
            format!(
                "belongs to the cluster {:?}, not to {:?}: choose another directory, or correct the name",
                found.cluster_name, expected.cluster_name
            ),
        ));
    }
    if found.id.node != expected.node {
        return Err(foreign(
            path,
            format!(
                "belongs to node {}, not to node {}: choose another directory, or correct the id",
                found.id.node, expected.node
            ),
        ));
    }
    check_origin(path, found, &expected.origin)?;
    if found.model != expected.model {
        return Err(foreign(
            path,
            format!(
                "holds the log of a service in the {} model, but this node runs the {} model: start it in the model that it \
                 was made for, or choose another directory",
                found.model, expected.model
            ),
        ));
    }
    Ok(())
}

fn check_origin(path: &Path, found: &Identity, origin: &Origin) -> Result<(), StartError> {
    match origin {
        Origin::Initial(members) if found.initial_members != *members => {
            // Every restored cluster begins with a single node.
            let advice = if found.initial_members.len() == 1 && members.len() > 1 {
                "start all nodes with --auto-join (`NodeBuilder::auto_join`), or give this one --join (`NodeBuilder::join`) with the addresses of \
                 the others. As the only initial member, it would form a second, empty cluster if it lost its disk"
            } else {
                "give the members that the cluster began with; the log has the current ones"
            };
            let made_for = &found.initial_members;
            Err(foreign(
                path,
                format!("was made for the initial members {made_for:?}, not {members:?}: {advice}"),
            ))
        }
        Origin::FromMember { cluster, .. } if found.cluster != *cluster => Err(foreign(
            path,
            format!(
                "belongs to the cluster {:?} with the id {}, but a member says that its cluster has the id {cluster}: these \
                 are different clusters with the same name. If that cluster was rescued without this directory, or made \
                 from a snapshot, start with an empty directory",
                found.cluster_name, found.cluster
            ),
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::identity::UnfinishedTask;
    use crate::disk::MemoryDisk;

    fn expected() -> ExpectedIdentity {
        ExpectedIdentity {
            cluster_name: "doves".to_owned(),
            node: 2,
            origin: Origin::Initial(BTreeSet::from([1, 2, 3])),
            model: Model::StateMachine,
        }
    }

    fn open(
        disk: &MemoryDisk,
        expected: &ExpectedIdentity,
        incarnation: u64,
    ) -> Result<DataDirectory, StartError> {
        DataDirectory::open(Arc::new(disk.clone()), Path::new("data"), expected, incarnation)
    }

    #[test]
    fn incarnation_survives_restarts() {
        let disk = MemoryDisk::new();
        let mut directory = open(&disk, &expected(), 7).unwrap();
        assert_eq!(directory.missing_log(), IfMissing::Create);
        directory.count_start().unwrap();
        drop(directory);
        disk.crash();
        let mut directory = open(&disk, &expected(), 8).unwrap();
        assert_eq!(directory.missing_log(), IfMissing::Refuse);
        directory.count_start().unwrap();
        assert_eq!(directory.identity().id, RaftId::new(2, 7));
        assert_eq!(directory.identity().starts, 2);
    }

    #[test]
    fn directory_stays_new_until_a_start_is_counted() {
        let disk = MemoryDisk::new();
        drop(open(&disk, &expected(), 7).unwrap());
        disk.crash();
        let directory = open(&disk, &expected(), 8).unwrap();
        assert_eq!((directory.missing_log(), directory.identity().id.incarnation), (IfMissing::Create, 7));
    }

    #[test]
    fn a_restored_node_is_not_advised_to_be_the_only_initial_member() {
        let disk = MemoryDisk::new();
        let alone = ExpectedIdentity { origin: Origin::Initial(BTreeSet::from([2])), ..expected() };
        drop(open(&disk, &alone, 7).unwrap());
        let error = open(&disk, &expected(), 8).unwrap_err().to_string();
        assert!(error.contains("{2}, not {1, 2, 3}: start all nodes with --auto-join"), "{error}");
    }

    #[test]
    fn directory_of_another_node_is_refused_and_unchanged() {
        let disk = MemoryDisk::new();
        drop(open(&disk, &expected(), 7).unwrap());
        let before = identity::read(&disk, Path::new("data")).unwrap();
        let other_name = ExpectedIdentity { cluster_name: "hawks".to_owned(), ..expected() };
        let other_node = ExpectedIdentity { node: 3, ..expected() };
        let other_members =
            ExpectedIdentity { origin: Origin::Initial(BTreeSet::from([2, 3])), ..expected() };
        let other_model = ExpectedIdentity { model: Model::PrimaryBackup, ..expected() };
        for (other, words) in [
            (other_name, "\"doves\", not to \"hawks\""),
            (other_node, "node 2, not to node 3"),
            (other_members, "{1, 2, 3}, not {2, 3}"),
            (
                other_model,
                "the data directory data holds the log of a service in the state-machine model, but this node runs the \
                 primary-backup model: start it in the model that it was made for, or choose another directory",
            ),
        ] {
            let error = open(&disk, &other, 8).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
        assert_eq!(identity::read(&disk, Path::new("data")).unwrap(), before);
    }

    #[test]
    fn open_directory_is_locked() {
        let disk = MemoryDisk::new();
        let first = open(&disk, &expected(), 7).unwrap();
        assert!(matches!(open(&disk, &expected(), 8), Err(StartError::Locked { .. })));
        assert!(DataDirectory::remove(&disk, Path::new("data")).unwrap_err().to_string().contains("in use"));
        drop(first);
        open(&disk, &expected(), 8).unwrap();
    }

    #[test]
    fn foreign_directory_is_neither_used_nor_deleted() {
        let disk = MemoryDisk::new();
        disk.create_dir(Path::new("data")).unwrap();
        disk.create(Path::new("data/thesis.tex")).unwrap();
        assert!(matches!(open(&disk, &expected(), 7), Err(StartError::Foreign { .. })));
        assert!(DataDirectory::remove(&disk, Path::new("data")).is_err());
        assert_eq!(disk.list(Path::new("data")).unwrap(), ["thesis.tex"]);
    }

    #[test]
    fn lost_and_found_is_ignored() {
        let disk = MemoryDisk::new();
        disk.create_dir(Path::new("data/lost+found")).unwrap();
        drop(open(&disk, &expected(), 7).unwrap());
        DataDirectory::remove(&disk, Path::new("data")).unwrap();
    }

    #[test]
    fn remove_deletes_the_whole_directory() {
        let disk = MemoryDisk::new();
        drop(open(&disk, &expected(), 7).unwrap());
        DataDirectory::remove(&disk, Path::new("data")).unwrap();
        assert!(!disk.exists(Path::new("data")).unwrap());
    }

    #[test]
    fn remove_refuses_a_directory_with_unknown_files() {
        let disk = MemoryDisk::new();
        drop(open(&disk, &expected(), 7).unwrap());
        disk.create(Path::new("data/thesis.tex")).unwrap();
        let error = DataDirectory::remove(&disk, Path::new("data")).unwrap_err().to_string();
        assert!(error.contains("thesis.tex"), "{error}");
        open(&disk, &expected(), 8).unwrap();
    }

    #[test]
    fn a_half_deleted_directory_is_not_used_but_can_be_deleted_again() {
        let disk = MemoryDisk::new();
        drop(open(&disk, &expected(), 7).unwrap());
        disk.create_dir(Path::new("data/log")).unwrap();
        let data = Path::new("data");
        disk.rename(&data.join(IDENTITY), &data.join(IDENTITY_REMOVED)).unwrap();
        assert!(matches!(open(&disk, &expected(), 8), Err(StartError::Foreign { .. })));
        DataDirectory::remove(&disk, data).unwrap();
        open(&disk, &expected(), 8).unwrap();
    }

    #[test]
    fn a_directory_stays_in_the_model_that_it_was_made_for() {
        let disk = MemoryDisk::new();
        let primary = ExpectedIdentity { model: Model::PrimaryBackup, ..expected() };
        open(&disk, &primary, 7).unwrap().count_start().unwrap();
        disk.crash();
        let error = open(&disk, &expected(), 8).unwrap_err().to_string();
        assert!(
            error.contains("in the primary-backup model, but this node runs the state-machine"),
            "{error}"
        );
        let directory = open(&disk, &primary, 8).unwrap();
        assert_eq!((directory.identity().model, directory.identity().starts), (Model::PrimaryBackup, 1));
    }

    #[test]
    fn new_directory_adopts_the_cluster_id_of_a_member() {
        let disk = MemoryDisk::new();
        let from_member = |cluster| {
            let initial_members = BTreeSet::from([7]);
            ExpectedIdentity { origin: Origin::FromMember { cluster, initial_members }, ..expected() }
        };
        open(&disk, &from_member(ClusterId(5)), 7).unwrap().count_start().unwrap();
        for again in [
            from_member(ClusterId(5)),
            ExpectedIdentity { origin: Origin::FromDirectory, ..expected() },
            ExpectedIdentity { origin: Origin::Initial(BTreeSet::from([7])), ..expected() },
        ] {
            let directory = open(&disk, &again, 8).unwrap();
            let Identity { cluster, initial_members, starts, .. } = directory.identity();
            assert_eq!((*cluster, initial_members.clone(), *starts), (ClusterId(5), BTreeSet::from([7]), 1));
        }
        let error = open(&disk, &from_member(ClusterId(6)), 8).unwrap_err().to_string();
        assert!(error.contains("id 0000000000000005, but a member says"), "{error}");
        assert!(error.contains("has the id 0000000000000006"), "{error}");
    }

    #[test]
    fn stored_initial_members_override_those_from_a_member() {
        let disk = MemoryDisk::new();
        drop(open(&disk, &expected(), 7).unwrap());
        let cluster = ClusterId::of("doves", &BTreeSet::from([1, 2, 3]));
        let origin = Origin::FromMember { cluster, initial_members: BTreeSet::from([9]) };
        let directory = open(&disk, &ExpectedIdentity { origin, ..expected() }, 8).unwrap();
        assert_eq!(directory.identity().initial_members, BTreeSet::from([1, 2, 3]));
    }

    #[test]
    fn directory_is_not_created_if_it_must_exist() {
        let disk = MemoryDisk::new();
        let found = ExpectedIdentity { origin: Origin::FromDirectory, ..expected() };
        let refused = || open(&disk, &found, 7).unwrap_err().to_string();
        assert!(refused().contains("its cluster is unknown"), "{}", refused());
        assert!(!disk.exists(Path::new("data")).unwrap());
        disk.create_dir(Path::new("data")).unwrap();
        assert!(refused().contains("its cluster is unknown"), "{}", refused());
        assert_eq!(disk.list(Path::new("data")).unwrap(), [""; 0]);
    }

    #[test]
    fn a_cluster_without_initial_members_is_refused() {
        let disk = MemoryDisk::new();
        for origin in [
            Origin::Initial(BTreeSet::new()),
            Origin::FromMember { cluster: ClusterId(1), initial_members: BTreeSet::new() },
        ] {
            let error = open(&disk, &ExpectedIdentity { origin, ..expected() }, 7).unwrap_err();
            assert!(matches!(error, StartError::Config(_)), "{error}");
        }
        assert!(!disk.exists(Path::new("data")).unwrap());
    }

    #[test]
    fn any_stored_cluster_id_is_accepted() {
        let disk = MemoryDisk::new();
        drop(open(&disk, &expected(), 7).unwrap());
        let data = Path::new("data");
        let mut identity_file = identity::read(&disk, data).unwrap();
        identity_file.identity.cluster = ClusterId(0xfeed);
        identity::write(&disk, data, &identity_file).unwrap();
        assert_eq!(open(&disk, &expected(), 8).unwrap().identity().cluster, ClusterId(0xfeed));
    }

    #[test]
    fn unfinished_directory_is_refused_but_can_be_deleted() {
        for (unfinished, words) in [
            (UnfinishedTask::Rescue(ClusterId(5)), "has an unfinished rescue: run the rescue again"),
            (UnfinishedTask::Import, "run the import again, or delete the directory"),
        ] {
            let disk = MemoryDisk::new();
            drop(open(&disk, &expected(), 7).unwrap());
            let data = Path::new("data");
            let identity_file =
                IdentityFile { unfinished: Some(unfinished), ..identity::read(&disk, data).unwrap() };
            identity::write(&disk, data, &identity_file).unwrap();
            let error = open(&disk, &expected(), 8).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
            let error = DataDirectory::read_identity(&disk, data).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
            assert_eq!(identity::read(&disk, data).unwrap(), identity_file);
            DataDirectory::remove(&disk, data).unwrap();
        }
    }
}
