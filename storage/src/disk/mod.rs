//! Interface to the file system. Every byte that Lovebird stores goes through [`Disk`] and [`DiskFile`].
//!
//! The traits are synchronous and small. So a simulator can run the same code on a simulated disk with faults.
//!
//! [Their contract](lovebird_core::ports::disk) says what a crash may undo.
//!
//! [`RealDisk`] uses the files of the operating system. [`ReadOnlyDisk`] can only read these files. [`MemoryDisk`] keeps all files in
//! memory. On a [`MemoryDisk`], tests can make calls fail and can simulate crashes.

mod memory;
mod real;
mod read_only;
pub(crate) mod descriptors;
#[cfg(unix)]
mod freeing;
#[doc(hidden)]
pub mod system;
#[cfg(target_os = "linux")]
mod mounts;
mod scratch;
pub(crate) mod unreadable;
pub(crate) mod stable_read;

use std::io;
use std::path::Path;

#[doc(inline)]
pub use lovebird_core::ports::disk::{Disk, DiskFile, DiskLock};
pub use memory::{Call, Fault, LostSector, MemoryDisk, Space};
pub use read_only::ReadOnlyDisk;
pub use real::RealDisk;
#[doc(hidden)]
pub use scratch::ScratchFolder;

/// Size of a sector. A disk writes a sector completely or not at all.
pub const SECTOR_BYTES: usize = 512;

/// Name of a directory that some file systems create at the top of a volume. Lovebird ignores this directory.
const LOST_AND_FOUND: &str = "lost+found";

/// Whether file systems, volume managers, file browsers or Git put this name into a directory of their own accord.
pub(crate) fn is_of_platform(name: &str) -> bool {
    const NAMES: [&str; 13] = [
        ".DS_Store",
        ".fseventsd",
        ".gitignore",
        ".gitkeep",
        ".keep",
        ".snapshot",
        ".snapshots",
        ".trashcan",
        ".zfs",
        "@eaDir",
        "System Volume Information",
        "Thumbs.db",
        "desktop.ini",
    ];
    NAMES.contains(&name)
        || ["._", ".nfs", ".fuse_hidden", ".Trash"].iter().any(|prefix| name.starts_with(prefix))
}

/// Like [`Disk::list`], but without the names [of the platform](is_of_platform).
pub(crate) fn list_own(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<String>> {
    Ok(disk.list(dir)?.into_iter().filter(|name| !is_of_platform(name)).collect())
}

/// Reads from `offset` on and fills the whole `buffer`.
///
/// # Errors
/// Returns `UnexpectedEof` if the file is too short.
pub fn read_exact_at(file: &dyn DiskFile, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    let read = file.read_at(offset, buffer)?;
    if read < buffer.len() {
        return Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            format!("expected {} bytes at byte {offset}, found {read}", buffer.len()),
        ));
    }
    Ok(())
}
