//! Writes a file under a temporary name, and renames it when it is complete.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::snapshot::inspect::{Depth, inspect_file};

use crate::failure::Failure;

/// Behavior if a file with this name exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfExists {
    /// The command fails.
    Refuse,
    /// The new file replaces the existing one when the new file is complete.
    Replace,
}

/// An unfinished file, called FILE.partial until it is complete and on disk. If this value is dropped earlier, the file is deleted.
#[derive(Debug)]
pub(crate) struct PartialFile {
    file: File,
    partial: PathBuf,
    path: PathBuf,
    if_exists: IfExists,
    is_complete: bool,
}

impl PartialFile {
    pub(crate) fn new(path: &Path, if_exists: IfExists) -> Result<PartialFile, Failure> {
        check(path, if_exists)?;
        let partial = partial(path);
        // Never opens an existing file, because another export may be writing it.
        // Only the user can read the file, because it holds the whole state.
        let file = File::options().write(true).create_new(true).mode(0o600).open(&partial).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Failure::File(format!(
                "{} already exists: another export is writing it or was interrupted; if none is running, delete it",
                partial.display()
            )),
            _ => Failure::File(format!("cannot write {}: {error}", partial.display())),
        })?;
        Ok(PartialFile { file, partial, path: path.to_owned(), if_exists, is_complete: false })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let written = self.file.write_all(bytes);
        written.map_err(|error| Failure::File(format!("cannot write {}: {error}", self.partial.display())))
    }

    /// Syncs the file and reads all of it back, with the same checks as an import.
    pub(crate) fn verify(&self) -> Result<(), Failure> {
        let verified =
            self.file.sync_all().and_then(|()| inspect_file(&ReadOnlyDisk, &self.partial, Depth::Everything));
        verified.map(drop).map_err(|error| {
            let state = if lovebird_backup::is_loss(&error) { "is damaged" } else { "cannot be verified" };
            Failure::File(format!(
                "the exported file {state}, and is not kept: {error}; check this disk and the node's disk"
            ))
        })
    }

    /// Like [`PartialFile::finish`], but with another name in the same directory.
    pub(crate) fn finish_as(mut self, path: &Path) -> Result<(), Failure> {
        path.clone_into(&mut self.path);
        self.finish()
    }

    /// Syncs the file, gives it its final name, and syncs the directory.
    pub(crate) fn finish(mut self) -> Result<(), Failure> {
        // Another program may have created a file with this name in the meantime.
        check(&self.path, self.if_exists)?;
        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let named = self.file.sync_all().and_then(|()| fs::rename(&self.partial, &self.path));
        self.is_complete = named.is_ok();
        named
            .and_then(|()| File::open(parent.unwrap_or(Path::new(".")))?.sync_all())
            .map_err(|error| Failure::File(format!("cannot write {}: {error}", self.path.display())))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.is_complete {
            // If the file cannot be deleted, the next export reports the file that was left behind.
            let _ = fs::remove_file(&self.partial);
        }
    }
}

fn check(path: &Path, if_exists: IfExists) -> Result<(), Failure> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => {
            Err(Failure::File(format!("{} is a directory: give the name of a file", path.display())))
        }
        Ok(_) if if_exists == IfExists::Refuse => Err(Failure::File(format!(
            "{} already exists: choose another name, or replace it with --force",
            path.display()
        ))),
        _ => Ok(()),
    }
}

fn partial(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(".partial");
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn file_is_renamed_when_complete() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let mut file = PartialFile::new(&path, IfExists::Refuse).unwrap();
        file.write(b"one ").unwrap();
        assert_eq!(names(directory.path()), ["file.partial"]);
        file.write(b"two").unwrap();
        file.finish().unwrap();
        assert_eq!(names(directory.path()), ["file"]);
        assert_eq!(fs::read(&path).unwrap(), b"one two");
    }

    #[test]
    fn a_file_that_is_no_snapshot_fails_the_check() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = PartialFile::new(&directory.path().join("file"), IfExists::Refuse).unwrap();
        file.write(&[7; 4096]).unwrap();
        assert!(file.verify().unwrap_err().to_string().contains("is damaged"));
    }

    #[test]
    fn dropped_file_is_deleted_and_the_old_file_stays() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "before").unwrap();
        let mut file = PartialFile::new(&path, IfExists::Replace).unwrap();
        file.write(b"half").unwrap();
        drop(file);
        assert_eq!(names(directory.path()), ["file"]);
        assert_eq!(fs::read(&path).unwrap(), b"before");
    }

    #[test]
    fn existing_file_is_replaced_only_on_request() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let message = |refused: Result<PartialFile, Failure>| {
            refused.unwrap_err().to_string().replace(directory.path().to_str().unwrap(), "D")
        };
        // Another program creates the file during the export.
        let file = PartialFile::new(&path, IfExists::Refuse).unwrap();
        assert_eq!(
            message(PartialFile::new(&path, IfExists::Refuse)),
            "error: D/file.partial already exists: another export is writing it or was interrupted; if none is running, delete it"
        );
        fs::write(&path, "before").unwrap();
        file.finish().unwrap_err();
        assert_eq!(
            message(PartialFile::new(&path, IfExists::Refuse)),
            "error: D/file already exists: choose another name, or replace it with --force"
        );
        assert_eq!(
            message(PartialFile::new(directory.path(), IfExists::Replace)),
            "error: D is a directory: give the name of a file"
        );
        PartialFile::new(&path, IfExists::Replace).unwrap().finish().unwrap();
        assert_eq!((names(directory.path()), fs::read(&path).unwrap()), (vec!["file".to_owned()], vec![]));
    }
}
