//! What the tool for backups and the archivers work with.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird_backup::Folder;
use lovebird_core::ports::runtime;
use lovebird_storage::{Disk, MemoryDisk};

use crate::check::Broken;
use crate::cluster::{Cluster, address};

const FOLDER: &str = "/backup";

/// How long the tool waits for the cluster.
const PATIENCE: Duration = Duration::from_secs(5);

pub(crate) struct Backup {
    pub(crate) disk: MemoryDisk,
    pub(crate) files: Vec<PathBuf>,
    /// Which of the run's successive clusters (*lives*) the backup was taken from, counted from 0.
    pub(crate) life: usize,
    /// The label of each group, and its last log index.
    pub(crate) ends: Vec<(String, u64)>,
}

/// The cluster as the tool with this address sees it.
pub(super) fn cluster_for(cluster: &Cluster, tool: u64) -> lovebird_backup::Cluster {
    lovebird_backup::Cluster::new(
        Arc::new(cluster.world().transport(tool)),
        shuffled_addresses(cluster),
        PATIENCE,
    )
}

/// A new disk, and an empty folder on it.
pub(crate) fn empty_folder() -> Result<(MemoryDisk, Folder), Broken> {
    let disk = MemoryDisk::new();
    disk.create_dir(Path::new(FOLDER))?;
    disk.sync_dir(Path::new("/"))?;
    let folder = Folder::new(Arc::new(disk.clone()), FOLDER);
    Ok((disk, folder))
}

/// The addresses of all nodes, from a random one on.
pub(crate) fn shuffled_addresses(cluster: &Cluster) -> Vec<String> {
    let mut nodes = cluster.ids();
    let first = runtime::random_u64() as usize % nodes.len();
    nodes.rotate_left(first);
    nodes.into_iter().map(address).collect()
}
