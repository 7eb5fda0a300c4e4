//! A disk that can interrupt an inspection, so that the test can change the log at this time.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use lovebird_storage::disk::DiskLock;
use lovebird_storage::{Disk, DiskFile, MemoryDisk};

/// A moment during an inspection at which the test can change the log.
#[derive(Clone, Debug, PartialEq)]
pub enum HookPoint {
    Listed,
    Opened(PathBuf),
    Measured(PathBuf),
    /// The inspection is reading a part of this file. It already has this number of bytes, and will read the rest next.
    Reading(PathBuf, usize),
}

/// A function that is called at each moment. The inspection waits until the function returns.
pub type Hook = Arc<Mutex<dyn FnMut(HookPoint) + Send>>;

/// A disk that calls a function at each moment.
pub struct HookedDisk {
    pub disk: MemoryDisk,
    pub hook: Hook,
}

struct HookedFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    hook: Hook,
}

impl Disk for HookedDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path)?;
        (self.hook.lock().unwrap())(HookPoint::Opened(path.into()));
        Ok(Arc::new(HookedFile { path: path.into(), file, hook: self.hook.clone() }))
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let names = self.disk.list(dir)?;
        (self.hook.lock().unwrap())(HookPoint::Listed);
        Ok(names)
    }
    fn create(&self, _: &Path) -> io::Result<Arc<dyn DiskFile>> {
        unreachable!("an inspection changes nothing")
    }
    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        unreachable!("an inspection changes nothing")
    }
    fn remove(&self, _: &Path) -> io::Result<()> {
        unreachable!("an inspection changes nothing")
    }
    fn remove_dir(&self, _: &Path) -> io::Result<()> {
        unreachable!("an inspection changes nothing")
    }
    fn create_dir(&self, _: &Path) -> io::Result<()> {
        unreachable!("an inspection changes nothing")
    }
    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        unreachable!("an inspection changes nothing")
    }
    fn lock(&self, _: &Path) -> io::Result<DiskLock> {
        unreachable!("an inspection takes no lock")
    }
}

impl DiskFile for HookedFile {
    /// Splits a large read into two parts. An operating system may do the same.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut read = 0;
        if buffer.len() > 4096 {
            let used = whole(&*self.file)?.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1;
            let part = used.next_multiple_of(512).min(buffer.len());
            read = self.file.read_at(offset, &mut buffer[..part])?;
            (self.hook.lock().unwrap())(HookPoint::Reading(self.path.clone(), part));
        }
        Ok(read + self.file.read_at(offset + read as u64, &mut buffer[read..])?)
    }
    fn len(&self) -> io::Result<u64> {
        let len = self.file.len();
        (self.hook.lock().unwrap())(HookPoint::Measured(self.path.clone()));
        len
    }
    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        unreachable!("an inspection changes nothing")
    }
    fn sync_data(&self) -> io::Result<()> {
        unreachable!("an inspection changes nothing")
    }
    fn set_len(&self, _: u64) -> io::Result<()> {
        unreachable!("an inspection changes nothing")
    }
    fn allocate(&self, _: u64) -> io::Result<()> {
        unreachable!("an inspection changes nothing")
    }
}

fn whole(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; file.len()? as usize];
    file.read_at(0, &mut bytes)?;
    Ok(bytes)
}
