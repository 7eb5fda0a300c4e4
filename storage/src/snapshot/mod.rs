//! Snapshot files. Each group has a directory, and each snapshot is one file in it. Each group keeps its two newest snapshots, and
//! those that its history needs.
//!
//! # How a snapshot is written
//!
//! A snapshot comes from this node's state machine (module `write`) or from another node (module `receive`). The node writes it in chunks
//! of 1 MiB to a file with a temporary name (module `partial`). The file is synced every few megabytes, so that no single sync delays the
//! log for long. At the end the file is synced and renamed, and its directory is synced. After that, readers can see the new snapshot, and
//! older snapshots are removed. The module `format` describes the bytes of a file. The module `compression` compresses and decompresses
//! chunks. The modules `chunk` and `file` read snapshots.
//!
//! # Invariants
//!
//! 1. A file with a final name is complete. Its header, chunks and footer were already durable when it got this name.
//! 2. A snapshot from another node is verified completely before it gets a final name.
//! 3. A reader or a writer of a snapshot keeps only one chunk and its compressed form in memory.
//! 4. Each file contains its format version. So a node can read every file, even if another node wrote the file with different options.
//! 5. A reader that has opened a file can still read it after the file was removed or replaced.
//! 6. After [`SnapshotStore::close`] has returned, the directory does not change any more. Even an unfinished write of a snapshot cannot
//!    change it (module `close_gate`).
//!
//! # What is not here
//!
//! A node removes incomplete files when it starts. So after a restart of the process, a transfer starts again from the beginning. This
//! module does not decide when to take a snapshot, and it does not purge the log.

mod compression;

mod format;

mod chunk;

mod close_gate;
mod partial;
mod receive;
mod write;

mod file;
pub(crate) mod damage;

// Read-only access for tools.
pub mod inspect;
#[doc(hidden)]
pub mod rewrite;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use lovebird_core::collections::SharedSort;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::medium::ADVICE;
use lovebird_core::ports::past::Base;
use lovebird_core::ports::runtime;
use lovebird_core::ports::snapshot_store::{
    SnapshotFile, SnapshotId, SnapshotMeta, SnapshotReceiver, SnapshotStore, SnapshotWriter,
};
use lovebird_core::ports::store_folders::StoreFolders;

use crate::disk::{Disk, DiskFile, list_own};
use crate::stores::{self, GroupStore};
use crate::sync::lock;
use close_gate::CloseGate;
pub use compression::Compression;
use file::OpenSnapshot;
use partial::PartialFile;
use receive::{FileReceiver, PartialTransfer};
use write::ChunkWriter;

/// Number of finished snapshots to keep. These are the newest one and the one before it. A peer may still be receiving the older one.
const RETAINED_SNAPSHOTS: usize = 2;

const SUFFIX: &str = ".snapshot";
const PARTIAL_SUFFIX: &str = ".partial";

/// Options for snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotOptions {
    /// Compression of the chunks in new files. This option does not change existing files, or files from other nodes.
    pub compression: Compression,
}

/// The snapshots of one group in a directory. All clones are handles of the same directory.
#[derive(Clone)]
pub struct SnapshotDirectory(Arc<Files>);

struct Files {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    group: GroupId,
    options: SnapshotOptions,
    /// Whether [`SnapshotDirectory::open_lazily`] has opened the directory.
    is_lazy: bool,
    /// Whether the first write has created a lazily opened directory and made its name durable.
    is_created: AtomicBool,
    /// Every change of the directory needs the permission of this gate.
    gate: Arc<CloseGate>,
    /// Finished files, oldest first.
    finished: Mutex<Vec<Finished>>,
    /// A copy of the descriptions in `finished`. Nobody holds this lock while waiting for the disk.
    listed: Mutex<Vec<Base>>,
    /// The argument of the last [`SnapshotStore::keep_from`].
    kept_from: AtomicU64,
    transfer: Mutex<Option<PartialTransfer>>,
    /// A random number that is part of all temporary names. It is different each time the directory is opened, so no temporary name is used
    /// again.
    name_prefix: u64,
    /// Number for the next temporary name. It increases, so that two files never have the same temporary name.
    next_partial: AtomicU64,
}

/// A finished file.
struct Finished {
    last: EntryId,
    base: Base,
    /// `None` in a lazily opened directory, and for all but the newest files. Thousands of groups or a long history must not keep
    /// thousands of files open.
    open: Option<Arc<OpenSnapshot>>,
}

impl SnapshotDirectory {
    /// Opens the snapshots of `group`, in a subdirectory of `dir`. Removes unfinished files.
    ///
    /// # Errors
    /// - Errors of the disk.
    /// - `InvalidData` if the newest file is damaged. This node may have no other copy of the data, because the log may be purged up to
    ///   this snapshot.
    /// - `InvalidData` if the directory holds a file that is not a snapshot of this group.
    /// - `Unsupported` if a newer version wrote a file.
    ///
    /// An older file that cannot be read does not cause an error. Such a file is removed, because the newest snapshot is sufficient.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        group: GroupId,
        options: SnapshotOptions,
    ) -> io::Result<Arc<dyn SnapshotStore>> {
        // A directory that is created as a parent would not be private.
        if !disk.exists(dir)? {
            disk.create_dir(dir)?;
        }
        let dir = group_dir(dir, group);
        disk.create_dir(&dir)?;
        let mut files = Files::new(disk, dir, group, options);
        files.load()?;
        Ok(Arc::new(SnapshotDirectory(Arc::new(files))))
    }

    /// Like [`SnapshotDirectory::open`], but for one of thousands of groups. The first snapshot creates the group's subdirectory. A file is
    /// open only while a caller has a handle of it.
    pub(crate) fn open_lazily(
        disk: Arc<dyn Disk>,
        dir: &Path,
        group: GroupId,
        options: SnapshotOptions,
    ) -> io::Result<Arc<dyn SnapshotStore>> {
        let mut files = Files::new(disk, group_dir(dir, group), group, options);
        files.is_lazy = true;
        // The name of the subdirectory needs no sync here. It was durable before the first file in it was created.
        if files.disk.exists(&files.dir)? {
            files.load()?;
        }
        Ok(Arc::new(SnapshotDirectory(Arc::new(files))))
    }
}

impl Files {
    fn new(disk: Arc<dyn Disk>, dir: PathBuf, group: GroupId, options: SnapshotOptions) -> Files {
        let (gate, finished, listed, transfer, next_partial, is_created) = Default::default();
        let (name_prefix, is_lazy) = (runtime::random_u64(), false);
        Files {
            disk,
            dir,
            group,
            options,
            is_lazy,
            is_created,
            gate,
            finished,
            listed,
            kept_from: AtomicU64::new(u64::MAX),
            transfer,
            name_prefix,
            next_partial,
        }
    }

    /// Removes unfinished files, and opens the finished ones.
    fn load(&mut self) -> io::Result<()> {
        let (disk, dir, group) = (&self.disk, &self.dir, self.group);
        for path in &unfinished(&**disk, dir)? {
            lovebird_core::sometimes!("a snapshot that was left unfinished is removed at open");
            disk.remove(path)?;
        }
        // An earlier process may have ended between the rename of a snapshot and the sync. The node will purge its log up to this snapshot.
        disk.sync_dir(dir)?;
        let mut finished: Vec<Finished> = Vec::new();
        // The list of names begins with the oldest snapshot. Reverse it to begin with the newest one.
        for name in list_own(&**disk, dir)?.iter().rev() {
            let path = dir.join(name);
            if !name.ends_with(SUFFIX) {
                let text = "it is not a snapshot; move it out of this directory".to_owned();
                return Err(file::at(&path, format::invalid(text)));
            }
            match OpenSnapshot::open(&path, disk.open(&path)?) {
                Err(error) if !finished.is_empty() && error.kind() != io::ErrorKind::Unsupported => {
                    lovebird_core::sometimes!("an older snapshot is damaged, and removed at open");
                    tracing::warn!(%error, "removing an old snapshot that cannot be read; a newer one exists");
                    remove_old(&**disk, &path);
                }
                opened => {
                    let mut file =
                        self.retain(&Arc::new(check_location(opened.map_err(damaged)?, &path, group)?));
                    file.open.take_if(|_| finished.len() >= RETAINED_SNAPSHOTS);
                    finished.push(file);
                }
            }
        }
        finished.reverse();
        self.listed = Mutex::new(finished.iter().map(|file| file.base).collect());
        self.finished = Mutex::new(finished);
        Ok(())
    }

    fn retain(&self, snapshot: &Arc<OpenSnapshot>) -> Finished {
        let (last, base) = (snapshot.meta().last_entry(), Base::of(&**snapshot));
        Finished { last, base, open: (!self.is_lazy).then(|| snapshot.clone()) }
    }

    /// The caller must hold the lock on `finished`, so that nobody removes the file first.
    fn open(&self, file: &Finished) -> io::Result<Arc<dyn SnapshotFile>> {
        let Some(open) = &file.open else {
            let path = self.dir.join(file_name(file.last));
            return Ok(Arc::new(open_finished(&path, self.disk.open(&path)?, self.group)?));
        };
        Ok(open.clone())
    }

    /// Removes the snapshots that nobody needs, and closes the old ones that stay.
    fn prune(&self, finished: &mut Vec<Finished>) {
        let kept_from = self.kept_from.load(Ordering::SeqCst);
        self.remove_older(finished, |last| last.raft_index < kept_from);
    }

    /// Like [`Files::prune`], for the snapshots that `is_outdated` names. The newest two always stay.
    fn remove_older(&self, finished: &mut Vec<Finished>, is_outdated: impl Fn(EntryId) -> bool) {
        let older = finished.len().saturating_sub(RETAINED_SNAPSHOTS);
        finished[..older].iter_mut().for_each(|file| file.open = None);
        let outdated: Vec<Finished> = finished.extract_if(..older, |file| is_outdated(file.last)).collect();
        *lock(&self.listed) = finished.iter().map(|file| file.base).collect();
        for file in outdated {
            lovebird_core::sometimes!("an old snapshot is removed");
            // The removal needs no sync. After a crash, the file may exist again, but then the next new snapshot removes it.
            remove_old(&*self.disk, &self.dir.join(file_name(file.last)));
        }
    }
}

impl SnapshotStore for SnapshotDirectory {
    fn create(&self, meta: &SnapshotMeta) -> io::Result<Box<dyn SnapshotWriter>> {
        if meta.group != self.0.group {
            let text = format!(
                "cannot store a snapshot of group {} in the directory of group {}",
                meta.group, self.0.group
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        Ok(Box::new(ChunkWriter::create(self.0.clone(), meta)?))
    }

    fn receive(&self, id: SnapshotId) -> io::Result<Box<dyn SnapshotReceiver>> {
        Ok(Box::new(FileReceiver::start(self.0.clone(), id)?))
    }

    fn discard_interrupted(&self) {
        let interrupted = lock(&self.0.transfer).take();
        // This removes the file, which must not hold up the lock.
        drop(interrupted);
    }

    fn latest(&self) -> io::Result<Option<Arc<dyn SnapshotFile>>> {
        let _permit = self.0.gate.permit()?;
        lock(&self.0.finished).last().map(|file| self.0.open(file)).transpose()
    }

    fn list(&self) -> Vec<Base> {
        lock(&self.0.listed).clone()
    }

    fn open(&self, last: EntryId) -> io::Result<Arc<dyn SnapshotFile>> {
        let _permit = self.0.gate.permit()?;
        self.0.open(
            lock(&self.0.finished).iter().find(|file| file.last == last).ok_or(io::ErrorKind::NotFound)?,
        )
    }

    fn keep_from(&self, raft_index: u64) {
        self.0.kept_from.store(raft_index, Ordering::SeqCst);
        // A closed store changes nothing any more.
        if let Ok(_permit) = self.0.gate.permit() {
            self.0.prune(&mut lock(&self.0.finished));
        }
    }

    fn discard(&self, last: EntryId) {
        if let Ok(_permit) = self.0.gate.permit() {
            self.0.remove_older(&mut lock(&self.0.finished), |other| other == last);
        }
    }

    fn open_from_disk(&self, last: EntryId) -> io::Result<Arc<dyn SnapshotFile>> {
        let path = self.0.dir.join(file_name(last));
        let file = self.0.disk.open(&path)?;
        file.forget_cached(0, file.len()?);
        Ok(Arc::new(open_finished(&path, file, self.0.group)?))
    }

    fn set_aside(&self, last: EntryId) -> io::Result<()> {
        let (_permit, mut finished) = (self.0.gate.permit()?, lock(&self.0.finished));
        damage::set_aside(&*self.0.disk, &self.0.dir.join(file_name(last)))?;
        finished.retain(|file| file.last != last);
        self.0.remove_older(&mut finished, |_| false);
        Ok(())
    }

    fn store_folders(&self) -> Option<Arc<dyn StoreFolders>> {
        Some(Arc::new(GroupStore { disk: self.0.disk.clone(), dir: stores::dir_beside(&self.0.dir) }))
    }

    fn close(&self) {
        self.0.close();
    }
}

impl fmt::Debug for SnapshotDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotDirectory").field("dir", &self.0.dir).finish_non_exhaustive()
    }
}

impl Files {
    /// Creates a file with a temporary name.
    fn begin(&self) -> io::Result<PartialFile> {
        if (self.is_lazy && !self.is_created.load(Ordering::Acquire)) || !self.disk.exists(&self.dir)? {
            let _permit = self.gate.permit()?;
            self.disk.create_dir(&self.dir)?;
            self.is_created.store(true, Ordering::Release);
        }
        let number = self.next_partial.fetch_add(1, Ordering::Relaxed);
        let name = format!("{:016x}-{number:08}{PARTIAL_SUFFIX}", self.name_prefix);
        PartialFile::create(self.disk.clone(), self.gate.clone(), self.dir.join(name))
    }

    /// Gives a complete file its final name. Then removes old snapshots and the received part of an outdated transfer.
    fn publish(&self, partial: &mut PartialFile, name: &str) -> io::Result<Arc<dyn SnapshotFile>> {
        let snapshot = self.rename_and_prune(partial, name)?;
        let last = snapshot.meta().last_entry();
        let outdated = lock(&self.transfer).take_if(|transfer| transfer.id.last <= last);
        // Dropping the outdated transfer removes its file. During this removal, do not hold the lock on `transfer`.
        drop(outdated);
        Ok(snapshot)
    }

    fn rename_and_prune(&self, partial: &mut PartialFile, name: &str) -> io::Result<Arc<dyn SnapshotFile>> {
        let _permit = self.gate.permit()?;
        let path = self.dir.join(name);
        // Open the file before it gets its final name. If the file is invalid, opening fails, and the file does not get this name.
        let snapshot = Arc::new(OpenSnapshot::open(&path, partial.file().clone())?);
        let mut finished = lock(&self.finished);
        partial.rename(&path)?;
        // The new file replaces an older file with the same name. Handles that are already open can still read the older file.
        finished.retain(|other| other.last != snapshot.meta().last_entry());
        finished.push(self.retain(&snapshot));
        finished.shared_sort_by_key(|finished| (finished.last.raft_index, finished.last.term));
        self.prune(&mut finished);
        Ok(snapshot)
    }

    fn close(&self) {
        self.gate.close();
        // Keep this lock until the function returns. A second thread that closes the snapshots at the same time must wait until the files
        // are removed.
        let mut finished = lock(&self.finished);
        finished.clear();
        drop(lock(&self.transfer).take());
        if let Err(error) = self.remove_unfinished() {
            // The file is removed the next time the directory is opened.
            tracing::warn!(dir = %self.dir.display(), %error, "an unfinished snapshot could not be removed");
        }
    }

    fn remove_unfinished(&self) -> io::Result<()> {
        // After the first close, the group may be opened again. A second close must not remove the files of the new handle.
        if self.is_lazy && !self.is_created.swap(false, Ordering::AcqRel) {
            return Ok(());
        }
        for path in unfinished(&*self.disk, &self.dir)? {
            // A writer may still have the file open. In that case, removing the file does not free the disk space. So set the length to 0
            // first.
            self.disk.open(&path)?.set_len(0)?;
            self.disk.remove(&path)?;
        }
        Ok(())
    }
}

/// The subdirectory of `dir` for the snapshots of a group.
fn group_dir(dir: &Path, group: GroupId) -> PathBuf {
    dir.join(inspect::directory_of(group))
}

/// All groups that have a finished snapshot in `dir`.
pub(crate) fn stored_groups(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<GroupId>> {
    let mut groups = Vec::new();
    let names = if disk.exists(dir)? { disk.list(dir)? } else { Vec::new() };
    for group in names.iter().filter_map(|name| inspect::group_of(name)) {
        match list_own(disk, &group_dir(dir, group)) {
            Ok(files) => groups.extend(files.iter().any(|name| name.ends_with(SUFFIX)).then_some(group)),
            // Another thread has just erased this group.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(groups)
}

/// Deletes all snapshots of a group, and its store, durably.
pub(crate) fn erase(disk: &dyn Disk, dir: &Path, group: GroupId) -> io::Result<()> {
    let group_dir = group_dir(dir, group);
    stores::erase(disk, &stores::dir_beside(&group_dir))?;
    if !disk.exists(&group_dir)? {
        return Ok(());
    }
    // First make the directory durably empty. So if the directory is missing, no power loss can bring a snapshot back.
    for name in list_own(disk, &group_dir)? {
        disk.remove(&group_dir.join(name))?;
    }
    disk.sync_dir(&group_dir)?;
    disk.remove_dir(&group_dir)?;
    disk.sync_dir(dir)
}

/// Paths of the files with temporary names.
fn unfinished(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let names = disk.list(dir)?;
    Ok(names.iter().filter(|name| name.ends_with(PARTIAL_SUFFIX)).map(|name| dir.join(name)).collect())
}

/// Returns the sort key of a snapshot. A newer snapshot has a greater key.
fn sort_key(snapshot: &OpenSnapshot) -> (u64, u64) {
    let EntryId { term, raft_index } = snapshot.meta().last_entry();
    (raft_index, term)
}

fn file_name(last: EntryId) -> String {
    format!("{:020}-{:020}{SUFFIX}", last.raft_index, last.term)
}

/// Removes a snapshot that is not needed. It is no error if the file is already missing.
fn remove_old(disk: &dyn Disk, path: &Path) {
    if let Err(error) = disk.remove(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        lovebird_core::throttled!(warn, %error, "an old snapshot cannot be removed");
    }
}

/// Opens a file with a final name. Such a file was complete when it got its name. So if a part is missing, the file is damaged.
fn open_finished(path: &Path, file: Arc<dyn DiskFile>, group: GroupId) -> io::Result<OpenSnapshot> {
    check_location(OpenSnapshot::open(path, file).map_err(damaged)?, path, group)
}

/// Checks that a snapshot is in the right directory and has the right name.
fn check_location(snapshot: OpenSnapshot, path: &Path, group: GroupId) -> io::Result<OpenSnapshot> {
    let misplaced = |text: String| file::at(path, format::invalid(text));
    let meta = snapshot.meta();
    if meta.group != group {
        let text = format!("it belongs to group {}, not to group {group}; put it back there", meta.group);
        return Err(misplaced(text));
    }
    let name = file_name(meta.last_entry());
    if path.file_name() != Some(name.as_ref()) {
        return Err(misplaced(format!("it was written as {name}; give it that name again")));
    }
    Ok(snapshot)
}

fn damaged(error: io::Error) -> io::Error {
    // Any other error comes from the content, or from a sector that cannot be read.
    use io::ErrorKind::{NotFound, OutOfMemory, PermissionDenied, Unsupported};
    if matches!(error.kind(), NotFound | OutOfMemory | PermissionDenied | Unsupported) {
        return error;
    }
    lovebird_core::sometimes!("a damaged snapshot is refused at open");
    io::Error::new(error.kind(), format!("{error}; the log before it may be gone. {ADVICE}"))
}
