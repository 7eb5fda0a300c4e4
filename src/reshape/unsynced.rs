//! The disk for the temporary snapshots of a reshape, which skips the syncs of files.
//!
//! No reshape reads what an earlier one has left, so these files need not survive a crash. A write that the system loses
//! shows as a wrong checksum when the file is read. The new data directory is never written through this disk.

use std::io;
use std::path::Path;
use std::sync::Arc;

use lovebird_core::ports::room::Measurement;
use lovebird_storage::disk::DiskLock;
use lovebird_storage::{Disk, DiskFile};

pub(super) struct Unsynced(Arc<dyn Disk>);

struct UnsyncedFile(Arc<dyn DiskFile>);

impl Unsynced {
    pub(super) fn over(disk: &Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(Unsynced(disk.clone()))
    }
}

impl Disk for Unsynced {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(UnsyncedFile(self.0.create(path)?)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(UnsyncedFile(self.0.open(path)?)))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.remove_dir(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        self.0.lock(path)
    }

    fn measure(&self, dir: &Path) -> Option<Measurement> {
        self.0.measure(dir)
    }

    fn is_simulated(&self) -> bool {
        self.0.is_simulated()
    }
}

impl DiskFile for UnsyncedFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(offset, buffer)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.0.allocate(bytes)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
}
