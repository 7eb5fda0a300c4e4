//! Stands in for the operating system's VFS, with the files on any [`Disk`]. The [observer](crate::file) lies in front of
//! it as usual, so SQLite and the store run the same code as on a real disk.
//!
//! Locks and shared memory exist only between the connections that share one [`SimulatedFiles`].

mod file;
mod locks;

use std::collections::BTreeMap;
use std::ffi::{CStr, c_char, c_int};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use lovebird_core::ports::disk::Disk;
use rusqlite::ffi::{self, SQLITE_OK};

pub(crate) use self::file::SimulatedFile;
use self::locks::Shared;
use crate::vfs::lock;

/// The files of some connections, on a disk that the operating system does not know.
pub struct SimulatedFiles {
    disk: Arc<dyn Disk>,
    shared: Mutex<BTreeMap<PathBuf, Weak<Mutex<Shared>>>>,
}

impl SimulatedFiles {
    /// An [`Observer`](crate::Observer) gives this to its connection.
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        SimulatedFiles { disk, shared: Mutex::default() }
    }

    /// `flags` are those of `xOpen`.
    pub(crate) fn open(&self, path: &Path, flags: c_int) -> io::Result<SimulatedFile> {
        let may_create = flags & ffi::SQLITE_OPEN_CREATE != 0;
        let is_new = may_create && !self.disk.exists(path)?;
        let file = if is_new { self.disk.create(path)? } else { self.disk.open(path)? };
        if flags & ffi::SQLITE_OPEN_DELETEONCLOSE != 0 {
            self.disk.remove(path)?;
        }
        // As on Unix, the first sync of a new journal also makes its name durable.
        let is_journal = flags & (ffi::SQLITE_OPEN_WAL | ffi::SQLITE_OPEN_MAIN_JOURNAL) != 0;
        let folder = path.parent().filter(|_| may_create && is_journal);
        let unsynced_folder = folder.map(|folder| (self.disk.clone(), folder.to_owned()));
        Ok(SimulatedFile::new(file, self.shared_of(path), unsynced_folder))
    }

    fn shared_of(&self, path: &Path) -> Arc<Mutex<Shared>> {
        let mut all = lock(&self.shared);
        all.retain(|_, shared| shared.strong_count() > 0);
        let shared = all.get(path).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(path.to_owned(), Arc::downgrade(&shared));
        shared
    }

    /// Like `xDelete`.
    pub(crate) fn delete(&self, path: &Path, syncs_folder: bool) -> c_int {
        let folder = path.parent().filter(|_| syncs_folder);
        match self.disk.remove(path).and_then(|()| folder.map_or(Ok(()), |folder| self.disk.sync_dir(folder)))
        {
            Ok(()) => SQLITE_OK,
            Err(error) if error.kind() == io::ErrorKind::NotFound => ffi::SQLITE_IOERR_DELETE_NOENT,
            Err(_) => ffi::SQLITE_IOERR_DELETE,
        }
    }

    /// Like `xAccess`. As on Unix, an empty file counts as missing.
    pub(crate) fn has(&self, path: &Path) -> io::Result<bool> {
        Ok(self.disk.exists(path)? && !self.disk.open(path)?.is_empty()?)
    }
}

/// A path that is not UTF-8 names no file.
///
/// # Safety
/// `name` must end with a zero, and outlive the result.
pub(crate) unsafe fn path_of<'a>(name: *const c_char) -> &'a Path {
    // SAFETY: The caller vouches for it.
    Path::new(unsafe { CStr::from_ptr(name) }.to_str().unwrap_or_default())
}
