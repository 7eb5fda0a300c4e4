//! Opens a node's data directory on the local disk.

use std::path::Path;
use std::sync::Arc;

use lovebird_core::error::StartError;
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::metadata_store::{Metadata, MetadataStore};
use lovebird_core::ports::snapshot_store::SnapshotStore;
use lovebird_storage::repair::OpenFiles;
use lovebird_storage::{
    DataDirectory, ExpectedIdentity, GroupFiles, Log, LogOptions, RealDisk, SnapshotDirectory,
    SnapshotOptions,
};

use super::GROUP;

type Storage = (DataDirectory, Log, Arc<dyn SnapshotStore>, Arc<dyn GroupStores>, Arc<OpenFiles>);

pub(super) fn open_storage(
    path: &Path,
    expected: &ExpectedIdentity,
    incarnation: u64,
    cluster_key: u64,
    snapshot_options: SnapshotOptions,
) -> Result<Storage, StartError> {
    let disk = Arc::new(RealDisk);
    let mut directory = DataDirectory::open(disk.clone(), path, expected, incarnation)?;
    if cluster_key != 0 {
        let store = directory.metadata();
        let known = store.load().map_err(StartError::Storage)?;
        store.save(&Metadata { cluster_key, ..known }).map_err(StartError::Storage)?;
    }
    let options = LogOptions { missing: directory.missing_log(), ..LogOptions::default() };
    let log = Log::open(disk.clone(), &path.join("log"), &options).map_err(StartError::Storage)?;
    let snapshots = SnapshotDirectory::open(disk.clone(), &path.join("snapshots"), GROUP, snapshot_options)
        .map_err(StartError::Storage)?;
    directory.count_start()?;
    let medium = OpenFiles::new(disk.clone(), path, Some(directory.identity().clone()), log.clone());
    let groups = GroupFiles::new(log.clone(), disk, &path.join("snapshots"), snapshot_options);
    Ok((directory, log, snapshots, Arc::new(groups), Arc::new(medium)))
}
