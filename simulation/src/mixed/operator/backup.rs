//! Takes a backup of all groups, as `lovebird export` does.

use std::path::PathBuf;
use std::time::Duration;

use lovebird_backup::back_up;
use lovebird_core::ports::runtime;
use lovebird_storage::rescue::verify_groups;

use crate::check::Invariant;
use crate::cluster::OPERATOR;
use crate::mixed::scene::{Broken, Scene};
use crate::mixed::tools::{Backup, cluster_for, empty_folder};
use crate::world::true_time;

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
        if !cast.lineage(cast.life()).is_uneven {
            let instants = cast.instants(cast.life());
            let checked = match instants.is_complete(&ends, began) {
                true => instants.check(&ends, None),
                false => Err(format!("the backup with {ends:?} lacks a record from before its start").into()),
            };
            scene.judge(Invariant::History, checked);
        }
        scene.backups.borrow_mut().push(Backup { disk, files, life: cast.life(), ends }.into());
        Ok(())
    }
}
