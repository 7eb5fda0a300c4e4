//! The folder of a database. Its temporary files lie there, too, because the system's folder may be small or read-only.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_sqlite_vfs::{Observer, SimulatedFiles};
use lovebird_storage::{Disk, DiskFile, RealDisk};

/// The beginning of the names of all temporary files. Release 0.2.1 removes such files, too.
const PREFIX: &str = "export-";

/// As an observer, it only places files.
#[derive(Clone)]
pub(crate) struct Folder {
    pub(crate) disk: Arc<dyn Disk>,
    /// On the real disk, this is absolute.
    pub(crate) path: PathBuf,
    simulated: Option<Arc<SimulatedFiles>>,
}

/// Dropping this value removes the file.
pub(crate) struct TemporaryFile {
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) path: PathBuf,
    disk: Arc<dyn Disk>,
}

impl Folder {
    /// A folder of the operating system, with its absolute path.
    pub(crate) fn real(path: PathBuf) -> Folder {
        Folder { disk: Arc::new(RealDisk), path, simulated: None }
    }

    /// A folder that the operating system does not know.
    pub(crate) fn simulated(disk: Arc<dyn Disk>, path: &Path) -> Folder {
        Folder { simulated: Some(Arc::new(SimulatedFiles::new(disk.clone()))), disk, path: path.to_owned() }
    }

    /// Removes the temporary files that a crash has left, but not those with a name in `kept`.
    pub(crate) fn remove_temporary_files(&self, kept: &[&str]) -> io::Result<()> {
        for name in self.disk.list(&self.path)? {
            if name.starts_with(PREFIX) && !kept.contains(&&*name) {
                self.disk.remove(&self.path.join(name))?;
            }
        }
        Ok(())
    }

    /// The library may have replaced the store meanwhile, or somebody may have deleted it. The file then lies in the
    /// nearest folder that is left.
    pub(crate) fn create_temporary_file(&self) -> io::Result<TemporaryFile> {
        let nearest = self.path.ancestors().find(|folder| self.disk.exists(folder).unwrap_or(false));
        let path = unused_path_in(nearest.unwrap_or(&self.path));
        Ok(TemporaryFile { file: self.disk.create(&path)?, path, disk: self.disk.clone() })
    }
}

fn unused_path_in(folder: &Path) -> PathBuf {
    folder.join(format!("{PREFIX}{:016x}", RandomState::new().hash_one(())))
}

impl Observer for Folder {
    fn temporary_path(&self) -> PathBuf {
        unused_path_in(&self.path)
    }

    fn simulated_files(&self) -> Option<&SimulatedFiles> {
        self.simulated.as_deref()
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The next start removes what stays.
        drop(self.disk.remove(&self.path));
    }
}
