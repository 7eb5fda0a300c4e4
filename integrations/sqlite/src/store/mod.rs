//! The store: one database file in WAL mode, with one writer and a pool of readers.

mod handles;
pub(crate) mod notes;
mod timers;
mod wal;
mod record;
mod checksums;
mod guard;
mod growth;
mod writeback;
mod pages;
mod image;
mod inspect;
mod retain;
mod postponed;
mod split;

use std::fmt;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use checksums::Checksums;
use growth::Growth;
use guard::Database;
pub(crate) use guard::Guard;
pub use handles::{Transaction, View};
use lovebird_core::service::context::Context;
use lovebird_core::service::on_disk::{CallEnd, Error, Store};
use lovebird_storage::synced::sqlite::{CHECKSUMS, DATABASE, WAL};
use lovebird_storage::{Disk, synced};
use record::Record;
use wal::Wal;
use writeback::Writeback;

use crate::failure::{FirstFailure, kind_of, to_io};
use crate::limits::{Evictions, Limits};
use crate::lock;
use crate::sql::{Connection, Session};
use crate::temporary::Folder;

const PAGE_BYTES: u32 = 4096;
/// The beginning of every database file.
const MAGIC: &[u8] = b"SQLite format 3\0";

/// With less room than this, the size that the WAL keeps for reuse could decide whether the node takes commands.
const TIGHT_BYTES: u64 = 4 * wal::KEPT_BYTES as u64;

/// A larger database is checked in a copy. The check reads single pages, which takes long unless they are cached,
/// and the WAL would grow behind the view all that time.
const DIRECT_EXPORT_BYTES_MAX: u64 = 1 << 30;

/// One step of the scrub checks this many pages.
const SCRUBBED_PAGES: u64 = 256;

/// A [`Store`] in a SQLite database. [`Connection`] says which SQL a service can use.
///
/// - **Versions.** Plans, messages and counts of steps depend on SQLite's version. Build all nodes from the same `Cargo.lock`.
/// - **Images** are ordinary database files, with the extra table `lovebird_notes`. An export needs room for a copy of the database.
/// - **Memory.** The writer caches 4 MiB of pages, and each reader 512 KiB. In a process, up to four writers at a time cache 32 MiB
///   for a transaction of many commands. Large sorts use temporary files in the store's folder.
/// - **Open files.** A store has 11, and 2 more for each further view at the same time. A node sets 25 aside for each shard.
/// - **Disk.** The file reuses free pages, but never shrinks. Its write-ahead log grows while a view is open. If overlapping views drive
///   that log beyond 256 MiB, the writer waits up to two seconds for them. If the log also exceeds the database file,
///   their queries are interrupted.
/// - **Damage.** Every read verifies a checksum of its page, which lies in the file `export-checksums`. Open only a copy
///   of the database: a write by another program counts as damage.
pub struct SqliteStore(Arc<Files>);

// The handles of the disk and its files are trait objects, but a panic leaves none of them half changed.
impl std::panic::UnwindSafe for Files {}
impl std::panic::RefUnwindSafe for Files {}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    Lasting,
    /// A reshape deletes the store soon. So its files are not synced, and its pages stay in the WAL.
    Temporary,
    /// A temporary store that a [split] has just written. It has no deleted data, so it needs no compaction.
    Compact,
}

struct Files {
    database: Arc<Database>,
    evictions: Evictions,
    growth: Growth,
    /// Whether the last limited command was allowed less than [`TIGHT_BYTES`], or has exceeded a limit.
    is_disk_tight: AtomicBool,
    /// Empty during a transaction.
    writer: Mutex<Option<Connection>>,
    writer_guard: Arc<Guard>,
    readers: Mutex<Vec<Connection>>,
    /// The system reports a lost write only once, so a later sync must not succeed.
    sync_failure: FirstFailure,
    /// Must be dropped after the other connections.
    wal: Mutex<Wal>,
}

impl Files {
    fn remember<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| self.sync_failure.set(error.kind(), error))
    }

    fn sync(&self) -> io::Result<()> {
        let mut number = 0;
        while self.sync_step(number)? {
            number += 1;
        }
        self.remember(self.database.record.sync())
    }

    fn sync_step(&self, number: u32) -> io::Result<bool> {
        let mut wal = lock(&self.wal);
        self.sync_failure.check().and(self.database.check_own())?;
        let is_disk_tight = self.is_disk_tight.load(Ordering::Relaxed);
        if self.remember(if number == 0 { wal.sync(is_disk_tight) } else { wal.copy_some() })? {
            return Ok(true);
        }
        // The lock keeps a new transaction out. If one is open, its commit restarts the WAL.
        let writer = lock(&self.writer);
        if writer.is_some() { self.remember(wal.restart()).map(|()| false) } else { Ok(false) }
    }
}

fn connect_writer(database: &Arc<Database>) -> rusqlite::Result<(Connection, Arc<Guard>)> {
    let (raw, guard) = database.connect(Limits::default())?;
    raw.pragma_update(None, "page_size", PAGE_BYTES)?;
    raw.pragma_update(None, "journal_mode", "WAL")?;
    raw.pragma_update(None, "journal_size_limit", wal::KEPT_BYTES)?;
    if !raw.prepare("SELECT 1 FROM sqlite_schema")?.exists([])? {
        raw.execute_batch(notes::CREATE)?;
    }
    // A foreign database fails here.
    notes::first_from(&raw, u64::MAX)?;
    guard.count_pages(&raw)?;
    Ok((Connection(Box::new(Session::new(raw, guard.clone(), true)?)), guard))
}

impl SqliteStore {
    fn open_for(folder: Folder, lifetime: Lifetime) -> io::Result<Self> {
        let files = synced::Folder::new(&*folder.disk, &folder.path);
        let record = Record::open(&files)?;
        // This also removes the note of an older release, which the record has replaced.
        folder.remove_temporary_files(&[CHECKSUMS, synced::FILE])?;
        let file = files.open_or_create(DATABASE)?;
        // SQLite removes the WAL of an empty database.
        let old_wal = if file.is_empty()? { None } else { files.open(WAL)? };
        let database = Arc::new(Database {
            folder: folder.clone(),
            lifetime,
            file,
            wal: old_wal.map_or_else(OnceLock::new, OnceLock::from),
            record,
            writeback: Writeback::default(),
            has_let_go: AtomicBool::new(false),
            checksums: Checksums::new(files.open_or_create(CHECKSUMS)?),
        });
        let (writer, writer_guard) = connect_writer(&database).map_err(to_io)?;
        let wal = database.wal.get().cloned().map_or_else(|| files.open_or_create(WAL), Ok)?;
        database.wal.get_or_init(|| wal.clone());
        let evictions = Evictions::default();
        let wal = Mutex::new(Wal::open(database.clone(), wal, evictions.clone())?);
        folder.disk.sync_dir(&folder.path)?;
        let store = SqliteStore(Arc::new(Files {
            growth: Growth::of(&*database.file)?,
            database,
            evictions,
            is_disk_tight: AtomicBool::new(false),
            writer: Mutex::new(Some(writer)),
            writer_guard,
            readers: Mutex::default(),
            sync_failure: FirstFailure::default(),
            wal,
        }));
        // The pool keeps this reader, which works even after the folder has moved.
        store.view()?;
        Ok(store)
    }

    fn end_export(&self, view: View) -> io::Result<()> {
        view.0.check()?;
        drop(view);
        // The WAL has grown behind the view. If the writes have ended, no other sync will shrink it.
        self.sync()
    }

    fn scrub_all(&self) -> io::Result<()> {
        let mut position = 0;
        while let Some(next) = self.scrub(position)? {
            position = next;
        }
        Ok(())
    }

    fn import_for(folder: Folder, image: &mut dyn Read, lifetime: Lifetime) -> io::Result<Self> {
        image::receive(image, &folder, lifetime)?;
        Self::open_for(folder, lifetime)
    }
}

fn real(folder: &Path) -> io::Result<Folder> {
    std::path::absolute(folder).map(Folder::real)
}

/// The size of the pages that a pragma counts.
fn page_bytes(view: &View, pragma: &str) -> io::Result<u64> {
    let count: u32 = view.0.raw.pragma_query_value(None, pragma, |row| row.get(0)).map_err(to_io)?;
    Ok(u64::from(count) * u64::from(PAGE_BYTES))
}

impl Store for SqliteStore {
    type Transaction = Transaction;
    type View = View;

    const FORMAT: &'static str = "sqlite";
    const OPENS_ON_ANY_DISK: bool = true;

    fn open(folder: &Path) -> io::Result<Self> {
        Self::open_for(real(folder)?, Lifetime::Lasting)
    }

    fn import(folder: &Path, image: &mut dyn Read) -> io::Result<Self> {
        Self::import_for(real(folder)?, image, Lifetime::Lasting)
    }

    fn import_temporary(folder: &Path, image: &mut dyn Read) -> io::Result<Self> {
        Self::import_for(real(folder)?, image, Lifetime::Temporary)
    }

    fn open_temporary(folder: &Path) -> io::Result<Self> {
        Self::open_for(real(folder)?, Lifetime::Temporary)
    }

    fn open_on(disk: Arc<dyn Disk>, folder: &Path, image: Option<&mut dyn Read>) -> io::Result<Self> {
        let folder = Folder::simulated(disk, folder);
        match image {
            Some(image) => Self::import_for(folder, image, Lifetime::Lasting),
            None => Self::open_for(folder, Lifetime::Lasting),
        }
    }

    fn begin(&self) -> io::Result<Transaction> {
        Transaction::begin(&self.0)
    }

    fn commit(&self, transaction: Transaction) -> io::Result<()> {
        transaction.0.commit()?;
        self.0.growth.prepare_for(&*self.0.database.file, transaction.0.database_bytes());
        self.0.wal.try_lock().map_or(Ok(()), |mut wal| self.0.remember(wal.restart()))
    }

    /// A commit waits only while its changes are all in the cache, and while the WAL does not need it to start again.
    fn commit_bytes(&self, transaction: &Transaction) -> Option<u64> {
        let is_due = self.0.writer_guard.has_written.load(Ordering::Relaxed)
            || self.0.wal.try_lock().is_ok_and(|wal| wal.is_restart_due());
        (!is_due).then(|| transaction.connection().0.cached_room_bytes())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    /// The log keeps these commits until the next snapshot. So their record can reach the disk later.
    fn sync_step(&self, number: u32) -> io::Result<bool> {
        self.0.sync_step(number)
    }

    fn view(&self) -> io::Result<View> {
        View::begin(&self.0)
    }

    fn bytes(&self) -> io::Result<u64> {
        let view = self.view()?;
        Ok(page_bytes(&view, "page_count")?.saturating_sub(page_bytes(&view, "freelist_count")?))
    }

    fn unused_bytes(&self) -> io::Result<u64> {
        page_bytes(&self.view()?, "freelist_count")
    }

    /// The WAL grows while a view is open, so the view must not wait for a slow receiver.
    fn export(&self, view: View, out: &mut dyn Write) -> io::Result<()> {
        let mut spool = image::Spool::create(&self.0.database.folder, out)?;
        let written = pages::write(&view, &self.0.database.folder, &mut spool);
        self.end_export(view).and(written)?;
        spool.send()
    }

    fn export_to_disk(&self, mut view: View, out: &mut dyn Write) -> io::Result<()> {
        if page_bytes(&view, "page_count")? > DIRECT_EXPORT_BYTES_MAX {
            return self.export(view, out);
        }
        let exported = pages::write(&view, &self.0.database.folder, out)
            .and_then(|()| view.session_mut().lend(|raw| inspect::check_for_export(raw, out)));
        self.end_export(view).and(exported)
    }

    fn export_unchecked(&self, view: View, out: &mut dyn Write) -> io::Result<()> {
        let exported = pages::write(&view, &self.0.database.folder, out);
        self.end_export(view).and(exported)
    }

    fn check_import(&self, pause: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        let mut view = self.view()?;
        let checked = view.session_mut().lend(|raw| inspect::check_image(raw, pause));
        view.0.check().and(checked)
    }

    fn export_compacted(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.0.database.lifetime == Lifetime::Compact {
            return image::send_whole(&self.0.database, out);
        }
        // The copy reads without checksums, so all pages are verified first, in both files.
        self.scrub_all()?;
        image::send_compacted(&self.0.database, out)
    }

    fn postpone_deletes(transaction: &mut Transaction) {
        *transaction.postponed.get_mut() = Some(Vec::new());
    }

    fn copy_retained(&self, transaction: &mut Transaction, folder: &Path) -> io::Result<Option<Self>> {
        let calls = transaction.postponed.take().unwrap_or_default();
        if calls.is_empty() {
            return Ok(None);
        }
        // This copy, too, reads without checksums.
        self.scrub_all()?;
        let folder = real(folder)?;
        match split::copy(&self.0.database, &calls, &folder) {
            Ok(()) => return Self::open_for(folder, Lifetime::Compact).map(Some),
            Err(obstacle) => match Self::failure_in(&obstacle) {
                Some(failure) => return Err(failure),
                None => postponed::report(&obstacle),
            },
        }
        postponed::delete(transaction, &calls).map(|()| None).map_err(io::Error::other)
    }

    fn describe(view: &View, out: &mut dyn Write) -> io::Result<()> {
        let described = inspect::describe(&view.0.raw, out);
        view.0.check().and(described)
    }

    fn check(&mut self) -> io::Result<()> {
        self.scrub_all()?;
        // A new connection has no cache that could hide the file.
        let (raw, guard) = self.0.database.connect(Limits::default()).map_err(to_io)?;
        let checked = inspect::check(&raw, "integrity_check");
        guard.failure.check().and(checked)
    }

    /// The positions count the pages of the database file, and then the frames of the WAL.
    fn scrub(&self, position: u64) -> io::Result<Option<u64>> {
        let Database { file, wal, checksums, .. } = &*self.0.database;
        let Some(wal) = wal.get() else { return Ok(None) };
        let page_bytes = u64::from(PAGE_BYTES);
        let pages = file.len()?.max(checksums.covered_bytes()?) / page_bytes;
        let first = position / page_bytes;
        let end = (first + SCRUBBED_PAGES).min(pages + checksums.frame_count() as u64);
        checksums.scrub_pages(&**file, first..end.min(pages))?;
        checksums.scrub_frames(&**wal, first.saturating_sub(pages)..end.saturating_sub(pages))?;
        Ok((first < end).then_some(end * page_bytes))
    }

    fn put_note(transaction: &mut Transaction, key: u64, note: &[u8]) -> io::Result<()> {
        transaction.0.with_notes(|raw| notes::put(raw, key, note))
    }

    fn remove_notes(transaction: &mut Transaction, keys: Range<u64>) -> io::Result<()> {
        transaction.0.with_notes(|raw| notes::remove(raw, keys))
    }

    fn note_from(view: &View, key: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
        view.0.with_notes(|raw| notes::first_from(raw, key))
    }

    fn failure_in(error: &Error) -> Option<io::Error> {
        let first: &(dyn std::error::Error + 'static) = &**error;
        let kind = std::iter::successors(Some(first), |error| error.source())
            .find_map(|error| kind_of(error.downcast_ref()?))?;
        Some(io::Error::new(kind, error.to_string()))
    }

    fn begin_call(transaction: &mut Transaction, context: &Context) -> io::Result<()> {
        if let Some(allowance) = context.allowance() {
            transaction.files.is_disk_tight.store(allowance.disk_bytes() < TIGHT_BYTES, Ordering::Relaxed);
        }
        transaction.connection().0.begin_call(context);
        Ok(())
    }

    fn end_call(transaction: &mut Transaction) -> io::Result<CallEnd> {
        let session = &transaction.connection().0;
        session.end_call()?;
        Ok(if session.is_rolled_back() { CallEnd::RolledBack } else { CallEnd::Kept })
    }

    fn let_go(&self) {
        self.0.database.has_let_go.store(true, Ordering::SeqCst);
    }

    fn begin_query(view: &mut View, context: &Context) -> io::Result<()> {
        view.0.begin_call(context);
        Ok(())
    }

    fn end_query(view: &mut View) -> io::Result<()> {
        view.0.end_call()
    }
}

impl fmt::Debug for SqliteStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqliteStore").field("folder", &self.0.database.folder.path).finish_non_exhaustive()
    }
}
