//! Tells one mount of a volume from the next. A volume that is detached by force loses its unsynced writes, although
//! its machine goes on.
//!
//! The id of a mount point is a last resort, because each container has its own for the same cache. But Linux gives ext4,
//! XFS and F2FS a new folder in `/sys/fs` whenever it reads their superblock, and that folder gets a new inode number.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags, major, minor, statfs, statx};

const FILE_SYSTEMS: [&str; 3] = ["ext4", "xfs", "f2fs"];

/// tmpfs and overlayfs, by their numbers in `statfs`. Neither can be detached and come back with only its synced writes.
const UNDETACHABLE: [u32; 2] = [0x0102_1994, 0x794c_7630];

/// `STATX_MNT_ID_UNIQUE`, from Linux 6.8 on. The older id of a mount is used again at once.
const UNIQUE_MOUNT_ID: u32 = 0x4000;

/// A number that changes when the volume of `dir` is mounted again. `None` if nothing would show that.
pub(super) fn mount_id(dir: &Path) -> Option<u64> {
    if UNDETACHABLE.contains(&(statfs(dir).ok()?.f_type as u32)) {
        return Some(0);
    }
    superblock_id(Path::new("/sys"), fs::metadata(dir).ok()?.dev()).or_else(|| mount_point_id(dir))
}

/// `sys` is the place of sysfs.
fn superblock_id(sys: &Path, device: u64) -> Option<u64> {
    let block = fs::canonicalize(sys.join(format!("dev/block/{}:{}", major(device), minor(device)))).ok()?;
    let name = block.file_name()?;
    let folder =
        FILE_SYSTEMS.iter().find_map(|kind| fs::metadata(sys.join("fs").join(kind).join(name)).ok())?;
    Some(fs::metadata(&block).ok()?.ino().rotate_left(32) ^ folder.ino())
}

fn mount_point_id(dir: &Path) -> Option<u64> {
    let found = statx(CWD, dir, AtFlags::empty(), StatxFlags::from_bits_retain(UNIQUE_MOUNT_ID)).ok()?;
    (found.stx_mask & UNIQUE_MOUNT_ID != 0).then_some(found.stx_mnt_id)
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
        let id = || superblock_id(sys, rustix::fs::makedev(254, 16)).unwrap();
        for folder in ["fs/xfs/vdb", "devices/vdb"] {
            let before = id();
            assert_eq!(id(), before);
            // The old folder stays, so that the new one cannot get its inode.
            fs::rename(sys.join(folder), sys.join(folder).with_extension("old")).unwrap();
            fs::create_dir(sys.join(folder)).unwrap();
            assert_ne!(id(), before, "{folder}");
        }
        assert_eq!(superblock_id(sys, rustix::fs::makedev(0, 41)), None);
    }

    #[test]
    fn another_file_system_has_the_id_of_its_mount_point_or_none() {
        let [first, again, other] = ["/proc", "/proc/self", "/sys"].map(|dir| mount_id(Path::new(dir)));
        assert_eq!(first, again);
        assert!(first.is_none() || first != other, "{first:?}");
    }
}
