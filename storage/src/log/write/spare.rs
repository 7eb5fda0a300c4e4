//! Prepares the file of the next segment while the log appends to the current one. The prepared file is called a spare. The spare has a
//! temporary name until the log uses it as a segment.
//!
//! The spare is filled with zeros and synced, so that all of its blocks are written. Later syncs then write only data, and no metadata of
//! the file system. The zeros are synced in small parts, so that they do not delay the log's own syncs for long.
//!
//! Zeros double the bytes that the disk takes. So a log with large frames does without them, although they would make its syncs about a
//! third shorter on ext4, and its slowest syncs much shorter.
//!
//! With [`Prepare::Reuse`], the file of a purged segment becomes a spare. Its blocks are already written, so it needs no zeros.
//!
//! If the log needs a new segment and no spare is ready, the writer creates a file immediately and only reserves its blocks.
//!
//! On a disk with little free space, the log makes no spares, and its segments become smaller. So the log never takes
//! the last room in one step, and a purge gives room back.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::driver::Background;
use crate::disk::{Disk, DiskFile, SECTOR_BYTES};
use crate::log::format::segment::Segment;
use crate::log::{Drive, Options, Prepare};
use crate::sync::lock;

/// Number of bytes to write between two syncs.
const PART_BYTES: u64 = 1 << 20;

/// Size of one write of zeros. Linux caches it as one piece, and looks at the whole piece whenever a frame changes a part of it.
const PIECE_BYTES: u64 = 16 << 10;

/// From this mean size of the frames on, zeros cost more processor time than they save.
const LARGE_FRAME_BYTES: u64 = 128 << 10;

/// Maximum number of spares, including those in preparation.
const SPARES_MAX: usize = 2;

/// A new segment takes at most this part of the free space, unless its first frame needs more.
const FREE_SPACE_DIVISOR: u64 = 8;

/// A segment takes at most this part of the whole disk. So the reserve of a full disk can hold a copy of its live entries, and a
/// deletion can free it.
const DISK_DIVISOR: u64 = 50;

const SUFFIX: &str = ".spare";

/// A prepared file that the log can use as its next segment.
pub(crate) struct Spare {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) bytes: u64,
    /// Whether the file still has the content of a purged segment.
    pub(crate) reused: bool,
}

/// Whether this is the name of a spare. The log removes all old spares when it opens.
pub(crate) fn is_spare(name: &str) -> bool {
    name.ends_with(SUFFIX)
}

/// Prepares spares and gives them to the writer.
pub(crate) struct SparePool {
    stock: Arc<Stock>,
    drive: Drive,
    /// Fills a new spare with zeros.
    task: Option<Background<Spare>>,
    /// Whether the disk had no room for a spare. The pool asks again during the next segment.
    lacks_room: bool,
}

/// The spares of a log. The writer and the background work share this value. Dropping it removes the spares.
pub(crate) struct Stock {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    bytes: u64,
    prepare: Prepare,
    /// The prepared spares. The writer takes the last one, because the newest file is most likely in the system's cache.
    ready: Mutex<Vec<Spare>>,
    /// Number of spares that are ready or in preparation.
    count: AtomicUsize,
    /// Set when the log closes. This stops the preparation of a spare.
    cancelled: AtomicBool,
    /// Number of temporary file names so far. With this number, each name is unique.
    names: AtomicU64,
}

impl SparePool {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf, options: &Options) -> SparePool {
        let Options { segment_bytes, prepare, drive, .. } = *options;
        let of_disk =
            disk.size_bytes(&dir).map(|size| (size / DISK_DIVISOR).next_multiple_of(SECTOR_BYTES as u64));
        let bytes = segment_bytes.min(of_disk.unwrap_or(u64::MAX));
        let (ready, count, cancelled, names) = Default::default();
        let stock = Arc::new(Stock { disk, dir, bytes, prepare, ready, count, cancelled, names });
        SparePool { stock, drive, task: None, lacks_room: false }
    }

    pub(crate) fn stock(&self) -> Arc<Stock> {
        self.stock.clone()
    }

    /// The size of a new segment.
    pub(crate) fn affordable_bytes(&self) -> u64 {
        self.stock.affordable_bytes()
    }

    /// Begins to fill a spare with zeros if the options require it and there is no spare yet. `frame_bytes` is the mean size of
    /// the latest frames.
    pub(crate) fn begin(&mut self, frame_bytes: u64) {
        let wants_zeros = match self.stock.prepare {
            Prepare::Reserve => false,
            Prepare::Zeros => true,
            Prepare::Reuse => frame_bytes < LARGE_FRAME_BYTES,
        };
        if wants_zeros && !self.lacks_room && self.task.is_none() && self.stock.reserve(1) {
            self.lacks_room = !self.stock.has_room();
            if self.lacks_room {
                return self.stock.release();
            }
            let (stock, path) = (self.stock(), self.stock.path());
            let make = move || make(&*stock.disk, path, |file| fill(file, 0, stock.bytes, &stock.cancelled));
            self.task = Some(Background::begin("log-spare", self.drive, make));
        }
    }

    /// Returns a spare with a size of at least `bytes`. If there is no prepared spare of this size, creates a new one.
    pub(crate) fn take(&mut self, bytes: u64) -> io::Result<Spare> {
        self.collect();
        self.lacks_room = false;
        let stock = &self.stock;
        if let Some(spare) = lock(&stock.ready).pop_if(|spare| spare.bytes >= bytes) {
            stock.release();
            return Ok(spare);
        }
        let bytes = bytes.max(stock.affordable_bytes());
        make(&*stock.disk, stock.path(), |file| file.allocate(bytes).map(|()| bytes))
    }

    /// If the preparation of the spare has finished, stores the result.
    fn collect(&mut self) {
        let Some(task) = self.task.take_if(|task| task.is_done()) else { return };
        match task.wait() {
            // The preparation began when there was no spare, so every other spare is newer.
            Ok(spare) => lock(&self.stock.ready).insert(0, spare),
            Err(error) => self.stock.give_up(&error),
        }
    }
}

/// Cancels the preparation of a spare.
impl Drop for SparePool {
    fn drop(&mut self) {
        self.stock.cancelled.store(true, Ordering::Relaxed);
        // If the preparation was cancelled, the unfinished file is already removed.
        if let Some(Ok(spare)) = self.task.take().map(Background::wait) {
            remove(&*self.stock.disk, &spare.path);
        }
    }
}

impl Stock {
    /// If the log can reuse the file of a purged segment, renames the file and returns its new path. The caller must then sync the
    /// directory and call [`Stock::add_reused`].
    pub(crate) fn rename_to_spare(&self, segment: &Segment) -> Option<PathBuf> {
        // A sealed file ends with its footer, so it rarely has the exact size of a segment.
        let fits = |length: u64| length.abs_diff(self.bytes) <= self.bytes / 4;
        if self.prepare != Prepare::Reuse
            || !segment.file.len().is_ok_and(fits)
            || !self.has_room()
            || !self.reserve(SPARES_MAX)
        {
            return None;
        }
        let path = self.path();
        self.disk.rename(&segment.path, &path).inspect_err(|error| self.give_up(error)).ok()?;
        Some(path)
    }

    /// Prepares the renamed file of a purged segment and stores it as a spare. Removes the file if this fails.
    pub(crate) fn add_reused(&self, path: PathBuf) {
        match self.resize(&path) {
            Ok(file) => lock(&self.ready).push(Spare { path, file, bytes: self.bytes, reused: true }),
            Err(error) => {
                remove(&*self.disk, &path);
                self.give_up(&error);
            }
        }
    }

    /// Gives an old file the size of a segment. Clears its last sector, because the log looks for a footer there.
    fn resize(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open(path)?;
        let length = file.len()?;
        if length > self.bytes {
            file.set_len(self.bytes)?;
        }
        let from = length.min(self.bytes).saturating_sub(SECTOR_BYTES as u64);
        fill(&*file, from, self.bytes, &self.cancelled)?;
        Ok(file)
    }

    /// The size of a new segment.
    fn affordable_bytes(&self) -> u64 {
        let Some(free) = self.disk.free_bytes(&self.dir) else { return self.bytes };
        self.bytes.min((free / FREE_SPACE_DIVISOR).next_multiple_of(SECTOR_BYTES as u64))
    }

    fn has_room(&self) -> bool {
        self.affordable_bytes() == self.bytes
    }

    /// Counts one more spare. Returns `false` if the log already has `count_max` spares.
    fn reserve(&self, count_max: usize) -> bool {
        let add = |count| (count < count_max).then_some(count + 1);
        self.count.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    fn release(&self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }

    /// Ends a failed preparation. The log can continue without a spare. When the log needs the next segment, the writer tries again to
    /// create a file. If that also fails, the log fails.
    fn give_up(&self, error: &io::Error) {
        self.release();
        if !self.cancelled.load(Ordering::Relaxed) {
            lovebird_core::throttled!(warn, %error, "could not prepare the log's next segment");
        }
    }

    fn path(&self) -> PathBuf {
        let number = self.names.fetch_add(1, Ordering::Relaxed) + 1;
        self.dir.join(format!("{number:016}{SUFFIX}"))
    }
}

impl Drop for Stock {
    fn drop(&mut self) {
        lock(&self.ready).iter().for_each(|spare| remove(&*self.disk, &spare.path));
    }
}

fn remove(disk: &dyn Disk, path: &Path) {
    if let Err(error) = disk.remove(path) {
        // The remaining file is harmless, because it has a temporary name. The log removes the file the next time it opens.
        tracing::warn!(path = %path.display(), %error, "could not remove a spare segment");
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
        Ok(bytes) => Ok(Spare { path, file, bytes, reused: false }),
        Err(e) => {
            lovebird_core::sometimes!("preparing a spare segment fails");
            remove(disk, &path);
            Err(io::Error::new(e.kind(), format!("{} could not be prepared: {e}", path.display())))
        }
    }
}

/// Writes zeros from the offset `from` on, until the file is full or the log closes.
fn fill(file: &dyn DiskFile, from: u64, bytes: u64, cancelled: &AtomicBool) -> io::Result<u64> {
    file.allocate(bytes)?;
    let zeros = vec![0; PIECE_BYTES as usize];
    let mut at = from;
    while at < bytes {
        if cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::other("the log is closing"));
        }
        let end = bytes.min(at + PART_BYTES);
        for piece in (at..end).step_by(zeros.len()) {
            file.write_at(piece, &zeros[..PIECE_BYTES.min(end - piece) as usize])?;
        }
        file.sync_data()?;
        at = end;
    }
    Ok(bytes)
}
