//! Tells one mount of a volume from the next. A volume that is detached by force loses its unsynced writes, although
//! its machine goes on.
//!
//! The id of a mount point is of no use, because each container has its own for the same cache. But Linux gives ext4,
//! XFS and F2FS a new folder in `/sys/fs` whenever it reads their superblock, and that folder gets a new inode number.
//! For other file systems, only another device or a new attachment of it shows.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{major, minor};

const FILE_SYSTEMS: [&str; 3] = ["ext4", "xfs", "f2fs"];

/// A number for the present mount of the file system on this device. `sys` is the place of sysfs.
pub(super) fn mount_id(sys: &Path, device: u64) -> u64 {
    let entry = sys.join(format!("dev/block/{}:{}", major(device), minor(device)));
    // Without a block device, the number is arbitrary. Each container may see another one.
    let Ok(block) = fs::canonicalize(entry) else { return 0 };
    let name = block.file_name().unwrap_or_default();
    let folder = FILE_SYSTEMS.iter().find_map(|kind| fs::metadata(sys.join("fs").join(kind).join(name)).ok());
    let inodes = [fs::metadata(&block).ok(), folder].map(|found| found.map_or(0, |found| found.ino()));
    inodes[0].rotate_left(32) ^ inodes[1]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_mount_or_a_new_attachment_changes_the_id() {
        let root = tempfile::tempdir().unwrap();
        let sys = root.path();
        for folder in ["dev/block", "devices/vdb", "fs/xfs/vdb"] {
            fs::create_dir_all(sys.join(folder)).unwrap();
        }
        std::os::unix::fs::symlink("../../devices/vdb", sys.join("dev/block/254:16")).unwrap();
        let id = || mount_id(sys, rustix::fs::makedev(254, 16));
        for folder in ["fs/xfs/vdb", "devices/vdb"] {
            let before = id();
            assert_eq!(id(), before);
            // The old folder stays, so that the new one cannot get its inode.
            fs::rename(sys.join(folder), sys.join(folder).with_extension("old")).unwrap();
            fs::create_dir(sys.join(folder)).unwrap();
            assert_ne!(id(), before, "{folder}");
        }
        assert_eq!(mount_id(sys, rustix::fs::makedev(0, 41)), 0);
    }
}
