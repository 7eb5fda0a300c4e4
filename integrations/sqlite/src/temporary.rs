//! Keeps SQLite's temporary files beside their database. The system's folder for them may be small or read-only.

use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::{fs, io};

use lovebird_sqlite_vfs::Observer;

/// The beginning of the names of all temporary files. Release 0.2.1 removes such files, too.
pub(crate) const PREFIX: &str = "export-";

/// An absolute path of a folder. As an observer, it only places temporary files.
pub(crate) struct Folder(pub(crate) PathBuf);

impl Observer for Folder {
    fn temporary_path(&self) -> PathBuf {
        self.0.join(format!("{PREFIX}{:016x}", RandomState::new().hash_one(())))
    }
}

/// Removes the temporary files that a crash has left, but not those with a name in `kept`.
pub(crate) fn remove_all(folder: &Path, kept: &[&str]) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        if name.to_string_lossy().starts_with(PREFIX) && kept.iter().all(|kept| name != *kept) {
            fs::remove_file(folder.join(name))?;
        }
    }
    Ok(())
}

/// Creates a temporary file. The library may have replaced the store meanwhile, or somebody may have deleted it. The file
/// then lies in the nearest folder that is left.
pub(crate) fn file_near(folder: &Path) -> io::Result<tempfile::NamedTempFile> {
    let folder = folder.ancestors().find(|folder| folder.is_dir()).unwrap_or(folder);
    tempfile::NamedTempFile::with_prefix_in(PREFIX, folder)
}
