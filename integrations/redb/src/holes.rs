//! The parts of a file that take no room on the disk. redb doubles its file long before it fills it, and writes its cache in any order.
//!
//! Other systems than Linux, some file systems and a simulated disk show no holes.

use std::io;
use std::ops::Range;

use lovebird_storage::DiskFile;

/// The end of the hole at the start of `bytes`, but at most `bytes.end`. Returns `bytes.start` if the range begins with data.
#[cfg(target_os = "linux")]
pub(crate) fn end_of_hole(file: &dyn DiskFile, bytes: Range<u64>) -> u64 {
    let Some(file) = file.of_system() else { return bytes.start };
    match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(bytes.start)) {
        Ok(data) => data.min(bytes.end),
        Err(rustix::io::Errno::NXIO) => bytes.end,
        Err(_) => bytes.start,
    }
}

/// The length of the file without its holes.
#[cfg(target_os = "linux")]
pub(crate) fn filled_bytes(file: &dyn DiskFile) -> io::Result<u64> {
    use std::os::unix::fs::MetadataExt;
    let Some(file) = file.of_system() else { return file.len() };
    file.metadata().map(|metadata| metadata.len().min(metadata.blocks() * 512))
}

/// Makes these bytes a hole again. A failure is ignored, because it only wastes disk space.
#[cfg(target_os = "linux")]
pub(crate) fn punch(file: &dyn DiskFile, bytes: Range<u64>) {
    use rustix::fs::FallocateFlags as Flags;
    let Some(file) = file.of_system() else { return };
    _ = rustix::fs::fallocate(
        file,
        Flags::PUNCH_HOLE | Flags::KEEP_SIZE,
        bytes.start,
        bytes.end - bytes.start,
    );
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn end_of_hole(_: &dyn DiskFile, bytes: Range<u64>) -> u64 {
    bytes.start
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn punch(_: &dyn DiskFile, _: Range<u64>) {}

#[cfg(not(target_os = "linux"))]
pub(crate) fn filled_bytes(file: &dyn DiskFile) -> io::Result<u64> {
    file.len()
}
