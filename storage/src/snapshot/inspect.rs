//! Read-only inspection of snapshot files. An inspection never creates, changes or removes a file, so it also works on a read-only disk.
//! Meanwhile, a node may write and replace the files.

use std::io;
use std::path::{Path, PathBuf};

use lovebird_core::collections::SharedSort;
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotId, SnapshotMeta};

use super::file::{self, OpenSnapshot};
use super::{PARTIAL_SUFFIX, SUFFIX, damaged, format, open_finished, sort_key};
use crate::disk::stable_read::stable_read;
use crate::disk::{Disk, list_own};
#[doc(hidden)]
pub use crate::stores::{verify_store, verify_stores_without_snapshot};

/// How much of each file to check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Check the header and the footer. A node does the same when it starts.
    Ends,
    /// Check the whole file, including every chunk.
    Everything,
}

/// A file in a group's snapshot directory.
#[derive(Clone, Debug)]
pub struct SnapshotView {
    /// The group that the directory belongs to.
    pub group: GroupId,
    /// Path of the file.
    pub path: PathBuf,
    /// Size of the file.
    pub bytes: u64,
    /// Says what kind of file it is, and whether it is valid.
    pub state: State,
}

impl SnapshotView {
    /// Whether `all` contains a valid snapshot that is newer than this one. Then no node needs this file.
    pub fn is_superseded(&self, all: &[SnapshotView]) -> bool {
        // The names of a group's snapshots sort by age.
        let is_newer = |other: &SnapshotView| {
            other.group == self.group
                && other.path > self.path
                && matches!(other.state, State::Finished { .. })
        };
        self.path.to_string_lossy().ends_with(SUFFIX) && all.iter().any(is_newer)
    }
}

/// Says what kind of file it is, and whether it is valid.
#[derive(Clone, Debug)]
pub enum State {
    /// A finished snapshot. All parts that were checked are valid.
    Finished {
        /// The snapshot's metadata.
        meta: Box<SnapshotMeta>,
        /// The id of this snapshot file.
        id: SnapshotId,
    },
    /// An unfinished snapshot. If a node is running, it may still be writing or receiving this file. Otherwise the next start of the node
    /// removes the file.
    Unfinished,
    /// The file is damaged, or it is in the wrong place. If this is the newest snapshot, the node fails: either when it starts, or later
    /// when it reads the file. The text says what to do.
    Refused(String),
    /// A newer version of Lovebird wrote the file. The file is not damaged, but a node of this build cannot read it and does not start. The
    /// text says what to do.
    Newer(String),
}

/// A finished snapshot in any directory. It can be a snapshot of a node, or an exported one.
#[derive(Clone, Debug)]
pub struct FileView {
    /// Path of the file.
    pub path: PathBuf,
    /// Size of the file.
    pub bytes: u64,
    /// Uncompressed size in bytes of the sessions and the state in this snapshot.
    pub content_bytes: u64,
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
    /// The id of this snapshot file.
    pub id: SnapshotId,
}

/// Inspects one snapshot file. The file may have any name.
///
/// # Errors
/// - `InvalidData` if the file is not a finished snapshot, or if a part that was read is damaged.
/// - `Unsupported` if a newer version wrote it.
/// - Errors of the disk.
pub fn inspect_file(disk: &dyn Disk, path: &Path, depth: Depth) -> io::Result<FileView> {
    let snapshot = open_file(disk, path, depth)?;
    Ok(FileView {
        path: path.into(),
        bytes: snapshot.id().length,
        content_bytes: snapshot.content_bytes(),
        meta: snapshot.meta().clone(),
        id: snapshot.id(),
    })
}

/// Opens one snapshot file for its content, which is verified as it is read.
#[doc(hidden)]
pub fn open_snapshot(disk: &dyn Disk, path: &Path) -> io::Result<impl SnapshotFile + use<>> {
    open_file(disk, path, Depth::Ends)
}

/// Opens one snapshot file. The file may have any name.
pub(crate) fn open_file(disk: &dyn Disk, path: &Path, depth: Depth) -> io::Result<OpenSnapshot> {
    let snapshot = OpenSnapshot::open(path, disk.open(path)?)?;
    if depth == Depth::Everything {
        snapshot.verify()?;
    }
    Ok(snapshot)
}

/// Inspects the snapshots of all groups. Each group has a subdirectory in `dir`. For each group, the result first lists the finished
/// snapshots, from the oldest to the newest. The group's other files follow.
///
/// # Errors
/// Errors of the disk. A damaged snapshot does not cause an error.
pub fn inspect_directory(disk: &dyn Disk, dir: &Path, depth: Depth) -> io::Result<Vec<SnapshotView>> {
    let mut groups: Vec<GroupId> = disk.list(dir)?.iter().filter_map(|name| group_of(name)).collect();
    groups.sort_unstable();
    let mut views = Vec::new();
    for group in groups {
        let dir = dir.join(directory_of(group));
        // If a file disappears during the inspection, a newer snapshot has replaced it. So `stable_read` inspects the group again.
        views.extend(stable_read(&dir, || inspect_group(disk, &dir, group, depth), |_| None::<()>)?);
    }
    // The checkpoint of a state on disk is of no use without its store.
    let mut stores = crate::stores::StoreCheck::default();
    for view in views
        .iter_mut()
        .filter(|view| depth == Depth::Everything && matches!(view.state, State::Finished { .. }))
    {
        if let Err(error) = stores.check(disk, &view.path)
            && error.kind() == io::ErrorKind::InvalidData
        {
            view.state = State::Refused(error.to_string());
        }
    }
    Ok(views)
}

pub(crate) fn directory_of(group: GroupId) -> String {
    format!("group-{group}")
}

pub(super) fn group_of(name: &str) -> Option<GroupId> {
    let group = name.strip_prefix("group-")?.parse().ok()?;
    (directory_of(group) == name).then_some(group)
}

fn inspect_group(disk: &dyn Disk, dir: &Path, group: GroupId, depth: Depth) -> io::Result<Vec<SnapshotView>> {
    let (mut finished, mut others) = (Vec::new(), Vec::new());
    for name in list_own(disk, dir)? {
        let path = dir.join(&name);
        let file = disk.open(&path)?;
        let mut view =
            SnapshotView { group, path: path.clone(), bytes: file.len()?, state: State::Unfinished };
        if name.ends_with(PARTIAL_SUFFIX) {
            others.push(view);
        } else if !name.ends_with(SUFFIX) {
            let text = "it is not a snapshot; move it out of this directory".to_owned();
            view.state = State::Refused(file::at(&path, format::invalid(text)).to_string());
            others.push(view);
        } else {
            match open_finished(&path, file, group).and_then(|snapshot| check(snapshot, depth)) {
                Ok(snapshot) => {
                    let meta = Box::new(snapshot.meta().clone());
                    view.state = State::Finished { meta, id: snapshot.id() };
                    finished.push((sort_key(&snapshot), view));
                }
                Err(e) => {
                    view.state = refusal(e)?;
                    others.push(view);
                }
            }
        }
    }
    finished.shared_sort_by_key(|(sort_key, _)| *sort_key);
    Ok(finished.into_iter().map(|(_, view)| view).chain(others).collect())
}

fn check(snapshot: OpenSnapshot, depth: Depth) -> io::Result<OpenSnapshot> {
    if depth == Depth::Everything {
        snapshot.verify().map_err(damaged)?;
    }
    Ok(snapshot)
}

/// Converts an error about a file to the state of this file. Returns an error of the disk unchanged, because it says nothing about the
/// file. A finished file was complete when it got its name. So if such a file ends too early, it is damaged.
fn refusal(error: io::Error) -> io::Result<State> {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => Ok(State::Refused(error.to_string())),
        io::ErrorKind::Unsupported => Ok(State::Newer(error.to_string())),
        _ => Err(error),
    }
}
