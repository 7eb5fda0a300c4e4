//! What a node needs of its data directory while it looks for its cluster.

use std::io;
use std::path::{Path, PathBuf};

use lovebird_core::error::StartError;

use super::identity::{self, foreign};
use super::{DataDirectory, INIT_REQUESTED, aside, check_content};
use crate::disk::Disk;

/// Allows the node at `path` to form a new cluster. The node may be running.
pub fn request_init(disk: &dyn Disk, path: &Path) -> Result<(), StartError> {
    check_content(disk, path)?;
    if is_init_requested(disk, path) {
        return Ok(());
    }
    if DataDirectory::exists(disk, path)? {
        return Err(foreign(path, "already belongs to a cluster: a new cluster needs empty directories"));
    }
    disk.create_dir(path).map_err(StartError::Storage)?;
    disk.create(&path.join(INIT_REQUESTED)).map_err(StartError::Storage)?;
    disk.sync_dir(path).map_err(StartError::Storage)
}

/// Whether an operator has [asked](request_init) for a new cluster.
pub fn is_init_requested(disk: &dyn Disk, path: &Path) -> bool {
    disk.exists(&path.join(INIT_REQUESTED)).unwrap_or(false)
}

/// Withdraws the [request](request_init), if there is one.
pub fn end_init_request(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    if !is_init_requested(disk, path) {
        return Ok(());
    }
    disk.remove(&path.join(INIT_REQUESTED))?;
    disk.sync_dir(path)
}

/// Whether an import or a rescue has begun in the directory, and has not finished. Takes no lock.
pub fn is_unfinished(disk: &dyn Disk, path: &Path) -> bool {
    identity::read(disk, path).is_ok_and(|file| file.unfinished.is_some())
}

/// Empties a directory whose log is closed, and returns the new place of its content.
pub fn set_aside(directory: DataDirectory) -> io::Result<PathBuf> {
    aside::set_all_aside(&*directory.disk, &directory.path)
}
