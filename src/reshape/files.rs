//! The snapshot files that a reshape reads, and the temporary folder in which it works. The errors are sentences.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::ports::snapshot_store::SnapshotFile;
use lovebird_core::reshape::{open_state, read_directory};
use lovebird_storage::disk::{DiskLock, ScratchFolder};
use lovebird_storage::snapshot::inspect::open_snapshot;
use lovebird_storage::{DataDirectory, Disk, ReadOnlyDisk};

use crate::shards::{Directory, GroupId};

const FOLDER: &str = "lovebird-reshape";

/// The folders in it, for the snapshots of the old cluster and of the new one.
pub(super) const OLD: &str = "old";
pub(super) const NEW: &str = "new";

pub(super) fn cannot(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> String {
    move |error| format!("cannot {verb} {}: {error}", path.display())
}

/// Checks that the data directory can be written, and that it will outlast the temporary folder.
pub(super) fn check_writable(disk: &dyn Disk, data: &Path) -> Result<(), String> {
    let data = std::path::absolute(data).map_err(cannot("use", data))?;
    if data.iter().any(|name| name == FOLDER) {
        return Err(format!("the folder {FOLDER} is temporary: choose a data directory outside of it"));
    }
    let is_data = |folder: &&Path| DataDirectory::read_identity(disk, folder).is_ok();
    if let Some(outer) = data.ancestors().skip(1).find(is_data) {
        return Err(format!("{} is a data directory: choose a folder outside of it", outer.display()));
    }
    let existing = nearest_existing(disk, &data);
    let probe = existing.join(format!(".{FOLDER}-probe"));
    disk.create_dir(&probe).and_then(|()| disk.remove_dir(&probe)).map_err(cannot("write into", existing))
}

/// The folder itself, or the one in which it will be created. `folder` must be absolute.
pub(super) fn nearest_existing<'a>(disk: &dyn Disk, folder: &'a Path) -> &'a Path {
    folder.ancestors().find(|folder| disk.exists(folder).unwrap_or(false)).unwrap_or(folder)
}

/// Snapshots by their groups: those of a whole backup, or the first one of each name.
#[derive(Clone)]
pub(super) struct Snapshots {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) paths: Paths,
}

pub(super) type Paths = BTreeMap<GroupId, PathBuf>;

impl Snapshots {
    /// The files of a backup that is a folder, or a single file.
    pub(super) fn of_backup(backup: &Path) -> Result<Snapshots, String> {
        let disk = Arc::new(ReadOnlyDisk);
        if !backup.is_dir() {
            return Ok(Snapshots { disk, paths: [(0, backup.to_owned())].into() });
        }
        let group = |name: &str| name.strip_prefix("group-")?.strip_suffix(".snapshot")?.parse().ok();
        let names = disk.list(backup).map_err(cannot("read", backup))?;
        let paths: Paths = names.iter().filter_map(|name| Some((group(name)?, backup.join(name)))).collect();
        if !paths.contains_key(&0) {
            return Err(format!("{} is no backup: name one in it", backup.display()));
        }
        Ok(Snapshots { disk, paths })
    }

    pub(super) fn open(&self, group: GroupId) -> Result<impl SnapshotFile + use<>, String> {
        let path = self.paths.get(&group).ok_or_else(|| {
            format!(
                "there is no snapshot of group {group}: if the group is lost, recreate it or delete its name"
            )
        })?;
        let file = open_snapshot(&*self.disk, path).map_err(cannot("read", path))?;
        match file.meta().group {
            found if found == group => Ok(file),
            found => {
                Err(format!("{} holds only group {found}: name the folder of the backup", path.display()))
            }
        }
    }

    /// The directory. That of a cluster with one group is empty.
    pub(super) fn directory(&self) -> Result<Directory, String> {
        match self.paths.get(&DIRECTORY_GROUP) {
            Some(path) => read_directory(&self.open(DIRECTORY_GROUP)?).map_err(cannot("read", path)),
            None => Ok(Directory::default()),
        }
    }

    /// Opens the state of a group, and returns it with its service's version.
    pub(super) fn state(&self, group: GroupId) -> Result<(u32, Box<dyn Read + Send>), String> {
        let file = self.open(group)?;
        Ok((file.meta().service_version(), open_state(&file).map_err(cannot("read", &self.paths[&group]))?))
    }
}

/// The temporary folder. Dropping it deletes the folder.
pub(super) struct Workspace {
    pub(super) disk: Arc<dyn Disk>,
    path: PathBuf,
    _lock: DiskLock,
}

impl Workspace {
    /// Takes the folder within `parent`. It may hold the files of a reshape that was killed.
    pub(super) fn create(disk: Arc<dyn Disk>, parent: &Path) -> Result<Arc<Workspace>, String> {
        let path = parent.join(FOLDER);
        let advice = |reason: String| format!("{reason}; choose another folder for temporary files");
        disk.create_dir(&path).map_err(cannot("create", &path)).map_err(advice)?;
        let lock = disk.lock(&path.join("lock")).map_err(|error| {
            format!("cannot lock {}: {error}; wait for the other reshape that uses it", path.display())
        })?;
        Ok(Arc::new(Workspace { disk, path, _lock: lock }))
    }

    /// An empty folder with this name.
    pub(super) fn fresh(&self, name: &str) -> Result<PathBuf, String> {
        let path = self.path.join(name);
        self.remove(&path)?;
        self.disk.create_dir(&path).map_err(cannot("create", &path))?;
        Ok(path)
    }

    /// Deletes the snapshots of both clusters.
    pub(super) fn clear(&self) -> Result<(), String> {
        [OLD, NEW].into_iter().try_for_each(|name| self.remove(&self.path.join(name)))
    }

    pub(super) fn remove(&self, path: &Path) -> Result<(), String> {
        let exists = self.disk.exists(path).map_err(cannot("read", path))?;
        if exists { self.disk.remove_dir(path).map_err(cannot("delete", path)) } else { Ok(()) }
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        if let Err(reason) = self.remove(&self.path) {
            tracing::warn!("{reason}");
        }
    }
}

/// A folder of the workspace in which a database can lie.
pub(super) struct StoreFolder {
    workspace: Arc<Workspace>,
    path: PathBuf,
    /// Stands in for a folder on a simulated disk, because a store is compacted on the real one.
    real: Option<ScratchFolder>,
}

impl StoreFolder {
    pub(super) fn create(workspace: &Arc<Workspace>, path: PathBuf) -> Result<StoreFolder, String> {
        workspace.disk.create_dir(&path).map_err(cannot("create", &path))?;
        let real = workspace.disk.is_simulated().then(ScratchFolder::create).transpose();
        let real = real.map_err(|error| format!("cannot create a temporary folder: {error}"))?;
        Ok(StoreFolder { workspace: workspace.clone(), path, real })
    }

    pub(super) fn path(&self) -> &Path {
        self.real.as_ref().map_or(&*self.path, AsRef::as_ref)
    }

    pub(super) fn remove(self) -> Result<(), String> {
        self.workspace.remove(&self.path)
    }
}
