//! Writes the snapshots of the new cluster, as a [`Plan`] says. The errors are sentences.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::{StreamExt, stream};
use lovebird_core::format::directory::{DIRECTORY_GROUP, FEEDS_NAME, JOBS_NAME, KAFKA_NAME};
use lovebird_core::ports::runtime::Worker;
use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotStore};
use lovebird_core::ports::transport::backups::End;
use lovebird_core::reshape::{self, Folders, StateKind, Way};
use lovebird_feeds::reshape::Move;
use lovebird_storage::rescue::tail;
use lovebird_storage::snapshot::inspect::open_snapshot;
use lovebird_storage::{SnapshotDirectory, SnapshotOptions};
use tokio::sync::oneshot;

use super::files::{NEW, Paths, Snapshots, StoreFolder, Workspace, cannot};
use super::plan::{Child, Plan};
use super::unsynced::Unsynced;
use crate::settings::Config;
use crate::shards::GroupId;

/// So many stores are built at the same time, at most. Each takes the room of its parent, and of a child.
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

/// Divides the children into runs of siblings. A run unpacks its parent once, so a parent gets several runs only to
/// keep `threads` busy.
fn siblings(children: Vec<Child>, threads: usize) -> Vec<Vec<Child>> {
    let mut by_parent = BTreeMap::<GroupId, Vec<Child>>::new();
    for child in children {
        by_parent.entry(child.parent).or_default().push(child);
    }
    let runs_per_parent = threads.div_ceil(by_parent.len().max(1));
    let runs = by_parent.values().flat_map(|all| all.chunks(all.len().div_ceil(runs_per_parent)));
    runs.map(<[Child]>::to_vec).collect()
}

#[derive(Clone)]
pub(super) struct Conversion {
    pub(super) plan: Arc<Plan>,
    pub(super) old: Arc<Snapshots>,
    pub(super) workspace: Arc<Workspace>,
    /// The time of the backup's cut, in nanoseconds since the Unix epoch.
    pub(super) cut_time: u64,
    /// The memory for idempotency keys that each byte of the sessions in a new snapshot gets.
    key_room: f64,
}

impl Conversion {
    pub(super) fn new(
        plan: Arc<Plan>,
        old: Arc<Snapshots>,
        workspace: Arc<Workspace>,
        cut_time: u64,
        config: &Config,
    ) -> Conversion {
        let copies = |group| plan.children.iter().filter(|child| child.parent == group).count().max(1) as u64;
        // A file that does not open fails the conversion later.
        let sizes = old
            .paths
            .keys()
            .filter_map(|group| Some(old.open(*group).ok()?.meta().sessions_bytes * copies(*group)));
        let key_room = reshape::key_memory(config.key_memory_bytes) as f64 / sizes.sum::<u64>().max(1) as f64;
        Conversion { plan, old, workspace, cut_time, key_room }
    }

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

        let (count, done) = (children.len(), AtomicUsize::new(0));
        let show = |label: &str| {
            let done = done.fetch_add(1, Ordering::Relaxed) + 1;
            progress(&format!("Converted group {label}: {done} of {count}."));
        };
        let runs = siblings(children, cores.min(at_once));
        let runs: Vec<_> = runs.into_iter().map(|run| self.write_siblings(folder, run, &show)).collect();
        let mut writing = stream::iter(runs).buffer_unordered(at_once);
        let mut written = Paths::new();
        while let Some(paths) = writing.next().await.transpose()? {
            written.extend(paths);
        }
        Ok(written)
    }

    /// Writes children of one parent in turn. Each hands the parent's store to the next, unless it has changed that store.
    async fn write_siblings(
        &self,
        folder: &Path,
        children: Vec<Child>,
        show: &(dyn Fn(&str) + Sync),
    ) -> Result<Paths, String> {
        let (mut written, mut unpacked) = (Paths::new(), None);
        for child in children {
            let (this, folder, group, label) =
                (self.clone(), folder.to_owned(), child.group, child.label.clone());
            let (path, left) = on_worker(move || this.write_child(&folder, &child, unpacked)).await?;
            written.insert(group, path);
            unpacked = left;
            show(&label);
        }
        if let Some(unpacked) = unpacked {
            on_worker(move || unpacked.remove()).await?;
        }
        Ok(written)
    }

    /// `unpacked` has the parent's store, if a sibling has left it. Returns the same for the next sibling.
    fn write_child(
        &self,
        folder: &Path,
        child: &Child,
        unpacked: Option<StoreFolder>,
    ) -> Result<(PathBuf, Option<StoreFolder>), String> {
        let create =
            |name| StoreFolder::create(&self.workspace, folder.join(format!("{name}-{}", child.group)));
        let has_parent = unpacked.is_some();
        let (unpacked, own) = (unpacked.map_or_else(|| create("parent"), Ok)?, create("store")?);
        let folders = Folders { parent: unpacked.path(), has_parent, child: own.path() };
        let parent = self.old.open(child.parent)?;
        let key_bytes = (parent.meta().sessions_bytes as f64 * self.key_room) as u64;
        let mut way = Way::InPlace;
        let written = self.write(folder, child.group, |store| {
            way = reshape::write_child(
                &parent,
                (child.group, child.share),
                key_bytes,
                (child.make)(),
                folders,
                store,
            )?;
            Ok(())
        });
        let path = written.map_err(|reason| format!("group {}: {reason}", child.label))?;
        own.remove()?;
        match way {
            Way::Copied { is_parent_reusable: true } => Ok((path, Some(unpacked))),
            _ => unpacked.remove().map(|()| (path, None)),
        }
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
        let disk = Unsynced::over(&self.workspace.disk);
        let store = SnapshotDirectory::open(disk.clone(), folder, group, SnapshotOptions::default());
        fill(&*store.map_err(cannot("write into", folder))?)?;
        let folder = folder.join(format!("group-{group}"));
        let finish = || {
            let name = self.workspace.disk.list(&folder)?.pop().ok_or(io::ErrorKind::NotFound)?;
            let path = folder.join(name);
            let end = End::of(open_snapshot(&*self.workspace.disk, &path)?.meta());
            tail::write_empty(&*disk, &path, end, self.cut_time).map(|()| path)
        };
        finish().map_err(cannot("write into", &folder))
    }
}
