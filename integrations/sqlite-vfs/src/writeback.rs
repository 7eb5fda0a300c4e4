//! A call of the system for which the standard library has no function.

use std::fs::File;

/// Asks the system to begin writing a file's changed pages to the disk. This makes nothing durable, and the next sync
/// still reports a failed write. Works only on Linux.
pub fn start_writeback(file: &File) {
    #[cfg(target_os = "linux")]
    {
        use std::ffi::{c_int, c_uint};
        use std::os::fd::AsRawFd;

        // The flags that wait would take the report of a failed write away from the next sync.
        const SYNC_FILE_RANGE_WRITE: c_uint = 2;
        unsafe extern "C" {
            fn sync_file_range(descriptor: c_int, offset: i64, bytes: i64, flags: c_uint) -> c_int;
        }
        // SAFETY: The descriptor is open while `file` is borrowed, and the call touches no memory of the process.
        unsafe { sync_file_range(file.as_raw_fd(), 0, 0, SYNC_FILE_RANGE_WRITE) };
    }
    #[cfg(not(target_os = "linux"))]
    let _ = file;
}
