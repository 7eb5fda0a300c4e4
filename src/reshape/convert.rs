//! Writes the snapshots of the new cluster, as a [`Plan`] says. The errors are sentences.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use lovebird_core::format::directory::{DIRECTORY_GROUP, FEEDS_NAME, JOBS_NAME, KAFKA_NAME};
use lovebird_core::ports::runtime::Worker;
use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotStore};
use lovebird_core::ports::transport::backups::End;
use lovebird_core::reshape::{self, StateKind};
use lovebird_feeds::reshape::Move;
use lovebird_storage::disk::ScratchFolder;
use lovebird_storage::rescue::tail;
use lovebird_storage::snapshot::inspect::open_snapshot;
use lovebird_storage::{SnapshotDirectory, SnapshotOptions};
use tokio::sync::oneshot;

use super::files::{NEW, Paths, Snapshots, Workspace, cannot};
use super::plan::{Child, Plan};
use crate::GroupId;

/// So many stores are built at the same time, at most. Each takes the room of its parent.
const STORES_AT_ONCE: usize = 4;

/// Reads a state of the given version, and writes the new one.
type Rewrite<'a> = &'a dyn Fn(u32, &mut dyn Read, &mut dyn Write) -> io::Result<()>;

/// Runs the user's code on a thread whose stack is as large as on a node.
pub(super) async fn on_worker<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (done, result) = oneshot::channel();
    let worker =
        Worker::try_start("lovebird-reshape").map_err(|error| format!("cannot start a thread: {error}"))?;
    worker.submit(move || drop(done.send(work())));
    result.await.unwrap_or_else(|_| Err("the program has panicked".to_owned()))
}

#[derive(Clone)]
pub(super) struct Conversion {
    pub(super) plan: Arc<Plan>,
    pub(super) old: Arc<Snapshots>,
    pub(super) workspace: Arc<Workspace>,
    /// The time of the backup's cut, in nanoseconds since the Unix epoch.
    pub(super) cut_time: u64,
}

impl Conversion {
    /// The old groups that lose their logs. Their snapshots must have all their records.
    pub(super) fn replaced(&self) -> BTreeSet<GroupId> {
        let parents = self.plan.children.iter().map(|child| child.parent);
        parents.chain(self.jobs().map(|(_, group)| group)).chain(self.libraries()).collect()
    }

    /// The groups of the jobs that get new lanes, each with its name.
    fn jobs(&self) -> impl Iterator<Item = (&String, GroupId)> {
        let names = self.plan.old.live_names().filter(|(text, _)| self.plan.feeds.rewrites_job(text));
        names.flat_map(|(text, name)| name.groups().map(move |group| (text, group)))
    }

    fn libraries(&self) -> impl Iterator<Item = GroupId> {
        [FEEDS_NAME, JOBS_NAME, KAFKA_NAME].into_iter().filter_map(|name| self.plan.group_of(name))
    }

    /// Converts the first child of each name.
    pub(super) async fn try_out(&self) -> Result<Snapshots, String> {
        let folder = self.workspace.fresh(NEW)?;
        let children = self.plan.children.iter().filter(|child| child.is_first).cloned().collect();
        let paths = self.write_children(&folder, children, &|_| ()).await?;
        Ok(Snapshots { disk: self.workspace.disk.clone(), paths })
    }

    /// Returns the snapshots of all new groups. `offsets` is the new state of Kafka's offsets, if it changes.
    pub(super) async fn run(
        &self,
        offsets: Option<Vec<u8>>,
        progress: &(dyn Fn(&str) + Sync),
    ) -> Result<Snapshots, String> {
        let folder = self.workspace.fresh(NEW)?;
        let children = self.write_children(&folder, self.plan.children.clone(), progress).await?;
        let this = self.clone();
        let others = on_worker(move || this.write_others(&folder, offsets)).await?;

        let mut new = Snapshots::clone(&self.old);
        new.paths.retain(|group, _| self.plan.children.iter().all(|child| child.parent != *group));
        new.paths.extend(children.into_iter().chain(others));
        Ok(new)
    }

    async fn write_children(
        &self,
        folder: &Path,
        children: Vec<Child>,
        progress: &(dyn Fn(&str) + Sync),
    ) -> Result<Paths, String> {
        // A state in memory may fill the machine by itself.
        let is_on_disk = |child: &Child| {
            self.old
                .open(child.parent)
                .is_ok_and(|file| matches!(reshape::kind_of(&file), Ok(StateKind::Store(_))))
        };
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let at_once = if children.iter().all(is_on_disk) { (2 * cores).min(STORES_AT_ONCE) } else { 1 };

        let count = children.len();
        let write = |child: Child| {
            let (this, folder) = (self.clone(), folder.to_owned());
            on_worker(move || this.write_child(&folder, &child).map(|path| (child, path)))
        };
        let mut writing = stream::iter(children).map(write).buffer_unordered(at_once);
        let mut written = Paths::new();
        while let Some((child, path)) = writing.next().await.transpose()? {
            written.insert(child.group, path);
            progress(&format!("Converted group {}: {} of {count}.", child.label, written.len()));
        }
        Ok(written)
    }

    fn write_child(&self, folder: &Path, child: &Child) -> Result<PathBuf, String> {
        let scratch = folder.join(format!("store-{}", child.group));
        self.workspace.disk.create_dir(&scratch).map_err(cannot("create", &scratch))?;
        // A database cannot use a simulated disk.
        let real = self.workspace.disk.is_simulated().then(ScratchFolder::create).transpose();
        let real = real.map_err(|error| format!("cannot create a temporary folder: {error}"))?;
        let store_folder = real.as_ref().map_or(&*scratch, AsRef::as_ref);
        let parent = self.old.open(child.parent)?;
        let written = self.write(folder, child.group, |store| {
            reshape::write_child(&parent, (child.group, child.share), (child.make)(), store_folder, store)
        });
        let removed = self.workspace.remove(&scratch);
        let path = written.map_err(|reason| format!("group {}: {reason}", child.label))?;
        removed.map(|()| path)
    }

    /// Writes the groups that know of the reshaped ones: the directory, the feeds, the jobs and Kafka's offsets.
    fn write_others(&self, folder: &Path, offsets: Option<Vec<u8>>) -> Result<Paths, String> {
        let Plan { feeds, new, moves, .. } = &*self.plan;
        let mut written = Paths::new();
        let mut rewrite = |group: GroupId, change: Rewrite<'_>| {
            let (old, label) = (self.old.open(group)?, self.plan.old.label(group));
            let failed = |error| format!("cannot convert group {label}: {error}");
            let path =
                self.write(folder, group, |store| reshape::rewrite(&old, store, change).map_err(failed))?;
            written.insert(group, path);
            Ok::<(), String>(())
        };
        for (name, group) in self.jobs() {
            let scratch = folder.join(format!("store-{group}"));
            self.workspace.disk.create_dir(&scratch).map_err(cannot("create", &scratch))?;
            let rewritten = rewrite(group, &|_, old, out| feeds.rewrite_job(name, &scratch, old, out));
            rewritten.and(self.workspace.remove(&scratch))?;
        }
        if let Some(group) = self.plan.group_of(FEEDS_NAME) {
            rewrite(group, &|version, old, out| feeds.rewrite_registry(version, old, out))?;
        }
        if let Some(group) = self.plan.group_of(JOBS_NAME) {
            rewrite(group, &|version, old, out| feeds.rewrite_catalog(version, old, out))?;
        }
        if let Some((group, offsets)) = self.plan.group_of(KAFKA_NAME).zip(offsets) {
            rewrite(group, &|_, _, out| out.write_all(&offsets))?;
        }
        if moves.iter().any(Move::changes_lanes) {
            // A directory that has deleted a name must keep the version that allows this.
            let like = self.old.open(if self.old.paths.contains_key(&DIRECTORY_GROUP) {
                DIRECTORY_GROUP
            } else {
                0
            })?;
            let write = |store: &dyn SnapshotStore| {
                reshape::write_directory(new, like.meta(), store)
                    .map_err(|error| format!("cannot write the directory: {error}"))
            };
            written.insert(DIRECTORY_GROUP, self.write(folder, DIRECTORY_GROUP, write)?);
        }
        Ok(written)
    }

    /// Lets `fill` write one snapshot, makes it a part of the cut, and returns its path.
    fn write(
        &self,
        folder: &Path,
        group: GroupId,
        fill: impl FnOnce(&dyn SnapshotStore) -> Result<(), String>,
    ) -> Result<PathBuf, String> {
        let store =
            SnapshotDirectory::open(self.workspace.disk.clone(), folder, group, SnapshotOptions::default());
        fill(&*store.map_err(cannot("write into", folder))?)?;
        let folder = folder.join(format!("group-{group}"));
        let finish = || {
            let name = self.workspace.disk.list(&folder)?.pop().ok_or(io::ErrorKind::NotFound)?;
            let path = folder.join(name);
            let end = End::of(open_snapshot(&*self.workspace.disk, &path)?.meta());
            tail::write_empty(&*self.workspace.disk, &path, end, self.cut_time).map(|()| path)
        };
        finish().map_err(cannot("write into", &folder))
    }
}
