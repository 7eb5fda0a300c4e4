//! Takes a backup of all groups, as `lovebird export` does.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird_backup::{Folder, back_up};
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime;
use lovebird_storage::rescue::verify_groups;
use lovebird_storage::{Disk, MemoryDisk};

use crate::check::Invariant;
use crate::cluster::{Cluster, OPERATOR};
use crate::mixed::check::lives::Ends;
use crate::mixed::diary::NAME;
use crate::mixed::scene::{Broken, Scene, shuffled_addresses};
use crate::plan::FIRST_NAMED_GROUP;
use crate::world::true_time;

const FOLDER: &str = "/backup";

/// How long the tool waits for the cluster.
const PATIENCE: Duration = Duration::from_secs(5);

pub(crate) struct Backup {
    pub(crate) disk: MemoryDisk,
    pub(crate) files: Vec<PathBuf>,
    /// The number of its life.
    pub(crate) life: usize,
    /// The label of each group, and its last log index.
    pub(crate) ends: Vec<(String, u64)>,
}

impl Backup {
    /// Takes a backup, checks it, and keeps it for a restore. The tool may fail, and is killed after `time`.
    pub(crate) async fn take(scene: &Scene, time: Duration) -> Result<(), Broken> {
        let began = true_time();
        let forks = || scene.cast.as_ref().map(|cast| cast.forks());
        let forks_before = forks();
        let (disk, folder) = empty_folder()?;
        let cluster = cluster_for(&scene.cluster, OPERATOR);
        let taken = match runtime::timeout(time, Box::pin(back_up(&cluster, &folder, |_, _| {}))).await {
            Ok(Ok(taken)) => taken,
            failed => {
                scene.checker.record("unfinished backups", format_args!("{:?}", failed.map(Result::err)));
                return Ok(());
            }
        };
        // A finished backup survives a power loss.
        disk.crash();
        let ends: Vec<_> = taken.groups.iter().map(|group| (group.label.clone(), group.index)).collect();
        scene.checker.record("finished backups", format_args!("{ends:?}"));
        let files: Vec<PathBuf> = taken.groups.into_iter().map(|group| group.snapshot).collect();
        verify_groups(&disk, &files)?;

        let Some(cast) = scene.cast.as_ref().filter(|_| forks() == forks_before) else { return Ok(()) };
        if let Some(diaries) = &scene.diaries {
            let ends = ends_of(&ends);
            diaries.judge(Invariant::History, 0, |lives| match lives.present() {
                life if life.is_uneven || life.is_complete(&ends, began) => life.check_instant(&ends, None),
                _ => Err(format!("the backup with {ends:?} lacks a row from before its start").into()),
            });
        }
        scene.backups.borrow_mut().push(Backup { disk, files, life: cast.life(), ends }.into());
        Ok(())
    }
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

/// The ends of the first group and of the shards, among groups with these labels.
pub(crate) fn ends_of(groups: &[(String, u64)]) -> Ends {
    let id_of = |label: &str| match label.split_once('/') {
        Some((NAME, number)) => Some(FIRST_NAMED_GROUP + number.parse::<GroupId>().ok()?),
        _ => (label == "0").then_some(0),
    };
    groups.iter().filter_map(|(label, index)| Some((id_of(label)?, *index))).collect()
}
