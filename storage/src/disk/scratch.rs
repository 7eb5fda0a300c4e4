//! Temporary folders on the real disk.

use std::fs::remove_dir_all;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, io, process};

use super::system::create_private_dir;

/// Stores lie here, unless the user has set `TMPDIR`, or the folder has less room than this.
const MEMORY_FOLDER: &str = "/dev/shm";
const MEMORY_BYTES_MIN: u64 = 1 << 30;

/// Dropping this value removes the folder. Its name is not random, because a simulation's random numbers repeat.
#[doc(hidden)]
pub struct ScratchFolder(PathBuf);

impl ScratchFolder {
    /// Creates a folder for a node whose disk is simulated.
    #[cfg(not(madsim))]
    pub fn create() -> io::Result<Self> {
        Self::create_in(&env::temp_dir())
    }

    /// Creates a folder for a simulated node. A run that is cut short does not drop its nodes. So their folders lie
    /// within one that ends with the run's thread.
    #[cfg(madsim)]
    pub fn create() -> io::Result<Self> {
        thread_local!(static OF_RUN: io::Result<ScratchFolder> = ScratchFolder::create_fast());
        OF_RUN.with(|of_run| match of_run {
            Ok(parent) => Self::create_in(&parent.0),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        })
    }

    /// Creates a folder in memory, unless `TMPDIR` is set. On a real disk, the syncs of a store take most of a test.
    pub fn create_fast() -> io::Result<Self> {
        let prefers_memory = env::var_os("TMPDIR").is_none() && free_bytes_in_memory() >= MEMORY_BYTES_MIN;
        let in_memory = prefers_memory.then(|| Self::create_in(MEMORY_FOLDER.as_ref()).ok()).flatten();
        in_memory.map_or_else(|| Self::create_in(&env::temp_dir()), Ok)
    }

    /// Creates a folder within `parent`.
    pub fn create_in(parent: &Path) -> io::Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        loop {
            let path = parent.join(format!(
                "lovebird-store-{}-{}",
                process::id(),
                NEXT.fetch_add(1, Ordering::Relaxed)
            ));
            match create_private_dir(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                created => return created.map(|()| ScratchFolder(path)),
            }
        }
    }
}

#[cfg(target_os = "linux")]
fn free_bytes_in_memory() -> u64 {
    rustix::fs::statvfs(MEMORY_FOLDER).map_or(0, |it| it.f_bavail.saturating_mul(it.f_frsize))
}

#[cfg(not(target_os = "linux"))]
fn free_bytes_in_memory() -> u64 {
    0
}

impl AsRef<Path> for ScratchFolder {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl Drop for ScratchFolder {
    fn drop(&mut self) {
        drop(remove_dir_all(&self.0));
    }
}
