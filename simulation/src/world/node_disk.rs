//! Reports each sync of a node's disk to an observer.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_storage::disk::DiskLock;
use lovebird_storage::{Disk, DiskFile, MemoryDisk};

use super::sync_latency::SyncLatency;

/// Access to a disk for one run of a node.
pub(crate) struct NodeDisk {
    disk: MemoryDisk,
    sync_latency: SyncLatency,
}

/// A file that was opened through a [`NodeDisk`].
struct NodeFile {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    sync_latency: SyncLatency,
}

impl NodeDisk {
    /// Creates access to `disk`. Reports each sync to `sync_latency`.
    pub(crate) fn new(disk: MemoryDisk, sync_latency: SyncLatency) -> NodeDisk {
        NodeDisk { disk, sync_latency }
    }

    fn wrap(&self, path: &Path, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(NodeFile { file, path: path.to_owned(), sync_latency: self.sync_latency.clone() })
    }
}

impl Disk for NodeDisk {
    fn boot_id(&self) -> Option<u64> {
        self.disk.boot_id()
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(path, self.disk.create(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(path, self.disk.open(path)?))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn relocate(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.relocate(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.remove_dir(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let result = self.disk.sync_dir(dir);
        self.sync_latency.on_sync(dir, &result);
        result
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        self.disk.lock(path)
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        self.disk.free_bytes(dir)
    }

    fn size_bytes(&self, dir: &Path) -> Option<u64> {
        self.disk.size_bytes(dir)
    }

    fn is_simulated(&self) -> bool {
        self.disk.is_simulated()
    }
}

impl DiskFile for NodeFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buffer)
    }

    fn sync_data(&self) -> io::Result<()> {
        let result = self.file.sync_data();
        self.sync_latency.on_sync(&self.path, &result);
        result
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.file.allocate(bytes)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}
