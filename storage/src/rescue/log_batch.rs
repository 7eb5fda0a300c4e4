//! Writes to the logs of many groups with few syncs.

use std::io;
use std::path::Path;
use std::sync::Arc;

use lovebird_core::ports::log_store::Completion;

use super::FIRST_GROUP;
use crate::directory::LOG;
use crate::disk::Disk;
use crate::log::{Drive, IfMissing, Log, Options, Prepare};

/// Size of a new log segment in bytes. It is small, because a rescue writes little data and the disk may be almost full. The node chooses
/// the size of later segments.
const SEGMENT_BYTES: u64 = 1 << 20;

/// Opens the log of the data directory at `path`, and lets `queue` make its changes. Then writes all changes together, and returns when
/// they are durable.
pub(super) fn write(
    disk: &Arc<dyn Disk>,
    path: &Path,
    missing: IfMissing,
    queue: impl FnOnce(&Log) -> io::Result<()>,
) -> io::Result<()> {
    let options =
        Options { segment_bytes: SEGMENT_BYTES, missing, prepare: Prepare::Reserve, ..Options::default() };
    // Nobody runs the writer, so the log writes only when it is closed. A closing log writes no entries forward.
    let (log, _writer) = Log::open_manual(disk.clone(), &path.join(LOG), &options, || ())?;
    let first = log.group(FIRST_GROUP);
    queue(&log)?;
    log.close();
    first.failure().map_or(Ok(()), |cause| Err(io::Error::other(cause)))
}

/// Like [`write()`], for more data than fits into memory. The log must exist. Each change is written before its call returns.
pub(super) fn write_much(
    disk: &Arc<dyn Disk>,
    path: &Path,
    change: impl FnOnce(&Log) -> io::Result<()>,
) -> io::Result<()> {
    let options = Options {
        missing: IfMissing::Refuse,
        prepare: Prepare::Reserve,
        drive: Drive::InPlace,
        ..Options::default()
    };
    let log = Log::open(disk.clone(), &path.join(LOG), &options)?;
    let first = log.group(FIRST_GROUP);
    change(&log)?;
    log.close();
    first.failure().map_or(Ok(()), |cause| Err(io::Error::other(cause)))
}

/// Returns a completion that ignores its result. [`write()`] returns the error of a failed write.
pub(super) fn unchecked() -> Completion {
    Box::new(|_| ())
}
