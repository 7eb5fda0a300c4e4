//! Access to the files of the operating system.

use std::fmt::Display;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lovebird_core::ports::disk_calls::timed;
use lovebird_core::ports::room::Measurement;

use super::descriptors::with_reserve;
use super::system::{FileExt, create_private_dir, open_dir, private_file};
use super::{Disk, DiskFile, DiskLock, LOST_AND_FOUND};

/// The real disk, for production. Paths are normal paths of the operating system. Only their owner can read new files and
/// directories. Missing parents get the usual permissions, because others may share them. On Windows, all of them inherit
/// the permissions of their parents.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    #[cfg(unix)]
    fn boot_id(&self) -> Option<u64> {
        let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let id = u128::from_str_radix(&text.trim().replace('-', ""), 16).ok()?;
        Some((id ^ (id >> 64)) as u64)
    }

    #[cfg(target_os = "linux")]
    fn cache_id(&self, dir: &Path) -> Option<u64> {
        Some(self.boot_id()? ^ super::mounts::mount_id(dir)?)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        open_with(path, private_file().read(true).write(true).create_new(true))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        open_with(path, OpenOptions::new().read(true).write(true))
    }

    /// After an error of its device, a file system turns read-only, or shuts down and answers each call with `EIO`.
    #[cfg(unix)]
    fn check_writable(&self, path: &Path) -> io::Result<()> {
        use rustix::io::Errno;
        match OpenOptions::new().write(true).open(path) {
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::ROFS | Errno::IO)) => {
                Err(at(path, error))
            }
            _ => Ok(()),
        }
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        fs::exists(path).map_err(|e| at(path, e))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in with_reserve(|| fs::read_dir(dir)).map_err(|e| at(dir, e))? {
            // All Lovebird files have UTF-8 names. If the directory contains any other name, the caller refuses the directory.
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.retain(|name| name != LOST_AND_FOUND);
        names.sort();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to).map_err(|e| at(from, e))
    }

    fn relocate(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.rename(from, to)?;
        [to, from].iter().filter_map(|path| path.parent()).try_for_each(|dir| self.sync_dir(dir))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path).map_err(|e| at(path, e))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir).map_err(|e| at(dir, e))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        create_dir(dir, &|parent| self.sync_dir(parent))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
        with_reserve(|| open_dir(dir)).and_then(|file| timed(|| file.sync_all())).map_err(|e| at(dir, e))
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        self.measure(dir).map(|disk| disk.free)
    }

    fn size_bytes(&self, dir: &Path) -> Option<u64> {
        self.measure(dir).map(|disk| disk.size)
    }

    fn measure(&self, dir: &Path) -> Option<Measurement> {
        measure(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<DiskLock> {
        let mut options = private_file();
        options.read(true).write(true).create(true).truncate(false);
        let file = with_reserve(|| options.open(path)).map_err(|e| at(path, e))?;
        match file.try_lock() {
            Ok(()) => Ok(DiskLock::new(LockedFile(file))),
            Err(TryLockError::WouldBlock) => Err(at(path, io::ErrorKind::WouldBlock.into())),
            Err(TryLockError::Error(e)) => Err(at(path, e)),
        }
    }
}

#[cfg(unix)]
fn measure(dir: &Path) -> Option<Measurement> {
    let disk = rustix::fs::statvfs(dir).ok().filter(|disk| disk.f_blocks > 0)?;
    Some(Measurement {
        free: disk.f_bavail.saturating_mul(disk.f_frsize),
        size: disk.f_blocks.saturating_mul(disk.f_frsize),
        // A file system that makes its inodes as it needs them, such as btrfs, reports none.
        inodes: (disk.f_files > 0).then_some((disk.f_favail, disk.f_files)),
    })
}

#[cfg(not(unix))]
fn measure(_dir: &Path) -> Option<Measurement> {
    None
}

/// Unlocks its file when it is dropped. Closing the file is not enough: a child process that another thread is just starting holds a copy
/// of the descriptor, and with it the lock.
struct LockedFile(File);

impl Drop for LockedFile {
    fn drop(&mut self) {
        // After a failure, the lock still ends when the last copy is closed.
        let _ = self.0.unlock();
    }
}

/// Opens a file only for reading. The process needs only read permission for the file.
pub(super) fn open_for_reading(path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    open_with(path, OpenOptions::new().read(true))
}

fn open_with(path: &Path, options: &OpenOptions) -> io::Result<Arc<dyn DiskFile>> {
    let file = with_reserve(|| options.open(path)).map_err(|e| at(path, e))?;
    Ok(Arc::new(RealFile { file, path: path.into(), is_private: AtomicBool::new(false) }))
}

/// Creates a directory and its parents. Calls `sync` for each parent that may contain a new name.
fn create_dir(dir: &Path, sync: &dyn Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    create_with(dir, create_private_dir, sync)
}

fn create_with(
    dir: &Path,
    create: fn(&Path) -> io::Result<()>,
    sync: &dyn Fn(&Path) -> io::Result<()>,
) -> io::Result<()> {
    if dir.as_os_str().is_empty() {
        return Ok(());
    }
    let parent = dir.parent().unwrap_or(dir);
    if fs::exists(dir).map_err(|e| at(dir, e))? {
        // An earlier process may have created the directory, but stopped before the directory's name was durable. So sync the parent again.
        // If this process has no permission to read the parent, another user has created the directory. In that case, no sync is necessary.
        return sync(parent).or_else(|e| match e.kind() {
            io::ErrorKind::PermissionDenied => Ok(()),
            _ => Err(e),
        });
    }
    create_with(parent, |parent| fs::create_dir(parent), sync)?;
    match create(dir) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(at(dir, e)),
        _ => {}
    }
    sync(parent)
}

struct RealFile {
    file: File,
    /// The path under which the file was opened.
    path: PathBuf,
    is_private: AtomicBool,
}

#[cfg(unix)]
impl Drop for RealFile {
    fn drop(&mut self) {
        if *self.is_private.get_mut() {
            // After a failure, closing the file frees it at once.
            drop(super::freeing::free_in_steps(&self.file));
        }
    }
}

impl RealFile {
    /// Adds the file's path and the failed action to an error, because errors of the operating system do not contain them.
    fn explain(&self, what: impl Display) -> impl Fn(io::Error) -> io::Error {
        move |e| io::Error::new(e.kind(), format!("{}: cannot {what}: {e}", self.path.display()))
    }
}

impl DiskFile for RealFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let what = format_args!("write {} bytes at byte {offset}", bytes.len());
        timed(|| self.file.write_all_at(bytes, offset)).map_err(self.explain(what))
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut read = 0;
        while read < buffer.len() {
            let at = offset + read as u64;
            match self.file.read_at(&mut buffer[read..], at) {
                Ok(0) => break,
                Ok(bytes) => read += bytes,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(self.explain(format_args!("read at byte {at}"))(e)),
            }
        }
        Ok(read)
    }

    fn sync_data(&self) -> io::Result<()> {
        timed(|| self.file.sync_data()).map_err(self.explain("sync it"))
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        timed(|| self.file.set_len(bytes))
            .map_err(self.explain(format_args!("set its length to {bytes} bytes")))
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        timed(|| allocate(&self.file, bytes)).map_err(self.explain(format_args!("reserve {bytes} bytes")))
    }

    #[cfg(target_os = "linux")]
    fn forget_cached(&self, offset: u64, bytes: u64) {
        // This is only a hint, and some file systems refuse it.
        let _ = rustix::fs::fadvise(
            &self.file,
            offset,
            std::num::NonZero::new(bytes),
            rustix::fs::Advice::DontNeed,
        );
    }

    fn of_system(&self) -> Option<&File> {
        Some(&self.file)
    }

    fn mark_as_private(&self) {
        self.is_private.store(true, Ordering::Relaxed);
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata().map_err(self.explain("get its length"))?.len())
    }
}

/// Reserves disk blocks for the whole file. If the disk is full, this function fails, so the log gets the error when it creates a segment.
/// Without reserved blocks, a later write would fail. Reserved blocks also help later syncs, which then write less metadata of the file
/// system.
#[cfg(target_os = "linux")]
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};
    use rustix::io::Errno;

    loop {
        match fallocate(file, FallocateFlags::empty(), 0, bytes) {
            Ok(()) => return Ok(()),
            Err(Errno::INTR) => {}
            // Some file systems cannot reserve blocks. On such a file system, only set the length of the file. The log also works correctly
            // without reserved blocks.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => return file.set_len(bytes),
            Err(e) => return Err(e.into()),
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    file.set_len(bytes)
}

/// Adds the path to an error, because errors of the operating system do not contain it.
fn at(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(all(test, unix))]
mod tests {
    use std::process::Command;
    use std::sync::Mutex;
    use std::thread;

    use super::*;

    #[test]
    fn a_lock_ends_at_once_although_another_thread_starts_processes() {
        let root = tempfile::tempdir().unwrap();
        let starting = thread::spawn(|| (0..100).for_each(|_| _ = Command::new("true").status().unwrap()));
        while !starting.is_finished() {
            drop(RealDisk.lock(&root.path().join("lock")).unwrap());
        }
        starting.join().unwrap();
    }

    #[test]
    fn parent_of_an_existing_directory_is_synced() {
        let root = tempfile::tempdir().unwrap();
        let (data, log) = (root.path().join("data"), root.path().join("data/log"));
        let synced = Mutex::new(Vec::new());
        let sync = |dir: &Path| {
            synced.lock().unwrap().push(dir.to_owned());
            Ok(())
        };
        fs::create_dir(&data).unwrap();
        create_dir(&log, &sync).unwrap();
        assert_eq!(*synced.lock().unwrap(), [root.path(), &data]);
        create_dir(&log, &sync).unwrap();
        assert_eq!(synced.lock().unwrap().last(), Some(&data));
        create_dir(&log, &|_| Err(io::ErrorKind::PermissionDenied.into())).unwrap();
    }

    #[test]
    fn an_error_names_the_file_and_the_offset() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        drop(RealDisk.create(&path).unwrap());
        let error = open_for_reading(&path).unwrap().write_at(512, b"four").unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("{}: cannot write 4 bytes at byte 512: ", path.display())),
            "{error}"
        );
    }

    #[test]
    fn new_directories_and_files_are_private() {
        let parent = tempfile::tempdir().unwrap();
        let (dir, file) = (parent.path().join("data"), parent.path().join("data/identity"));
        RealDisk.create_dir(&dir).unwrap();
        RealDisk.create(&file).unwrap();
        let mode = |path| std::os::unix::fs::MetadataExt::mode(&fs::metadata(path).unwrap()) & 0o777;
        assert_eq!([dir, file].map(mode), [0o700, 0o600]);
    }
}
