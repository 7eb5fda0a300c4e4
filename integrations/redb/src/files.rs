//! The files under redb. They add checksums, syncs that do not hold up commands, and a memory of the first failure.
//!
//! **Checksums.** redb verifies its own only in a repair. So a second file has a CRC for each page but the header. A crash can separate a
//! page from its CRC only if no durable commit uses the page: redb copies on write, and syncs the pages before the header that names them.
//!
//! **Syncs.** A durable commit ends with a sync, a write of the header, and another sync, all under redb's lock for writers. These steps
//! only enter a queue, and [`Files::settle`] runs them after the commit. Any other change of the files runs the queue first. So the disk sees
//! redb's steps in redb's order, while new transactions go on in the cache.
//!
//! **The record** of [what was synced](lovebird_storage::synced) follows each header that has become durable.
//!
//! **Limits.** Only a failed write ends a call whose loop checks no limits, and redb refuses all work after that. So the files are then
//! *abandoned*: nothing touches them any more, as after a crash, and the library opens them again. If it has not offered
//! that, the call ends when it next opens a table, or when it returns.

use std::fs::File;
use std::ops::{Bound, Range};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::{fmt, io};

use lovebird_storage::DiskFile;
use lovebird_storage::disk::read_exact_at;
use lovebird_storage::synced::redb::{CHECKSUMS, record_of};
use lovebird_storage::synced::{Folder, RecordFile};
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use crate::cache::Cache;
use crate::errors::{copy_of, damaged, to_io};
use crate::holes;
use crate::limits::Limits;
use crate::page_set::PageSet;

pub(crate) const PAGE_BYTES: usize = 4096;
const CHECKSUM_BYTES: usize = 4;

/// A new store is synced in pieces of this size. One large sync would delay those of the log.
const PIECE_BYTES: usize = 1 << 20;

pub(crate) struct Files {
    pages: Arc<dyn DiskFile>,
    checksums: Arc<dyn DiskFile>,
    /// The file of `pages`, for redb's locks. A simulated disk has none.
    locks: Option<FileBackend>,
    record: Mutex<RecordFile>,
    /// Held during each change of the files.
    queue: Mutex<Queue>,
    failure: OnceLock<io::Error>,
    /// Held while the files are abandoned, so that nobody sees the failure without its reason.
    call: Mutex<Call>,
    may_abandon: AtomicBool,
    /// The pages that have matched their checksums since the start. No crash explains it if one of them differs later.
    sound: PageSet,
    /// The end of the last page that has a checksum. redb extends its file long before it fills it.
    written_bytes: AtomicU64,
    pub(crate) cache: Cache,
}

#[derive(Debug)]
struct Queue {
    steps: Vec<Step>,
    has_unsynced_checksums: bool,
    /// The record for a header that is written, but not synced.
    next_record: Option<Vec<u8>>,
    /// While a new store is filled: the bytes since its last piece.
    piece_bytes: Option<usize>,
}

/// The call of the service for which redb writes.
#[derive(Debug)]
enum Call {
    None,
    Running {
        limits: Arc<Limits>,
        /// No commit uses a page beyond this.
        kept_length: u64,
        /// No durable commit uses these, because its pages were written before the call.
        filled_holes: Vec<Range<u64>>,
    },
    /// It has exceeded a limit, and the files are abandoned.
    Ended,
}

#[derive(Debug)]
enum Step {
    Sync,
    WriteHeader(u64, Vec<u8>),
}

impl Files {
    /// Creates the files if they are missing.
    pub(crate) fn open(folder: &Folder<'_>, name: &str) -> io::Result<Arc<Self>> {
        // A killed process may have left unsynced writes.
        let steps = vec![Step::Sync];
        let queue =
            Mutex::new(Queue { steps, has_unsynced_checksums: true, next_record: None, piece_bytes: None });
        let pages = folder.open_or_create(name)?;
        let checksums = folder.open_or_create(CHECKSUMS)?;
        let backend = |file: &File| FileBackend::new(file.try_clone()?).map_err(|error| to_io(error.into()));
        let locks = pages.of_system().map(backend).transpose()?;
        let written_bytes = pages.len()?.min(checksums.len()? / CHECKSUM_BYTES as u64 * PAGE_BYTES as u64);
        Ok(Arc::new(Files {
            pages,
            checksums,
            locks,
            record: Mutex::new(RecordFile::open(folder)?),
            sound: PageSet::default(),
            written_bytes: AtomicU64::new(written_bytes),
            cache: Cache::default(),
            queue,
            failure: OnceLock::new(),
            call: Mutex::new(Call::None),
            may_abandon: AtomicBool::new(false),
        }))
    }

    pub(crate) fn bytes(&self) -> io::Result<u64> {
        self.pages.len()
    }

    /// The length of the database file without its holes.
    pub(crate) fn filled_bytes(&self) -> io::Result<u64> {
        holes::filled_bytes(&*self.pages)
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Reads a page past redb's cache, and fails if it is certainly damaged. Returns false if it differs from its
    /// checksum, but may be a free page that a crash has left behind.
    pub(crate) fn scrub_page(&self, offset: u64) -> io::Result<bool> {
        let _no_changes = self.queue();
        self.check()?;
        let mut page = [0; PAGE_BYTES];
        if is_header(offset, &page) || offset >= self.written_bytes() {
            return Ok(true);
        }
        read_exact_at(&*self.pages, offset, &mut page).map_err(short_as_damage)?;
        let (found, place) = checksums_of(offset, &page)?;
        let mut expected = [0; CHECKSUM_BYTES];
        read_exact_at(&*self.checksums, place, &mut expected).map_err(short_as_damage)?;
        if found != expected && self.sound.contains(offset / PAGE_BYTES as u64) {
            return Err(mismatch(offset));
        }
        let was_never_written = expected == [0; CHECKSUM_BYTES] && page == [0; PAGE_BYTES];
        Ok(found == expected || was_never_written)
    }

    /// Holds all writes to `limits`, until [`Files::end_call`].
    pub(crate) fn begin_call(&self, limits: Arc<Limits>, kept_length: u64) {
        self.set_call(Call::Running { limits, kept_length, filled_holes: Vec::new() });
    }

    pub(crate) fn end_call(&self) {
        self.set_call(Call::None);
    }

    pub(crate) fn allow_abandoning(&self) {
        self.may_abandon.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(*self.call(), Call::Ended)
    }

    fn call(&self) -> MutexGuard<'_, Call> {
        self.call.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_call(&self, next: Call) {
        let mut call = self.call();
        if !matches!(*call, Call::Ended) {
            *call = next;
        }
    }

    /// Abandons the files if the running call may not write these bytes. The queue must be held, and empty.
    fn abandon_if_exceeded(&self, bytes: Range<u64>) {
        let mut call = self.call();
        let Call::Running { limits, kept_length, filled_holes } = &mut *call else { return };
        let hole = bytes.start..holes::end_of_hole(&*self.pages, bytes.clone());
        let beyond = self.written_bytes().clamp(hole.end, bytes.end)..bytes.end;
        let taken = limits.take((hole.end - hole.start) + (beyond.end - beyond.start));
        if taken.is_ok() || !self.may_abandon.load(Ordering::Relaxed) {
            filled_holes.extend(Some(hole).filter(|hole| !hole.is_empty() && hole.start < *kept_length));
            return;
        }
        let reason = io::Error::other("the store is opened again, because a command has exceeded a limit");
        if self.failure.set(reason).is_ok() {
            // Give back the room that the call has taken. If the file stays locked, opening it again says so.
            filled_holes.drain(..).for_each(|hole| holes::punch(&*self.pages, hole));
            drop(self.pages.set_len(*kept_length));
            drop(self.unlock());
            *call = Call::Ended;
        }
    }

    /// Refuses all later changes. The file stays locked, because one may be in progress.
    pub(crate) fn let_go(&self) {
        self.failure.get_or_init(|| io::Error::other("the store is closed"));
    }

    /// Repeats the first failure, if there was one.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |failure| Err(copy_of(failure)))
    }

    /// Calls redb. After a failure of the files, reports that one: redb would only say that there was an earlier error.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> Result<T, redb::Error>) -> io::Result<T> {
        self.check()?;
        work().map_err(|error| self.check().err().unwrap_or_else(|| to_io(error)))
    }

    /// Like [`Files::run`], for a store that takes no commands yet.
    pub(crate) fn fill(&self, work: impl FnOnce() -> Result<(), redb::Error>) -> io::Result<()> {
        self.queue().piece_bytes = Some(0);
        let filled = self.run(work);
        self.queue().piece_bytes = None;
        filled
    }

    /// Completes the durable commits so far.
    pub(crate) fn settle(&self) -> io::Result<()> {
        self.settled().map(drop)
    }

    /// Also makes the record durable. No commit waits for that.
    pub(crate) fn settle_with_record(&self) -> io::Result<()> {
        self.settle()?;
        self.access(|| self.record().sync())
    }

    fn record(&self) -> MutexGuard<'_, RecordFile> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unlock(&self) -> io::Result<()> {
        self.locks.as_ref().map_or(Ok(()), FileBackend::close)
    }

    fn locks(&self) -> Result<&FileBackend, BackendError> {
        self.locks.as_ref().ok_or(BackendError::Unsupported)
    }

    fn settled(&self) -> io::Result<MutexGuard<'_, Queue>> {
        let mut queue = self.queue();
        self.access(|| {
            std::mem::take(&mut queue.steps).into_iter().try_for_each(|step| match step {
                Step::WriteHeader(offset, bytes) => {
                    queue.next_record = bytes.first_chunk().filter(|_| offset == 0).map(record_of);
                    self.pages.write_at(offset, &bytes)
                }
                Step::Sync => {
                    if std::mem::take(&mut queue.has_unsynced_checksums) {
                        self.checksums.sync_data()?;
                    }
                    self.pages.sync_data()?;
                    if let Some(record) = queue.next_record.take() {
                        // A full disk must not fail the sync, and an outdated record only proves less.
                        drop(self.record().write(&record));
                    }
                    Ok(())
                }
            })
        })?;
        Ok(queue)
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enqueue(&self, step: Step) -> io::Result<()> {
        self.check().map(|()| self.queue().steps.push(step))
    }

    /// Touches the disk, unless it has failed before.
    fn access(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.check()?;
        work().map_err(|error| copy_of(self.failure.get_or_init(|| short_as_damage(error))))
    }
}

impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Files").field("failure", &self.failure).finish_non_exhaustive()
    }
}

fn short_as_damage(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged("one of its files is too short"),
        _ => error,
    }
}

fn mismatch(offset: u64) -> io::Error {
    damaged(format!("the page at offset {offset} does not match its checksum"))
}

fn pages_in(bytes: Range<u64>) -> Range<u64> {
    bytes.start / PAGE_BYTES as u64..bytes.end / PAGE_BYTES as u64
}

fn is_header(offset: u64, bytes: &[u8]) -> bool {
    offset.saturating_add(bytes.len() as u64) <= PAGE_BYTES as u64
}

/// The checksums of some pages, and their offset in the file of checksums.
fn checksums_of(offset: u64, pages: &[u8]) -> io::Result<(Vec<u8>, u64)> {
    if !offset.is_multiple_of(PAGE_BYTES as u64) || !pages.len().is_multiple_of(PAGE_BYTES) {
        return Err(damaged(format!("the {} bytes at offset {offset} are not whole pages", pages.len())));
    }
    let checksums = pages.chunks(PAGE_BYTES).flat_map(|page| crc32c::crc32c(page).to_le_bytes()).collect();
    Ok((checksums, offset / PAGE_BYTES as u64 * CHECKSUM_BYTES as u64))
}

/// redb's handle on the files.
#[derive(Debug)]
pub(crate) struct Backend(pub(crate) Arc<Files>);

impl StorageBackend for Backend {
    fn len(&self) -> io::Result<u64> {
        self.0.bytes()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let files = &self.0;
        if is_header(offset, out) {
            let _queue = files.settled()?;
            return files.access(|| read_exact_at(&*files.pages, offset, out));
        }
        files.access(|| {
            read_exact_at(&*files.pages, offset, out)?;
            let (found, place) = checksums_of(offset, out)?;
            let mut expected = vec![0; found.len()];
            read_exact_at(&*files.checksums, place, &mut expected)?;
            if found != expected {
                return Err(mismatch(offset));
            }
            files.sound.set(pages_in(offset..offset + out.len() as u64), true);
            Ok(())
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let files = &self.0;
        if is_header(offset, data) {
            return files.enqueue(Step::WriteHeader(offset, data.to_vec()));
        }
        files.cache.permit_write()?;
        let mut queue = files.settled()?;
        let end = offset + data.len() as u64;
        files.abandon_if_exceeded(offset..end);
        queue.has_unsynced_checksums = true;
        files.access(|| {
            let (checksums, place) = checksums_of(offset, data)?;
            files.pages.write_at(offset, data)?;
            files.checksums.write_at(place, &checksums)?;
            files.sound.set(pages_in(offset..end), true);
            files.written_bytes.fetch_max(end, Ordering::Relaxed);
            if let Some(bytes) = &mut queue.piece_bytes {
                *bytes += data.len();
                if *bytes >= PIECE_BYTES {
                    *bytes = 0;
                    files.pages.sync_data()?;
                }
            }
            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let _queue = self.0.settled()?;
        let written_bytes = self.0.written_bytes.fetch_min(len, Ordering::Relaxed);
        self.0.sound.set(pages_in(len..written_bytes), false);
        self.0.access(|| self.0.pages.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.enqueue(Step::Sync)
    }

    fn close(&self) -> io::Result<()> {
        self.0.settle_with_record().and(self.0.unlock())
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.locks()?.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.locks()?.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.locks()?.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.locks()?.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.locks()?.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.locks()?.query_lock_range(start, end)
    }
}
