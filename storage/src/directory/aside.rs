//! The folder `aside` in a data directory. Repairs move snapshots and directories here. Only an operator deletes this folder.
//!
//! | name | content |
//! |---|---|
//! | `directory-1`, … | all that the data directory held before a rebuild or a rescue. Each is a data directory itself |
//! | `files` | single files, such as snapshots. Those of a group are deleted with its name |
//! | `building`, `new` | the result of a rescue, before and after it is complete |
//! | `moving` | becomes the next `directory-N`. While it or `new` exists, the next start first finishes the moves |
//!
//! The folder lies inside, because a data directory is often the top of a volume. The identity moves out first and in last. So no build
//! starts from half a directory.

use std::io;
use std::path::{Path, PathBuf};

use lovebird_core::error::StartError;
use lovebird_core::format::identity::GroupId;

use super::{IDENTITY, KNOWN_NAMES, LOCK, STORES};
use crate::disk::Disk;

pub(crate) const ASIDE: &str = "aside";
pub(crate) const REQUESTED: &str = "repair-requested";
pub(crate) const BUILDING: &str = "aside/building";
const NEW: &str = "aside/new";
const MOVING: &str = "aside/moving";
const FILES: &str = "aside/files";
const DIRECTORY: &str = "directory-";

/// Moves a file of the data directory `data` aside, unless it is missing.
pub(crate) fn set_file_aside(disk: &dyn Disk, data: &Path, file: &Path) -> io::Result<()> {
    if !disk.exists(file)? {
        return Ok(());
    }
    let name = file.strip_prefix(data).unwrap_or(file).to_string_lossy().replace('/', "-");
    let folder = data.join(FILES);
    create(disk, &folder)?;
    disk.relocate(file, &unused(disk, |number| folder.join(format!("{number}-{name}")))?)
}

/// Deletes the snapshots and stores that were set aside for these groups.
pub(crate) fn erase_groups(disk: &dyn Disk, data: &Path, which: &dyn Fn(GroupId) -> bool) -> io::Result<()> {
    let folder = data.join(FILES);
    for name in if disk.exists(&folder)? { disk.list(&folder)? } else { Vec::new() } {
        if let [_, kind, "group", group, _, ..] = name.split('-').collect::<Vec<_>>()[..]
            && group.parse().is_ok_and(which)
        {
            match kind {
                STORES => disk.remove_dir(&folder.join(&name))?,
                _ => disk.remove(&folder.join(&name))?,
            }
        }
    }
    Ok(())
}

/// Creates a folder in `aside`. Both are private.
pub(crate) fn create(disk: &dyn Disk, folder: &Path) -> io::Result<()> {
    folder.parent().into_iter().chain([folder]).try_for_each(|dir| disk.create_dir(dir))
}

/// Moves everything aside, and returns its new place. The caller holds the lock.
pub(crate) fn set_all_aside(disk: &dyn Disk, data: &Path) -> io::Result<PathBuf> {
    let moving = data.join(MOVING);
    create(disk, &moving)?;
    if let Err(error) = move_all(disk, data, &moving, names()) {
        // A folder on a volume of its own can never move. The directory must not stay in two parts.
        move_all(disk, &moving, data, names().rev())?;
        disk.remove_dir(&moving)?;
        return Err(error);
    }
    let place = unused(disk, |number| data.join(ASIDE).join(format!("{DIRECTORY}{number}")))?;
    disk.relocate(&moving, &place).map(|()| place)
}

/// Moves everything aside, and puts the content of [`BUILDING`] in its place. The caller holds the lock.
pub(crate) fn swap(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    // The rescue has taken place once `new` exists. `moving` then says that the old content is still there.
    create(disk, &data.join(MOVING))?;
    disk.relocate(&data.join(BUILDING), &data.join(NEW))?;
    finish(disk, data)
}

/// Whether a rescue has taken place, although its moves are not finished.
pub(crate) fn has_pending_swap(disk: &dyn Disk, data: &Path) -> bool {
    disk.exists(&data.join(NEW)).unwrap_or(false)
}

/// Finishes the moves that a crash has interrupted.
pub(crate) fn resume(disk: &dyn Disk, data: &Path) -> Result<(), StartError> {
    // If `data` is no directory, the caller's next step says so.
    if [MOVING, NEW].iter().any(|name| disk.exists(&data.join(name)).unwrap_or(false)) {
        let _lock = super::lock(disk, data)?;
        finish(disk, data).map_err(StartError::Storage)?;
    }
    Ok(())
}

fn finish(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    let (moving, new) = (data.join(MOVING), data.join(NEW));
    let has_new = disk.exists(&new)?;
    if disk.exists(&moving)? {
        if has_new {
            move_all(disk, data, &moving, names())?;
        }
        match has_new || !disk.list(&moving)?.is_empty() {
            true => drop(set_all_aside(disk, data)?),
            false => disk.remove_dir(&moving)?,
        }
    }
    if has_new {
        move_all(disk, &new, data, names().rev())?;
        disk.remove_dir(&new)?;
    }
    disk.sync_dir(&data.join(ASIDE))
}

/// The directories that were set aside.
pub(crate) fn directories(disk: &dyn Disk, data: &Path) -> io::Result<Vec<PathBuf>> {
    let aside = data.join(ASIDE);
    let names = if disk.exists(&aside)? { disk.list(&aside)? } else { Vec::new() };
    Ok(names.iter().filter(|name| name.starts_with(DIRECTORY)).map(|name| aside.join(name)).collect())
}

/// The names that move, the identity first.
fn names() -> impl DoubleEndedIterator<Item = &'static str> {
    [IDENTITY]
        .into_iter()
        .chain(KNOWN_NAMES.into_iter().filter(|name| ![IDENTITY, ASIDE, LOCK, REQUESTED].contains(name)))
}

fn move_all(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
    names: impl Iterator<Item = &'static str>,
) -> io::Result<()> {
    for name in names {
        if disk.exists(&from.join(name))? {
            disk.relocate(&from.join(name), &to.join(name))?;
        }
    }
    Ok(())
}

fn unused(disk: &dyn Disk, path_with: impl Fn(u64) -> PathBuf) -> io::Result<PathBuf> {
    let mut number = 1;
    while disk.exists(&path_with(number))? {
        number += 1;
    }
    Ok(path_with(number))
}
