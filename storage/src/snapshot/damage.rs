//! Tells the good snapshots of a group from the damaged ones, and sets snapshots aside.

use std::io;
use std::path::{Path, PathBuf};

use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotMeta};

use super::file::OpenSnapshot;
use super::{SUFFIX, check_location, group_dir};
use crate::directory::aside;
use crate::disk::{Disk, list_own};

/// Reads all finished snapshots of a group in `dir`. Returns each with its metadata, or with a sentence about its damage.
///
/// A file that cannot be opened, or that a later version has written, is not damaged. It causes an error.
pub(crate) fn verify_all(
    disk: &dyn Disk,
    dir: &Path,
    group: GroupId,
) -> io::Result<Vec<(PathBuf, Result<SnapshotMeta, String>)>> {
    let dir = group_dir(dir, group);
    let names = if disk.exists(&dir)? { list_own(disk, &dir)? } else { Vec::new() };
    let verify = |path: PathBuf| {
        let opened =
            OpenSnapshot::open(&path, disk.open(&path)?).and_then(|file| check_location(file, &path, group));
        match opened.and_then(|file| file.verify().map(|()| file.meta().clone())) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Err(error),
            verified => Ok((path, verified.map_err(|damage| damage.to_string()))),
        }
    };
    names.iter().filter(|name| name.ends_with(SUFFIX)).map(|name| verify(dir.join(name))).collect()
}

/// Sets the damaged snapshots of a group aside, and describes each.
pub(crate) fn set_aside_damaged(disk: &dyn Disk, dir: &Path, group: GroupId) -> io::Result<Vec<String>> {
    let damaged = verify_all(disk, dir, group)?
        .into_iter()
        .filter_map(|(path, verified)| Some((path, verified.err()?)));
    damaged.map(|(path, damage)| set_aside(disk, &path).map(|()| damage)).collect()
}

/// Moves the file `DATA/snapshots/group-N/NAME` aside.
pub(super) fn set_aside(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    aside::set_file_aside(disk, path.ancestors().nth(3).unwrap_or(Path::new("")), path)
}
