//! Opens a node's data directory.

use std::sync::Arc;

use lovebird_core::error::StartError;
use lovebird_core::ports::log_store::LogStore;
use lovebird_core::ports::metadata_store::{Metadata, MetadataStore};
use lovebird_core::ports::snapshot_store::SnapshotStore;
use lovebird_storage::log::keep_room_for_start;
use lovebird_storage::repair::OpenFiles;
use lovebird_storage::{
    DataDirectory, ExpectedIdentity, GroupFiles, Log, SnapshotDirectory, SnapshotOptions,
};

use super::{FIRST_GROUP, Host};

/// The open files of a node.
pub struct Storage {
    /// The locked data directory.
    pub directory: DataDirectory,
    /// The log that all groups share.
    pub log: Log,
    /// The first group's part of that log.
    pub first_log: Arc<dyn LogStore>,
    /// The logs and snapshots of the further groups.
    pub groups: Arc<GroupFiles>,
    /// The snapshots of the first group.
    pub(super) snapshots: Arc<dyn SnapshotStore>,
    /// All files, as the scrub and the repairs see them.
    pub(super) medium: Arc<OpenFiles>,
}

impl Host {
    /// Opens the data directory, or creates it. `cluster_key` is 0 unless another node has told the key.
    pub(super) async fn open_storage(
        &self,
        expected: ExpectedIdentity,
        cluster_key: u64,
    ) -> Result<Storage, StartError> {
        let platform = self.platform.clone();
        let incarnation = platform.new_incarnation();
        let options = SnapshotOptions { compression: self.config.compression };
        self.on_disk(move |disk, path| {
            let mut directory = DataDirectory::open(disk.clone(), path, &expected, incarnation)?;
            if cluster_key != 0 {
                let store = directory.metadata();
                let known = store.load().map_err(StartError::Storage)?;
                store.save(&Metadata { cluster_key, ..known }).map_err(StartError::Storage)?;
            }
            let log =
                platform.open_log(&path.join("log"), directory.missing_log()).map_err(StartError::Storage)?;
            let snapshot_dir = path.join("snapshots");
            let snapshots = SnapshotDirectory::open(disk.clone(), &snapshot_dir, FIRST_GROUP, options)
                .map_err(StartError::Storage)?;
            // The log exists now. From here on, a start that finds none knows that it was lost.
            directory.count_start()?;
            keep_room_for_start(&*disk, &path.join("log"));
            let medium = OpenFiles::new(disk.clone(), path, Some(directory.identity().clone()), log.clone());
            let groups = GroupFiles::new(log.clone(), disk, &snapshot_dir, options);
            Ok(Storage {
                directory,
                first_log: log.group(FIRST_GROUP),
                log,
                groups: Arc::new(groups),
                snapshots,
                medium: Arc::new(medium),
            })
        })
        .await
    }
}
