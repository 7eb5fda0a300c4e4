//! Takes a backup of all groups, and restores it after all disks are lost.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird_backup::{Cluster, Folder, back_up};
use lovebird_core::format::identity::{ClusterId, NodeId};
use lovebird_core::ports::runtime;
use lovebird_core::service::Model;
use lovebird_storage::rescue::{Import, import_groups};
use lovebird_storage::{Disk, MemoryDisk};

use super::Broken;
use super::machine::Arguments;
use super::rescue::grow_from;
use super::world::{CLUSTER, StoryWorld};
use crate::cluster::address;
use crate::lock;

/// The tool's id in the network.
pub(super) const BACKUP_TOOL: u64 = 98;

const FOLDER: &str = "/backup";

/// How long the tool waits for the cluster.
const PATIENCE: Duration = Duration::from_secs(5);

/// All replies of the old cluster arrive within this time.
const DOWNTIME: Duration = Duration::from_secs(1);

pub(super) struct Backup {
    disk: MemoryDisk,
    files: Vec<PathBuf>,
    /// Number of replies before the backup began.
    replies: usize,
}

impl Backup {
    /// Takes a backup as the tool does, which gets the addresses of `sources`.
    pub(super) async fn take(world: &StoryWorld, sources: &[NodeId]) -> Result<Backup, Broken> {
        let replies = lock(&world.oracle).replies();
        let (disk, folder) = empty_folder()?;
        let taken = Box::pin(back_up(&cluster_at(world, sources), &folder, |_, _| {})).await;
        let taken = taken.inspect_err(|error| world.journal.record("failed backups", error))?;
        // A finished backup survives a power loss.
        disk.crash();
        Ok(Backup { disk, files: taken.groups.into_iter().map(|group| group.snapshot).collect(), replies })
    }

    /// Ends the cluster, and begins a new one on `node`. The clients keep running.
    pub(super) async fn restore(self, world: &Arc<StoryWorld>, node: NodeId) -> Result<(), Broken> {
        end_cluster(world).await;
        lock(&world.oracle).forget_after(self.replies);
        import_on(world, node, &self.disk, &self.files).await
    }
}

/// The cluster as the tool sees it, given the addresses of these nodes.
pub(super) fn cluster_at(world: &StoryWorld, nodes: &[NodeId]) -> Cluster {
    Cluster::new(
        Arc::new(world.transport(BACKUP_TOOL)),
        nodes.iter().copied().map(address).collect(),
        PATIENCE,
    )
}

/// A new disk, and an empty folder on it.
pub(super) fn empty_folder() -> Result<(MemoryDisk, Folder), Broken> {
    let disk = MemoryDisk::new();
    disk.create_dir(Path::new(FOLDER))?;
    disk.sync_dir(Path::new("/"))?;
    let folder = Folder::new(Arc::new(disk.clone()), FOLDER);
    Ok((disk, folder))
}

/// Kills all nodes, and waits until their last messages have arrived.
pub(super) async fn end_cluster(world: &StoryWorld) {
    world.kill_all();
    runtime::sleep(DOWNTIME).await;
}

/// Imports the files on an empty disk of `node`, and grows a new cluster from there.
pub(super) async fn import_on(
    world: &Arc<StoryWorld>,
    node: NodeId,
    disk: &MemoryDisk,
    files: &[PathBuf],
) -> Result<(), Broken> {
    world.journal.record("restores", format!("on node {node}"));
    let import = Import {
        cluster: ClusterId(runtime::random_u64()),
        cluster_name: CLUSTER.to_owned(),
        node,
        incarnation: runtime::random_u64(),
        address: address(node),
        model: Model::StateMachine,
    };
    let machine = world.machine(node);
    machine.disk.wipe();
    import_groups(disk, files, Arc::new(machine.disk.clone()), &machine.path, &import)?;
    *lock(&machine.arguments) = Arguments::Peers(vec![node]);
    grow_from(world, node).await
}
