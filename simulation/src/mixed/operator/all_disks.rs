//! The disks of all machines as one file system, as an operator mounts them for a rescue.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_storage::disk::DiskLock;
use lovebird_storage::{Disk, DiskFile, MemoryDisk};

/// The data directory and the disk of each machine.
pub(super) struct AllDisks(pub(super) Vec<(PathBuf, MemoryDisk)>);

impl AllDisks {
    fn of(&self, path: &Path) -> io::Result<&MemoryDisk> {
        let found = self.0.iter().find(|(directory, _)| path.starts_with(directory));
        found
            .map(|(_, disk)| disk)
            .ok_or_else(|| io::Error::other(format!("{} is in no data directory", path.display())))
    }
}

impl Disk for AllDisks {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.of(path)?.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.of(path)?.open(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.of(path)?.exists(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.of(dir)?.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.of(from)?.rename(from, to)
    }

    fn relocate(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.of(from)?.relocate(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.of(path)?.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.of(dir)?.remove_dir(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.of(dir)?.create_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.of(dir)?.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        self.of(path)?.lock(path)
    }
}
