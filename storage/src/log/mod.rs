//! The log: one ordered stream on disk for all groups of a node.
//!
//! # How a write passes through
//!
//! 1. A [`LogStore`] checks the entries and gives them their log indexes. The [`LogStore`] then changes the group's state in memory
//!    (`group`) and queues an operation (`format::operation`, `write::queue`). All of this happens under the group's lock. Readers see the
//!    change immediately, before it is on disk.
//! 2. The writer (`write::writer`) puts all queued operations into one frame (`format::frame`) and appends this frame to the last segment
//!    (`format::segment`). The writer syncs once, then calls the completions in order. Operations that arrive during the sync form the next
//!    batch. A busy log also lets the caller's runtime finish its turn, for at most 2 ms.
//! 3. A new commit index alone does not wake the writer. The commit index goes to disk with the next frame, or when the log is closed.
//! 4. When the queue is empty, the writer adds a mark after the last frame. The mark says that everything before the mark is durable. The
//!    next frame overwrites the mark. With [`Drive::Thread`], the writer adds the mark only after about 2 ms without work.
//!
//! The log prepares new segments (`write::spare`) and removes old ones (`write::removal`) in the background. Appends do not wait for this
//! work. The file of a removed segment may become a new segment ([`Prepare::Reuse`]).
//!
//! # Many groups
//!
//! All groups share the segments. So a quiet group could keep an old segment, and all later ones, on disk for ever. To prevent this, the
//! writer copies such entries to the last segment (`write::forward`). It does so when the full segments are larger than one segment plus
//! three times the entries that are not purged. An *erase* makes a group empty. Later heads and footers no longer list this group.
//!
//! # How a log is opened
//!
//! Opening replays the stream (`recovery::open`, `recovery::replay`). A full segment ends with a footer, which summarizes all frames of
//! this segment. So when the log opens, it must read only the last segment completely. A pure function (`recovery::scan`) checks the bytes
//! of this segment. If acknowledged data is damaged, opening fails, and the error lists the log indexes that may be lost
//! (`recovery::damage`, `error`).
//!
//! Each segment begins with a checkpoint of every group. So the log can remove a segment when all entries in it are purged. When the log
//! opens, it checks that each checkpoint matches the earlier segments.
//!
//! # Invariants
//!
//! 1. The stream has the operations of all groups in the order of the calls.
//! 2. A completion gets `Ok` only when its operation is durable. The log first writes the frame with this operation, then syncs the frame,
//!    and then calls the completion.
//! 3. A new segment begins only when all earlier segments are durable. The log writes the complete head of a segment before any other
//!    frame.
//! 4. The log removes the oldest segment first. Before the log removes a segment, all entries in this segment must be purged, truncated,
//!    erased or written forward, and these changes must be durable. The log reuses the file only if the removal is durable and no read uses
//!    the file.
//! 5. After a failure, the log accepts no more writes and acknowledges no more writes. A footer is the only exception: if the log cannot
//!    write a footer, the log continues.
//! 6. When the log opens again, it still has all acknowledged data. If acknowledged data is lost, opening or reading fails, and the error
//!    says which data was lost. The documentation of the crate describes the only exception.
//! 7. After [`Log::close`] has returned, no thread of the log runs, all of its files are closed, and every operation fails.
//! 8. A log that only ever had one group, and was never repaired, contains only operations that builds without groups know. Such builds
//!    refuse all other operations.
//!
//! # What is not here
//!
//! The log decodes only the headers of entries. The log accepts a commit index that is greater than the index of its last entry. The log
//! does not limit the length of its queue, because Raft does this. The log does not lock its directory, because `DataDirectory` does this.
//!
//! # Errors and completions
//!
//! Every completion is called exactly once. Some methods take a completion. If such a method returns an error, it first calls the
//! completion with the same error.

// Accepts operations and writes them to disk.
mod store;
mod group;
mod write;
mod format;

// Reads entries from disk.
mod read;

// Opens a log from its files.
mod recovery;
mod error;
mod ballast;

// Finds damage, and mends it: in an open log, in a refused one, and from what is left of several.
pub(crate) mod scrub;
pub(crate) mod end;
pub(crate) mod patch;
pub(crate) mod salvage;

// Read-only access for tools.
pub mod inspect;

// Entry points for the fuzz targets.
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod fuzzing;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::log_store::{Completion, LogState, LogStore};

use crate::disk::Disk;
use crate::sync::lock;
use store::GroupLog;
use write::driver::Driver;
use write::queue::SharedState;

#[doc(hidden)]
pub use ballast::keep_room_for_start;
pub use error::{LostRange, OpenError};
pub use write::manual_writer::{ManualWriter, NextStep};

/// Selects the thread that writes to disk. Simulators use [`Log::open_manual`] instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Drive {
    /// The log starts its own thread for writing. Under `--cfg madsim`, this is the same as [`Drive::InPlace`].
    Thread,
    /// Each method writes in the caller's thread, and returns when the write is done. Use this only in tests, because every caller waits
    /// for the disk.
    InPlace,
}

/// Says what to do if the directory contains no log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfMissing {
    /// Create a log.
    Create,
    /// Fail with [`OpenError::NoLog`]. Use this if the directory had a log before. If this log is missing now, its votes and entries are
    /// lost. It would be unsafe to continue with a new log.
    Refuse,
}

/// How the log prepares the file of the next segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Prepare {
    /// Create the file when the log needs it. Reserve its disk blocks, but do not fill them with zeros. Use this in simulations, and on
    /// file systems that never overwrite blocks in place.
    Reserve,
    /// Create the file in the background, before the log needs it, and fill it with zeros. Later syncs then write less metadata of the file
    /// system. But the log then writes every segment twice: first the zeros, then the data. The log also needs disk space for one more
    /// segment. The first segment of a new log is an exception: the log reserves its blocks, but does not fill it with zeros.
    Zeros,
    /// Keep the files of up to two purged segments, and overwrite them with new segments. If there is no such file, act like
    /// [`Prepare::Zeros`] while the writes are small, and like [`Prepare::Reserve`] while they are large. The log needs disk space for up
    /// to two more segments. Purged entries stay in these files until the log overwrites them.
    Reuse,
}

/// How much data to check when the log is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Check {
    /// Check the last segment, and the footers of all other segments. The log detects other damage only when it reads the damaged entries.
    LastSegment,
    /// Check all segments completely.
    Everything,
}

/// Options of a log. You may open an existing log with other options than before.
#[derive(Clone, Debug)]
pub struct Options {
    /// Size of a segment in bytes. If a single frame is larger, the log creates a larger segment for it.
    /// Segments are smaller while the disk has room for fewer than eight of them.
    pub segment_bytes: u64,
    /// Size of the cache of group 0 in bytes. All other groups share a second cache of this size. A cache keeps recent entries in memory
    /// after they are on disk. Entries that were appended together share their memory. The cache frees this memory only when it has dropped
    /// all of these entries.
    pub cache_bytes: usize,
    /// Says what to do if the directory contains no log.
    pub missing: IfMissing,
    /// Amount of data to check when the log is opened.
    pub check: Check,
    /// How the log prepares the file of the next segment.
    pub prepare: Prepare,
    /// Selects the thread that writes to disk.
    pub drive: Drive,
}

impl Default for Options {
    /// Uses segments of 64 MiB and reuses their files after a purge. Uses a cache of 32 MiB. Creates a missing log. Checks the last segment
    /// and the footers of all other segments. Writes in a thread of its own.
    fn default() -> Self {
        Options {
            segment_bytes: 64 << 20,
            cache_bytes: 32 << 20,
            missing: IfMissing::Create,
            check: Check::LastSegment,
            prepare: Prepare::Reuse,
            drive: Drive::Thread,
        }
    }
}

/// An open log. All clones are handles of the same log. [`Log::close`] closes the log for all of them. If you do not call this method, the
/// log closes when all clones and all of their [`LogStore`]s are dropped.
#[derive(Clone)]
pub struct Log(Arc<Inner>);

struct Inner {
    shared: Arc<SharedState>,
    driver: Driver,
    cache_bytes: usize,
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log").field("failure", &self.0.shared.failure()).finish_non_exhaustive()
    }
}

impl Log {
    /// Opens the log in `dir`. While the log is open, no other log or process may write to the directory.
    ///
    /// # Errors
    /// Returns an error of the disk, or an `InvalidData` error that contains an [`OpenError`]. After an [`OpenError`], the files are
    /// unchanged.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: &Options) -> io::Result<Log> {
        let opened = recovery::open::open(disk, dir, options)?;
        let shared = Arc::new(SharedState::new(opened.groups));
        opened.writer.publish(&shared);
        let driver = Driver::start(&shared, opened.writer, options.drive)?;
        Ok(Log(Arc::new(Inner { shared, driver, cache_bytes: options.cache_bytes })))
    }

    /// Like [`Log::open`], but the caller decides when the log writes and when it syncs. A simulator uses this to let time pass between a
    /// write and its sync. [`Options::drive`] has no effect.
    ///
    /// The log calls `wake` whenever there may be something to write, and once more when the log is closed. `wake` must not call the
    /// [`ManualWriter`] directly, because the log may be in the middle of another operation. `wake` must only schedule a later call.
    /// [`Log::close`] writes the queued operations in the caller's thread.
    ///
    /// ```
    /// # use std::{path::Path, sync::Arc};
    /// # use lovebird_core::ports::log_store::Vote;
    /// # use lovebird_core::format::identity::RaftId;
    /// # use lovebird_storage::{Log, LogOptions, MemoryDisk, log::NextStep};
    /// # fn main() -> std::io::Result<()> {
    /// let disk = Arc::new(MemoryDisk::new());
    /// let (log, writer) = Log::open_manual(disk, Path::new("/log"), &LogOptions::default(), || ())?;
    /// # let vote = Vote { term: 1, node: RaftId::new(1, 1), committed: false };
    /// log.group(0).save_vote(vote, Box::new(|result| assert!(result.is_ok())))?;
    /// while writer.write() == NextStep::Sync {
    ///     // Time passes here. Operations that are queued now form the next frame.
    ///     writer.sync();
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns the same errors as [`Log::open`].
    pub fn open_manual(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: &Options,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> io::Result<(Log, ManualWriter)> {
        let options = Options { drive: Drive::InPlace, ..options.clone() };
        let opened = recovery::open::open(disk, dir, &options)?;
        let shared = Arc::new(SharedState::new(opened.groups));
        opened.writer.publish(&shared);
        let (driver, manual_writer) = Driver::manual(&shared, opened.writer, Box::new(wake));
        Ok((Log(Arc::new(Inner { shared, driver, cache_bytes: options.cache_bytes })), manual_writer))
    }

    /// Returns the log of one group. You do not have to create the group first. The log of a new group is empty.
    pub fn group(&self, group: GroupId) -> Arc<dyn LogStore> {
        Arc::new(self.handle(group))
    }

    /// Like [`Log::group`], but [`LogStore::close`] closes only the returned handle.
    pub(crate) fn further_group(&self, group: GroupId) -> Arc<dyn LogStore> {
        Arc::new(GroupLog { is_closed: Some(false.into()), ..self.handle(group) })
    }

    /// Makes the log of a group empty, including its vote. Calls `done` when the change is durable or has failed.
    pub(crate) fn erase(&self, group: GroupId, done: Completion) {
        self.handle(group).erase(done);
    }

    /// Frees the space of erased entries in the background, even if the usual rule would keep it (`write::forward`).
    pub(crate) fn compact(&self) {
        self.0.shared.compact_request.store(true, Ordering::SeqCst);
        // An append without entries wakes the writer. A failed log stops its node, so the result does not matter here.
        let _ = self.group(0).append(Vec::new(), Box::new(drop));
    }

    /// All groups whose log is not empty.
    pub(crate) fn stored_groups(&self) -> Vec<GroupId> {
        let groups = self.0.shared.groups();
        let is_stored =
            |state: LogState| state.last.is_some() || state.vote.is_some() || state.committed.is_some();
        groups.iter().filter(|group| is_stored(lock(&group.state).state())).map(|group| group.id).collect()
    }

    fn handle(&self, group: GroupId) -> GroupLog {
        let group = self.0.shared.group(group, self.0.cache_bytes);
        GroupLog { inner: self.0.clone(), group, is_closed: None }
    }

    /// Closes the log permanently, for all groups and all handles. Writes the queued operations, then stops the writer and waits until it
    /// has ended. After that, the directory may be opened again. Every later operation fails with "the log is closed".
    ///
    /// This method waits for the disk. A [`Completion`] must not call it.
    pub fn close(&self) {
        self.0.close();
    }
}

impl Inner {
    fn close(&self) {
        self.driver.close(&self.shared);
        self.shared.release();
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if self.driver.is_own_completion() {
            self.driver.detach(&self.shared);
        } else {
            self.driver.close(&self.shared);
        }
    }
}
