//! Keeps room for the next start of a node, which must write a few small files even if the disk is full.
//!
//! The room is a file with the name of a spare segment. Every release removes such files when it opens the log, and a
//! start writes nothing before that.

use std::path::Path;

use crate::disk::Disk;

const NAME: &str = "start.spare";

/// Enough for the identity, and for two copies of the metadata of a node with the most groups.
const BYTES_MAX: u64 = 512 << 10;

/// The file takes at most this part of the free space. So a start on a full disk keeps most of what it has just freed.
const FREE_SPACE_DIVISOR: u64 = 8;

/// On a small disk, the file takes at most this part of the whole.
const SIZE_DIVISOR: u64 = 200;

/// Creates the file in the directory of a log that has just been opened. A node can run without it, so a failure is only
/// logged.
pub fn keep_room_for_start(disk: &dyn Disk, dir: &Path) {
    let Some((free, size)) = disk.free_bytes(dir).zip(disk.size_bytes(dir)) else { return };
    let bytes = BYTES_MAX.min(free / FREE_SPACE_DIVISOR).min(size / SIZE_DIVISOR);
    if let Err(error) = disk.create(&dir.join(NAME)).and_then(|file| file.allocate(bytes)) {
        tracing::warn!(%error, "cannot keep room on the disk for the next start");
    }
}
