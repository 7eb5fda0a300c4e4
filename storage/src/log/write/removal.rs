//! Removes unneeded segments in the background. A file system may need a long time to free the space of a large file. Appends must not wait
//! during this time.
//!
//! The oldest segment is removed first. Each removal is durable before the next one begins, so there is no gap in the log after a crash. If
//! a segment cannot be removed, this segment stays first in the queue. The next removal begins with this segment. When the log closes, the
//! remaining segments stay on disk. The log removes them the next time it opens.
//!
//! If the log can reuse the file of a segment, the removal only renames this file ([`super::spare`]).

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Mutex};

use super::driver::Background;
use super::spare::Stock;
use crate::disk::Disk;
use crate::log::Drive;
use crate::log::format::segment::Segment;
use crate::sync::lock;

/// Removes segments in the background. Dropping this value waits until the current segment is removed.
pub(crate) struct SegmentRemover {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    drive: Drive,
    queue: Arc<Queue>,
    stock: Arc<Stock>,
    /// Whether new segments were queued after the last removal began.
    is_due: bool,
    task: Option<Background<RemovalResult>>,
}

/// Result of a removal. An error means that the directory could not be synced.
type RemovalResult = io::Result<()>;

/// Segments to be removed, the oldest first.
#[derive(Default)]
struct Queue {
    segments: Mutex<VecDeque<Arc<Segment>>>,
    cancelled: AtomicBool,
}

impl SegmentRemover {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf, drive: Drive, stock: Arc<Stock>) -> SegmentRemover {
        SegmentRemover { disk, dir, drive, queue: Arc::default(), stock, is_due: false, task: None }
    }

    /// Queues a segment for removal.
    pub(crate) fn add(&mut self, segment: Arc<Segment>) {
        lock(&self.queue.segments).push_back(segment);
        self.is_due = true;
    }

    /// Begins to remove the queued segments, unless a removal is already running. The writer calls this after each step.
    ///
    /// # Errors
    /// Fails if the directory could not be synced after a removal. The removed files may then exist again after a crash.
    pub(crate) fn poll(&mut self) -> io::Result<()> {
        self.collect()?;
        if self.is_due && self.task.is_none() {
            self.is_due = false;
            let (disk, dir, queue) = (self.disk.clone(), self.dir.clone(), self.queue.clone());
            let stock = self.stock.clone();
            let remove = move || Ok(queue.remove(&*disk, &dir, &stock));
            self.task = Some(Background::begin("log-removal", self.drive, remove));
        }
        self.collect()
    }

    fn collect(&mut self) -> io::Result<()> {
        let Some(task) = self.task.take_if(|task| task.is_done()) else { return Ok(()) };
        task.wait().unwrap_or_else(|error| {
            // The segments are still in the queue, so the next removal tries again to remove them.
            lovebird_core::throttled!(warn, %error, "could not remove unneeded segments; trying again later");
            Ok(())
        })
    }
}

impl Drop for SegmentRemover {
    fn drop(&mut self) {
        self.queue.cancelled.store(true, Ordering::Relaxed);
        if let Some(Err(error) | Ok(Err(error))) = self.task.take().map(Background::wait) {
            tracing::warn!(%error, "could not finish removing unneeded segments while closing the log");
        }
    }
}

impl Queue {
    fn remove(&self, disk: &dyn Disk, dir: &Path, stock: &Stock) -> RemovalResult {
        while !self.cancelled.load(Ordering::Relaxed) {
            // Keep this handle of the file until the end of the iteration. When the last handle is closed, the system frees the space of
            // the file, which can take long. This must not happen while the lock is held.
            let Some(segment) = lock(&self.segments).front().cloned() else { break };
            let spare = if has_readers(&segment) { None } else { stock.rename_to_spare(&segment) };
            if spare.is_none()
                && let Err(error) = disk.remove(&segment.path)
                && error.kind() != io::ErrorKind::NotFound
            {
                lovebird_core::sometimes!("a segment that is no longer needed cannot be removed");
                tracing::warn!(
                    segment = %segment.path.display(),
                    %error,
                    "could not remove an unneeded segment, which still takes space; trying again later"
                );
                break;
            }
            disk.sync_dir(dir)?;
            lock(&self.segments).pop_front();
            // The file may change only now. Before the sync, a crash could restore its old name.
            if let Some(path) = spare {
                stock.add_reused(path);
            }
        }
        Ok(())
    }
}

/// Whether a read still uses the segment. The queue and the caller hold one handle each. No new read can get a handle, because the
/// segment is in no index.
fn has_readers(segment: &Arc<Segment>) -> bool {
    let handles = Arc::strong_count(segment);
    // Orders the finished reads before the next change of the file.
    fence(Ordering::Acquire);
    handles > 2
}
