//! The backup of a cluster with many groups: a folder with one snapshot file for each group, and a list of these files.
//!
//! The folder's name ends with `.partial` until all files are verified and on disk. The list is written last. So a folder without the list
//! is incomplete, and so is a copy that lacks a listed file.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use lovebird::directory::DIRECTORY_GROUP;
use lovebird::{Directory, GroupId};
use lovebird_core::ports::runtime;
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::snapshot::inspect::{Depth, inspect_file};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// Ending of the name of a complete backup.
pub(crate) const EXTENSION: &str = ".groups";

const PARTIAL: &str = ".partial";
const MANIFEST: &str = "backup.json";

/// A backup that has gained no group for this long is not continued, because its files are too old.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// The list of a backup's files.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) files: Vec<GroupFile>,
    /// The groups that the cluster had lost before the backup. They have no file.
    pub(crate) lost: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GroupFile {
    pub(crate) group: String,
    pub(crate) id: GroupId,
    /// Log index that the snapshot covers.
    pub(crate) index: u64,
    pub(crate) bytes: u64,
}

/// An incomplete backup that this process has locked.
#[derive(Debug)]
pub(crate) struct BackupFolder {
    path: PathBuf,
    handle: File,
}

impl BackupFolder {
    /// Continues the incomplete backup in `parent` whose name begins with `prefix`. Begins a new one if there is no recent one.
    pub(crate) fn open(parent: &Path, prefix: &str, time: &str) -> Result<BackupFolder, Failure> {
        let is_ours = |name: &str| name.starts_with(prefix) && name.ends_with(PARTIAL);
        for (name, path) in entries(parent)?.into_iter().rev() {
            if is_ours(&name) && path.is_dir() {
                let folder = BackupFolder::lock(path)?;
                if folder.is_recent()? {
                    return folder.without_partial_files();
                }
                fs::remove_dir_all(&folder.path).map_err(failed("delete", &folder.path))?;
            }
        }
        let path = parent.join(format!("{prefix}{time}{PARTIAL}"));
        // Only the user can read the folder, because it holds the whole state.
        DirBuilder::new().mode(0o700).create(&path).map_err(failed("create", &path))?;
        BackupFolder::lock(path)
    }

    fn lock(path: PathBuf) -> Result<BackupFolder, Failure> {
        let handle = File::open(&path).map_err(failed("open", &path))?;
        match handle.try_lock() {
            Ok(()) => Ok(BackupFolder { path, handle }),
            Err(TryLockError::WouldBlock) => {
                Err(Failure::File(format!("another export is writing {}: wait for it", path.display())))
            }
            Err(TryLockError::Error(error)) => Err(failed("lock", &path)(error)),
        }
    }

    /// Whether a group was added within [`PAUSE_MAX`]. Each attempt writes the directory again, so its file does not count.
    fn is_recent(&self) -> Result<bool, Failure> {
        let now = UNIX_EPOCH + Duration::from_nanos(runtime::unix_time());
        for (_, path) in self.groups()?.iter().filter(|(group, _)| **group != DIRECTORY_GROUP) {
            let written =
                fs::metadata(path).and_then(|file| file.modified()).map_err(failed("read", path))?;
            if written + PAUSE_MAX > now {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the files that a killed export has left unfinished.
    fn without_partial_files(self) -> Result<BackupFolder, Failure> {
        for (name, path) in entries(&self.path)? {
            if name.ends_with(PARTIAL) || name == MANIFEST {
                fs::remove_file(&path).map_err(failed("delete", &path))?;
            }
        }
        Ok(self)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The path for the file of a group.
    pub(crate) fn file(&self, group: GroupId) -> PathBuf {
        self.path.join(format!("group-{group}.snapshot"))
    }

    /// The groups that have a complete file.
    pub(crate) fn groups(&self) -> Result<BTreeMap<GroupId, PathBuf>, Failure> {
        group_files(&self.path)
    }

    /// Writes the list, and gives the folder its final name, which contains `number`. Returns the new path and the list.
    pub(crate) fn finish(self, directory: &Directory, number: u64) -> Result<(PathBuf, Manifest), Failure> {
        let (present, mut files) = (self.groups()?, Vec::new());
        for (id, path) in &present {
            let file = inspect_file(&ReadOnlyDisk, path, Depth::Ends).map_err(failed("read", path))?;
            // An import would refuse such a file.
            if (file.meta.group, file.meta.cluster) != (*id, directory.cluster) {
                return Err(Failure::File(format!(
                    "{} belongs to another group or cluster: delete it, and run the command again",
                    path.display()
                )));
            }
            let (group, index) = (directory.label(*id), file.meta.numbering.last_index);
            files.push(GroupFile { group, id: *id, index, bytes: file.bytes });
        }
        let lost = directory.placements.keys().filter(|group| !present.contains_key(group));
        let manifest = Manifest { files, lost: lost.map(|group| directory.label(*group)).collect() };
        let mut name = self.path.with_extension("").into_os_string();
        name.push(format!("-{number}{EXTENSION}"));
        let path = PathBuf::from(name);
        let write = || {
            let mut file = File::create(self.path.join(MANIFEST))?;
            file.write_all(&serde_json::to_vec_pretty(&manifest)?)?;
            file.sync_all()?;
            self.handle.sync_all()?;
            fs::rename(&self.path, &path)?;
            File::open(path.join(".."))?.sync_all()
        };
        write().map_err(failed("write", &path))?;
        Ok((path, manifest))
    }
}

/// The snapshot files in a backup, by group.
pub(crate) fn group_files(folder: &Path) -> Result<BTreeMap<GroupId, PathBuf>, Failure> {
    let group = |name: &str| name.strip_prefix("group-")?.strip_suffix(".snapshot")?.parse().ok();
    Ok(entries(folder)?.into_iter().filter_map(|(name, path)| Some((group(&name)?, path))).collect())
}

/// The list of a backup. `None` if the backup is incomplete.
pub(crate) fn manifest(folder: &Path) -> Result<Option<Manifest>, Failure> {
    let path = folder.join(MANIFEST);
    match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(failed("read", &path)),
    }
}

/// The names and paths in a folder, sorted. Leaves out names that are not text, because this tool writes none.
fn entries(folder: &Path) -> Result<BTreeMap<String, PathBuf>, Failure> {
    let read = fs::read_dir(folder).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = read.map_err(failed("read", folder))?.into_iter();
    Ok(entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path()))).collect())
}

fn failed(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::File(format!("cannot {verb} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_backup_is_continued_and_only_by_one_export() {
        let parent = tempfile::tempdir().unwrap();
        let open = |time| BackupFolder::open(parent.path(), "test-", time);
        let first = open("1").unwrap();
        let (whole, half) = (first.file(2), first.path().join("group-3.snapshot.partial"));
        [&whole, &half].iter().for_each(|path| fs::write(path, "").unwrap());
        assert!(open("2").unwrap_err().to_string().contains("another export is writing"));
        drop(first);

        let second = open("2").unwrap();
        assert!(second.path().ends_with("test-1.partial") && whole.exists() && !half.exists());
        File::open(&whole).unwrap().set_modified(UNIX_EPOCH).unwrap();
        fs::write(second.file(DIRECTORY_GROUP), "").unwrap();
        drop(second);

        assert!(open("3").unwrap().groups().unwrap().is_empty());
        assert_eq!(entries(parent.path()).unwrap().into_keys().collect::<Vec<_>>(), ["test-3.partial"]);
    }
}
