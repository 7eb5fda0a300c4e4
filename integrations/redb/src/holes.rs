//! The parts of a file that take no room on the disk. redb doubles its file long before it fills it, and writes its cache in any order.
//!
//! Other systems than Linux, and some file systems, show no holes.

use std::fs::File;
use std::ops::Range;

/// Where the hole ends with which `bytes` begin. That is their start if they begin with data.
#[cfg(target_os = "linux")]
pub(crate) fn end_of_hole(file: &File, bytes: Range<u64>) -> u64 {
    match rustix::fs::seek(file, rustix::fs::SeekFrom::Data(bytes.start)) {
        Ok(data) => data.min(bytes.end),
        Err(rustix::io::Errno::NXIO) => bytes.end,
        Err(_) => bytes.start,
    }
}

/// Makes these bytes a hole again. If that fails, only room is lost.
#[cfg(target_os = "linux")]
pub(crate) fn punch(file: &File, bytes: Range<u64>) {
    use rustix::fs::FallocateFlags as Flags;
    _ = rustix::fs::fallocate(
        file,
        Flags::PUNCH_HOLE | Flags::KEEP_SIZE,
        bytes.start,
        bytes.end - bytes.start,
    );
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn end_of_hole(_: &File, bytes: Range<u64>) -> u64 {
    bytes.start
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn punch(_: &File, _: Range<u64>) {}
