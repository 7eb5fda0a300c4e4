//! Takes a backup of all groups, and restores it after all disks are lost.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::format::identity::{ClusterId, GroupId, NodeId};
use lovebird_core::ports::runtime;
use lovebird_core::service::Model;
use lovebird_storage::rescue::{Import, import_groups};
use lovebird_storage::snapshot::inspect::{Depth, inspect_file};
use lovebird_storage::{Disk, MemoryDisk};

use super::Broken;
use super::machine::Arguments;
use super::rescue::grow_from;
use super::world::{CLUSTER, StoryWorld};
use crate::cluster::address;
use crate::lock;

const FOLDER: &str = "/backup";
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// All replies of the old cluster arrive within this time.
const DOWNTIME: Duration = Duration::from_secs(1);

pub(super) struct Backup {
    disk: MemoryDisk,
    files: Vec<PathBuf>,
    /// Number of replies before the backup began.
    replies: usize,
}

impl Backup {
    /// Takes each group from the first of `sources` that delivers it.
    pub(super) async fn take(world: &StoryWorld, sources: &[NodeId]) -> Result<Backup, Broken> {
        let mut backup =
            Backup { disk: MemoryDisk::new(), files: Vec::new(), replies: lock(&world.oracle).replies() };
        backup.disk.create_dir(Path::new(FOLDER))?;
        'groups: for group in world.groups() {
            for node in sources {
                match runtime::timeout(EXPORT_TIMEOUT, backup.export(world, *node, group)).await {
                    Ok(Ok(())) => continue 'groups,
                    failed => world.journal.record("failed exports", format!("node {node}: {failed:?}")),
                }
            }
            return Err(format!("no node exports group {group}").into());
        }
        Ok(backup)
    }

    async fn export(&mut self, world: &StoryWorld, node: NodeId, group: GroupId) -> Result<(), Broken> {
        let mut export = world.operator(&[node]).for_group(group).export_acknowledged().await?;
        let path = Path::new(FOLDER).join(format!("group-{group}-of-{node}.snapshot"));
        let file = self.disk.create(&path)?;
        while let Some(piece) = export.next().await {
            file.write_at(file.len()?, &piece?.bytes)?;
        }
        inspect_file(&self.disk, &path, Depth::Everything)?;
        self.files.push(path);
        Ok(())
    }

    /// Ends the cluster, and begins a new one on `node`. The clients keep running.
    pub(super) async fn restore(self, world: &Arc<StoryWorld>, node: NodeId) -> Result<(), Broken> {
        world.kill_all();
        runtime::sleep(DOWNTIME).await;
        lock(&world.oracle).forget_after(self.replies);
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
        import_groups(&self.disk, &self.files, Arc::new(machine.disk.clone()), &machine.path, &import)?;
        *lock(&machine.arguments) = Arguments::Peers(vec![node]);
        grow_from(world, node).await
    }
}
