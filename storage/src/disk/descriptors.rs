//! Keeps some file descriptors in reserve.
//!
//! A process has only a limited number of file descriptors, and its network connections may use all of them. If the log cannot open
//! its next segment, the node stops. So this module keeps some descriptors open. If the process needs a descriptor and has no free one,
//! the module releases one of them. If none is left, the caller waits for one.

use std::fs::File;
use std::io;
use std::sync::Mutex;
use std::time::Duration;

use lovebird_core::ports::runtime;

use crate::sync::lock;

/// Number of descriptors in the reserve. A log and its snapshots need two or three new descriptors at the same time.
const RESERVE_SIZE: usize = 8;

/// Error codes of the operating system if the system or the process has no free file descriptor.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

/// A caller waits for a descriptor for up to 30 s.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSES_MAX: u32 = 1500;

static RESERVE: Mutex<Vec<File>> = Mutex::new(Vec::new());

/// Calls `open` to open a file. If the process has no free descriptor, releases one from the reserve and calls `open` again.
pub(super) fn with_reserve<T>(open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    // Windows has no such limit, and its error codes mean other things.
    if cfg!(windows) {
        return open();
    }
    let mut pauses = 0;
    loop {
        let opened = open();
        let is_out =
            opened.as_ref().is_err_and(|error| matches!(error.raw_os_error(), Some(ENFILE | EMFILE)));
        if !is_out {
            refill();
            return opened;
        }
        lovebird_core::throttled!(
            warn,
            "this process has no file descriptors left: close some, or raise the limit (ulimit -n)"
        );
        // Another thread may take the released descriptor first. In that case, the loop releases another descriptor.
        if lock(&RESERVE).pop().is_none() {
            if pauses == PAUSES_MAX {
                return opened;
            }
            pauses += 1;
            runtime::rest(PAUSE);
        }
    }
}

/// The number of open descriptors. `u64::MAX` if none is left to count them, and 0 if the system does not list them.
pub(crate) fn count_open() -> u64 {
    match std::fs::read_dir("/dev/fd") {
        Ok(open) => open.count() as u64,
        Err(error) if cfg!(unix) && matches!(error.raw_os_error(), Some(ENFILE | EMFILE)) => u64::MAX,
        Err(_) => 0,
    }
}

fn refill() {
    let mut reserved = lock(&RESERVE);
    while reserved.len() < RESERVE_SIZE
        && let Ok(file) = File::open("/dev/null")
    {
        reserved.push(file);
    }
}
