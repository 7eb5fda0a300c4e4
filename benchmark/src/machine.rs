//! Properties of the machine that affect the results. The machine's name is not included, because it tells a reader nothing.

use std::fs;
use std::io;
use std::path::Path;

/// Number of cores that this process may use.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The type of the file system that contains `dir`, such as `ext4`, or "unknown" if the system does not report it.
///
/// # Errors
/// Returns an error if the directory does not exist.
pub fn file_system(dir: &Path) -> io::Result<String> {
    let dir = fs::canonicalize(dir)?;
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    Ok(find(&mounts, &dir).unwrap_or("unknown").to_owned())
}

/// The type of the innermost mount that contains `dir`. If two lines have the same mount point, this function uses the later line, because
/// the later mount hides the earlier mount.
fn find<'a>(mounts: &'a str, dir: &Path) -> Option<&'a str> {
    // The fields are described in proc_pid_mountinfo(5). The mount point is the fifth field. The type is the first field after a single
    // hyphen.
    let mount = |line: &'a str| {
        let (fields, rest) = line.split_once(" - ")?;
        Some((fields.split(' ').nth(4)?, rest.split(' ').next()?))
    };
    mounts
        .lines()
        .filter_map(mount)
        .filter(|(point, _)| dir.starts_with(point))
        .max_by_key(|(point, _)| point.len())
        .map(|(_, kind)| kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_determines_the_type() {
        let mounts = "22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/a rw\n\
                      30 22 0:26 / /tmp rw - tmpfs tmpfs rw\n\
                      31 22 0:27 / /tmpest rw - xfs /dev/b rw\n";
        assert_eq!(find(mounts, Path::new("/tmp/x")), Some("tmpfs"));
        assert_eq!(find(mounts, Path::new("/tmpest")), Some("xfs"));
        assert_eq!(find(mounts, Path::new("/home")), Some("ext4"));
        assert_eq!(find("", Path::new("/home")), None);
    }
}
