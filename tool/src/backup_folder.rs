//! A backup that is a folder: the snapshots and the records of each group, and a list of these files.
//!
//! The folder's name ends with `.partial` until all files are verified and on disk. The list is written last. So a folder without the list
//! is incomplete, and so is a copy that lacks a listed file.
//!
//! Each attempt begins with an empty folder, because the files of an earlier one lack the commands since then. An incomplete folder may
//! hold the last copy of a group. So it stays until a later attempt has all its groups.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use lovebird::shards::GroupId;
use lovebird_backup::Backup;
use lovebird_core::format::identity::ClusterId;
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::rescue::records;
use lovebird_storage::snapshot::inspect::{Depth, inspect_file};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// Ending of the name of a complete backup.
pub(crate) const EXTENSION: &str = ".groups";

const PARTIAL: &str = ".partial";
const MANIFEST: &str = "backup.json";

/// Extension of the older snapshot with which the records of a group begin.
const BASE: &str = "base";

/// What an export has written into a folder.
#[derive(Debug)]
pub(crate) struct Contents {
    /// The instant of all groups.
    pub(crate) cut: SystemTime,
    pub(crate) groups: Vec<Group>,
    pub(crate) lost: Vec<String>,
    pub(crate) records_left_out: BTreeSet<String>,
}

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    pub(crate) label: String,
    pub(crate) index: u64,
}

impl From<Backup> for Contents {
    fn from(backup: Backup) -> Contents {
        let groups = backup.groups.into_iter();
        Contents {
            cut: backup.time,
            groups: groups
                .map(|group| Group { id: group.id, label: group.label, index: group.index })
                .collect(),
            lost: backup.lost,
            records_left_out: backup.records_left_out.into_iter().collect(),
        }
    }
}

/// The list of a backup's files.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) files: Vec<GroupFile>,
    /// The groups that the cluster had lost before the backup. They have no file.
    pub(crate) lost: Vec<String>,
    /// The instant of all groups, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cut_ms: Option<u64>,
}

impl Manifest {
    /// The size of all files.
    pub(crate) fn bytes(&self) -> u64 {
        self.files
            .iter()
            .flat_map(|file| [Some(file.bytes), file.record_bytes, file.base_bytes])
            .flatten()
            .sum()
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GroupFile {
    pub(crate) group: String,
    pub(crate) id: GroupId,
    /// Log index of the last record that a restore brings back.
    pub(crate) index: u64,
    pub(crate) bytes: u64,
    /// When the file was complete, in milliseconds since the Unix epoch. 0 in a backup of release 0.2.0.
    #[serde(default)]
    pub(crate) written_ms: u64,
    /// Size of the file with the group's records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) record_bytes: Option<u64>,
    /// Size of the older snapshot with which these records begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) base_bytes: Option<u64>,
}

impl GroupFile {
    /// Whether the files beside the group's snapshot have the listed sizes.
    pub(crate) fn is_whole(&self, snapshot: &Path) -> Result<bool, Failure> {
        Ok(size(&records::beside(snapshot))? == self.record_bytes
            && size(&snapshot.with_extension(BASE))? == self.base_bytes)
    }
}

/// An incomplete backup that this process has locked.
#[derive(Debug)]
pub(crate) struct BackupFolder {
    path: PathBuf,
    handle: File,
    earlier: Vec<BackupFolder>,
}

impl BackupFolder {
    /// Begins a backup in `parent` whose name begins with `prefix`.
    pub(crate) fn begin(parent: &Path, prefix: &str, time: &str) -> Result<BackupFolder, Failure> {
        let is_ours = |(name, path): &(String, PathBuf)| {
            name.starts_with(prefix) && name.ends_with(PARTIAL) && path.is_dir()
        };
        let earlier = entries(parent)?.into_iter().filter(is_ours).map(|(_, path)| BackupFolder::lock(path));
        let mut earlier = earlier.collect::<Result<Vec<_>, _>>()?;
        let path = parent.join(format!("{prefix}{time}{PARTIAL}"));
        // An attempt of the same second has the same name.
        for same in earlier.extract_if(.., |folder| folder.path == path) {
            fs::remove_dir_all(&same.path).map_err(failed("delete", &path))?;
        }
        // Only the user can read the folder, because it holds the whole state.
        DirBuilder::new().mode(0o700).create(&path).map_err(failed("create", &path))?;
        Ok(BackupFolder { earlier, ..BackupFolder::lock(path)? })
    }

    fn lock(path: PathBuf) -> Result<BackupFolder, Failure> {
        let handle = File::open(&path).map_err(failed("open", &path))?;
        match handle.try_lock() {
            Ok(()) => Ok(BackupFolder { path, handle, earlier: Vec::new() }),
            Err(TryLockError::WouldBlock) => {
                Err(Failure::File(format!("another export is writing {}: wait for it", path.display())))
            }
            Err(TryLockError::Error(error)) => Err(failed("lock", &path)(error)),
        }
    }

    /// Deletes the earlier attempts that have no group which this one lacks.
    pub(crate) fn delete_outdated(&self) -> Result<(), Failure> {
        let present = self.groups()?;
        for folder in &self.earlier {
            if folder.groups()?.keys().all(|group| present.contains_key(group)) {
                fs::remove_dir_all(&folder.path).map_err(failed("delete", &folder.path))?;
            }
        }
        Ok(())
    }

    pub(crate) fn delete_if_empty(&self) {
        let _ = fs::remove_dir(&self.path);
    }

    fn describe(&self, group: &Group, cluster: ClusterId) -> Result<GroupFile, Failure> {
        let path = &self.file(group.id);
        let file = inspect_file(&ReadOnlyDisk, path, Depth::Ends).map_err(failed("read", path))?;
        // An import would refuse such a file.
        if file.meta.group != group.id || file.meta.cluster != cluster {
            return Err(Failure::File(format!(
                "{} belongs to another group or cluster: run the command again",
                path.display()
            )));
        }
        let written = fs::metadata(path).and_then(|file| file.modified()).map_err(failed("read", path))?;
        Ok(GroupFile {
            group: group.label.clone(),
            id: group.id,
            index: group.index,
            bytes: file.bytes,
            written_ms: unix_ms(written),
            record_bytes: size(&records::beside(path))?,
            base_bytes: size(&path.with_extension(BASE))?,
        })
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
    pub(crate) fn finish(
        self,
        contents: &Contents,
        cluster: ClusterId,
        number: u64,
    ) -> Result<(PathBuf, Manifest), Failure> {
        let files = contents.groups.iter().map(|group| self.describe(group, cluster));
        let manifest = Manifest {
            files: files.collect::<Result<_, _>>()?,
            lost: contents.lost.clone(),
            cut_ms: Some(unix_ms(contents.cut)),
        };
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

/// Whether a folder is one backup, complete or not.
pub(crate) fn is_backup(folder: &Path) -> Result<bool, Failure> {
    Ok(folder.join(MANIFEST).exists() || !group_files(folder)?.is_empty())
}

/// `None` if there is no such file.
fn size(path: &Path) -> Result<Option<u64>, Failure> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        file => Ok(Some(file.map_err(failed("read", path))?.len())),
    }
}

fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// The list of a backup. `None` if the backup is incomplete.
pub(crate) fn manifest(folder: &Path) -> io::Result<Option<Manifest>> {
    let path = folder.join(MANIFEST);
    match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(manifest) => Ok(Some(manifest)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))),
    }
}

/// The names and paths in a folder, sorted. Leaves out names that are not text, because this tool writes none.
pub(crate) fn entries(folder: &Path) -> Result<BTreeMap<String, PathBuf>, Failure> {
    let read = fs::read_dir(folder).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = read.map_err(failed("read", folder))?.into_iter();
    Ok(entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path()))).collect())
}

pub(crate) fn failed(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::File(format!("cannot {verb} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_attempt_begins_empty_and_replaces_only_those_that_have_no_further_group() {
        let parent = tempfile::tempdir().unwrap();
        let begin = |time| BackupFolder::begin(parent.path(), "test-", time);
        let attempt = |time, groups: &[GroupId]| {
            let folder = begin(time).unwrap();
            assert!(folder.groups().unwrap().is_empty());
            assert!(begin("9").unwrap_err().to_string().contains("another export is writing"));
            groups.iter().for_each(|group| fs::write(folder.file(*group), "").unwrap());
            folder.delete_outdated().unwrap();
            Vec::from_iter(entries(parent.path()).unwrap().into_keys())
        };
        assert_eq!(attempt("1", &[2, 3]), ["test-1.partial"]);
        assert_eq!(attempt("2", &[2]), ["test-1.partial", "test-2.partial"]);
        assert_eq!(attempt("2", &[2]), ["test-1.partial", "test-2.partial"]);
        assert_eq!(attempt("3", &[2, 3]), ["test-3.partial"]);
    }
}
