//! The interface to the file system. `lovebird-storage` implements it, for the real disk and for one in memory.
//!
//! # Contract
//!
//! - A crash may undo [`DiskFile::write_at`] and [`DiskFile::set_len`] until [`DiskFile::sync_data`] has returned. The crash may undo one
//!   part of a write and keep another part. But each sector of 512 bytes is written completely or not at all.
//! - A crash may undo [`Disk::create`], [`Disk::rename`] and [`Disk::remove`] until [`Disk::sync_dir`] of the directory has
//!   returned.
//! - After `sync_data` or `sync_dir` has failed, it is unknown which data is durable. Callers never repeat the sync, because a second call
//!   may succeed without writing the data.
//! - If a file is removed or replaced, a handle that is already open can still read the old file.

use std::any::Any;
use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::room::Measurement;

/// Files and directories. The module's documentation describes the contract.
pub trait Disk: Send + Sync + 'static {
    /// Creates a new, empty file and opens it for reading and writing.
    ///
    /// # Errors
    /// Returns `AlreadyExists` if the file exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens a file for reading and writing.
    ///
    /// # Errors
    /// Returns `NotFound` if the file does not exist.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Fails if the file system of this file takes no more writes. Changes nothing. Any other obstacle, such as a missing file, is no error.
    #[doc(hidden)]
    fn check_writable(&self, path: &Path) -> io::Result<()> {
        match self.open(path) {
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Err(error),
            _ => Ok(()),
        }
    }

    /// Whether a file or a directory exists at `path`.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Returns the sorted names of all files and directories in a directory. Leaves out `lost+found`, which belongs to the file
    /// system.
    ///
    /// # Errors
    /// Returns `NotFound` if the directory does not exist.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Renames a file within its directory. The change is atomic. If there is already a file with the new name, replaces that file.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Moves a file or a directory into another directory of the same disk. The change is atomic, and durable when this method returns.
    ///
    /// # Errors
    /// `Unsupported` by default. Only repairs and states on disk need this method.
    fn relocate(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "this disk cannot move files between directories"))
    }

    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and everything in it.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;

    /// Creates a directory and its parents. The new directories are durable when this method returns. Succeeds if the directory already
    /// exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Makes all changes to the names in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Locks a file. The lock ends when the returned guard is dropped or when the process ends. Creates the file if it does not exist.
    ///
    /// # Errors
    /// Returns `WouldBlock` if the file is already locked.
    fn lock(&self, path: &Path) -> io::Result<DiskLock>;

    /// The free space for the files of a directory. Unknown by default.
    fn free_bytes(&self, _dir: &Path) -> Option<u64> {
        None
    }

    /// A number that changes whenever the machine restarts, and so may have lost unsynced writes. Unknown by default.
    fn boot_id(&self) -> Option<u64> {
        None
    }

    /// Like [`Disk::boot_id`], but also changes when only the volume of this directory may have lost unsynced writes.
    #[doc(hidden)]
    fn cache_id(&self, _dir: &Path) -> Option<u64> {
        self.boot_id()
    }

    /// The size of the disk that holds a directory. Unknown by default.
    fn size_bytes(&self, _dir: &Path) -> Option<u64> {
        None
    }

    /// All that the disk tells about the space for a directory. By default, that is the free space and the size.
    #[doc(hidden)]
    fn measure(&self, dir: &Path) -> Option<Measurement> {
        let free = self.free_bytes(dir)?;
        Some(Measurement { free, size: self.size_bytes(dir).unwrap_or(u64::MAX), inodes: None })
    }

    /// Whether the operating system does not know these files, so that a database cannot open them.
    fn is_simulated(&self) -> bool {
        false
    }
}

/// One open file. The module's documentation describes the contract.
pub trait DiskFile: Send + Sync + 'static {
    /// Writes all of `bytes` at `offset`. Fails if it cannot write all bytes.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Reads from `offset` on, until `buffer` is full or the file ends. Returns the number of bytes that were read.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Makes the written data and the length of the file durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Sets the length of the file in bytes. If the file is longer, removes its end. If the file is shorter, adds zeros.
    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// Extends the file with zeros until its length is `bytes`. Reserves the disk space if the file system supports this.
    fn allocate(&self, bytes: u64) -> io::Result<()>;

    /// Asks the system to read these bytes from the device next time, and not from its cache. Does nothing by default.
    fn forget_cached(&self, _offset: u64, _bytes: u64) {}

    /// Promises that nobody else opens this file. So once it is removed and this handle is dropped, its disk space may be
    /// freed in steps. Does nothing by default.
    fn mark_as_private(&self) {}

    /// The file of the operating system, for locks and hints that this trait lacks. A simulated file has none.
    #[doc(hidden)]
    fn of_system(&self) -> Option<&File> {
        None
    }

    /// Length of the file in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the length of the file is 0.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Holds a lock until it is dropped.
pub struct DiskLock(
    #[expect(dead_code, reason = "dropping the guard releases the lock")] Box<dyn Any + Send + Sync>,
);

impl DiskLock {
    /// Creates a lock that is released when `guard` is dropped.
    pub fn new(guard: impl Any + Send + Sync) -> Self {
        DiskLock(Box::new(guard))
    }
}

impl fmt::Debug for DiskLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DiskLock")
    }
}
