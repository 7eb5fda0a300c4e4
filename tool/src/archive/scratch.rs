//! A folder for temporary files. If its process is killed, the next process that uses the same parent deletes it.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, io};

use lovebird_backup::Folder;
use lovebird_core::ports::runtime::random_u64;
use lovebird_storage::{Disk, RealDisk};

use crate::failure::Failure;

const PREFIX: &str = ".lovebird-scratch-";
const FILES: &str = "files";

/// The file that the owner keeps locked. It gets this name only after it is locked.
const LOCK: &str = "lock";

/// Deletes its folder when it is dropped.
pub(crate) struct Scratch {
    path: PathBuf,
    /// The parents that did not exist before, the innermost first.
    new_parents: Vec<PathBuf>,
    _lock: File,
}

impl Scratch {
    /// The system's folder for large temporary files. `/tmp` is often in memory.
    pub(crate) fn default_parent() -> PathBuf {
        env::var_os("TMPDIR").filter(|path| !path.is_empty()).map_or("/var/tmp".into(), PathBuf::from)
    }

    pub(crate) fn new(parent: &Path) -> Result<Scratch, Failure> {
        Scratch::create(parent).map_err(|error| {
            Failure::File(format!(
                "cannot keep temporary files in {}: {error}; choose another folder with --scratch",
                parent.display()
            ))
        })
    }

    pub(crate) fn folder(&self) -> Folder {
        super::folder(&self.path.join(FILES))
    }

    fn create(parent: &Path) -> io::Result<Scratch> {
        let new_parents = parent.ancestors().take_while(|path| !path.exists()).map(Path::to_owned).collect();
        let path = parent.join(format!("{PREFIX}{:016x}", random_u64()));
        // The parents must be durable, because an import may put its data into them.
        RealDisk.create_dir(&path.join(FILES))?;
        let unnamed = path.join(LOCK).with_extension("new");
        let lock = File::create_new(&unnamed)?;
        lock.lock()?;
        fs::rename(unnamed, path.join(LOCK))?;
        let user = lock.metadata()?.uid();
        for entry in fs::read_dir(parent)?.flatten() {
            let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX)
                && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == user);
            if is_ours && is_abandoned(&entry.path()) {
                delete(&entry.path());
            }
        }
        Ok(Scratch { path, new_parents, _lock: lock })
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        delete(&self.path);
        for parent in &self.new_parents {
            // This fails, as it should, if the folder has got other content meanwhile.
            let _ = fs::remove_dir(parent);
        }
    }
}

fn is_abandoned(path: &Path) -> bool {
    File::options().write(true).open(path.join(LOCK)).is_ok_and(|lock| lock.try_lock().is_ok())
}

/// Deletes the lock last, so that another process continues after a kill.
fn delete(path: &Path) {
    let _ = fs::remove_dir_all(path.join(FILES));
    let _ = fs::remove_dir_all(path);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_folders_are_deleted_and_nothing_stays() {
        let top = tempfile::tempdir().unwrap();
        let parent = top.path().join("new/parent");
        let in_use = Scratch::new(&parent).unwrap();
        let abandoned = parent.join(format!("{PREFIX}1"));
        fs::create_dir_all(abandoned.join(FILES)).unwrap();
        fs::write(abandoned.join(LOCK), "").unwrap();
        drop(Scratch::new(&parent).unwrap());
        assert!(in_use.path.exists());
        assert!(!abandoned.exists());
        drop(in_use);
        assert_eq!(fs::read_dir(top.path()).unwrap().count(), 0);
    }
}
