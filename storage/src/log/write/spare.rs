//! Prepares the file of the next segment while the log appends to the current one. The prepared file is called a spare. The spare has a
//! temporary name until the log uses it as a segment.
//!
//! The spare is filled with zeros and synced, so that all of its blocks are written. Later syncs then write only data, and no metadata of
//! the file system. On ext4, we compared a spare with a file whose blocks are only reserved. With a spare, the median sync of a 768 KiB
//! frame is about a third faster, and the slowest syncs are many times faster. For small frames there is no difference. The zeros are
//! written and synced in small parts, so that they do not delay the log's own syncs for long.
//!
//! If the log needs a new segment and no spare is ready, the writer creates a file immediately and only reserves its blocks.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::driver::Background;
use crate::disk::{Disk, DiskFile};
use crate::log::{Drive, Options, Prepare};

/// Number of bytes to write between two syncs.
const PART_BYTES: u64 = 1 << 20;

const SUFFIX: &str = ".spare";

/// A prepared file that the log can use as its next segment.
pub(crate) struct Spare {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) bytes: u64,
}

/// Whether this is the name of a spare. The log removes all old spares when it opens.
pub(crate) fn is_spare(name: &str) -> bool {
    name.ends_with(SUFFIX)
}

/// Prepares and stores the spare of a log. A log has at most one spare. When this value is dropped, the spare is removed.
pub(crate) struct SparePool {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    bytes: u64,
    prepare: Prepare,
    drive: Drive,
    task: Option<Background<Spare>>,
    ready: Option<Spare>,
    /// Set when the log closes. This stops the preparation of a spare.
    cancelled: Arc<AtomicBool>,
    /// Number for the next temporary file name. With this number, each name is unique.
    next: u64,
}

impl SparePool {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf, options: &Options) -> SparePool {
        let Options { segment_bytes: bytes, prepare, drive, .. } = *options;
        let (task, ready, cancelled) = Default::default();
        SparePool { disk, dir, bytes, prepare, drive, task, ready, cancelled, next: 0 }
    }

    /// Begins to prepare a spare if the options require it and there is no spare yet.
    pub(crate) fn begin(&mut self) {
        if self.prepare == Prepare::Zeros && self.ready.is_none() && self.task.is_none() {
            let (disk, path, bytes) = (self.disk.clone(), self.path(), self.bytes);
            let cancelled = self.cancelled.clone();
            let make = move || make(&*disk, path, |file| fill(file, bytes, &cancelled));
            self.task = Some(Background::begin("log-spare", self.drive, make));
        }
    }

    /// Returns a spare with a size of at least `bytes`. If there is no prepared spare of this size, creates a new one.
    pub(crate) fn take(&mut self, bytes: u64) -> io::Result<Spare> {
        self.collect();
        if let Some(spare) = self.ready.take_if(|spare| spare.bytes >= bytes) {
            return Ok(spare);
        }
        let (path, bytes) = (self.path(), bytes.max(self.bytes));
        make(&*self.disk, path, |file| file.allocate(bytes).map(|()| bytes))
    }

    /// If the preparation of the spare has finished, stores the result.
    fn collect(&mut self) {
        let Some(task) = self.task.take_if(|task| task.is_done()) else { return };
        match task.wait() {
            Ok(spare) => self.ready = Some(spare),
            // The log can continue without a spare. When the log needs the next segment, the writer tries again to create the file. If that
            // also fails, the log fails.
            Err(error) => lovebird_core::throttled!(warn, %error, "could not prepare the log's next segment"),
        }
    }

    fn path(&mut self) -> PathBuf {
        self.next += 1;
        self.dir.join(format!("{:016}{SUFFIX}", self.next))
    }
}

/// Cancels the preparation of a spare and removes the file.
impl Drop for SparePool {
    fn drop(&mut self) {
        self.cancelled.store(true, Ordering::Relaxed);
        // If the preparation was cancelled, the unfinished file is already removed.
        let made = self.task.take().and_then(|task| task.wait().ok());
        for spare in made.into_iter().chain(self.ready.take()) {
            if let Err(error) = self.disk.remove(&spare.path) {
                // The log removes the file the next time it opens.
                tracing::warn!(%error, "could not remove the log's spare segment");
            }
        }
    }
}

/// Creates a file. `fill` reserves or writes the blocks of the file and returns the file's size in bytes.
fn make(
    disk: &dyn Disk,
    path: PathBuf,
    fill: impl FnOnce(&dyn DiskFile) -> io::Result<u64>,
) -> io::Result<Spare> {
    let file = disk.create(&path)?;
    match fill(&*file) {
        Ok(bytes) => Ok(Spare { path, file, bytes }),
        Err(e) => {
            lovebird_core::sometimes!("preparing a spare segment fails");
            if let Err(error) = disk.remove(&path) {
                // The remaining file is harmless, because it has a temporary name. The log removes the file the next time it opens.
                tracing::warn!(path = %path.display(), %error, "could not remove a spare segment");
            }
            Err(io::Error::new(e.kind(), format!("{} could not be prepared: {e}", path.display())))
        }
    }
}

/// Writes zeros until the file is full or the log closes.
fn fill(file: &dyn DiskFile, bytes: u64, cancelled: &AtomicBool) -> io::Result<u64> {
    file.allocate(bytes)?;
    let zeros = vec![0; PART_BYTES.min(bytes) as usize];
    let mut at = 0;
    while at < bytes {
        if cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::other("the log is closing"));
        }
        let part = PART_BYTES.min(bytes - at);
        file.write_at(at, &zeros[..part as usize])?;
        file.sync_data()?;
        at += part;
    }
    Ok(bytes)
}
