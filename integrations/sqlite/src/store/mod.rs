//! The store: one database file in WAL mode, with one writer and a pool of readers.

mod handles;
pub(crate) mod notes;
mod wal;
mod image;
mod pace;
mod inspect;

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

pub use handles::{Transaction, View};
use lovebird_core::service::context::Context;
use lovebird_core::service::on_disk::{CallEnd, Error, Store};
use rusqlite::OpenFlags;
use wal::Wal;

use crate::failure::{FirstFailure, kind_of, to_io};
use crate::lock;
use crate::sql::{Connection, Session};

const DATABASE: &str = "state.sqlite";
const PAGE_BYTES: u32 = 4096;

/// A [`Store`] in a SQLite database. [`Connection`] says which SQL a service can use.
///
/// - **Versions.** Plans, messages and counts of steps depend on SQLite's version. Build all nodes from the same `Cargo.lock`.
/// - **Images** are ordinary database files, with the extra table `lovebird_notes`. An export needs room for a copy of the database.
/// - **Memory.** The writer caches 4 MiB of pages, and each reader 512 KiB. Large sorts use files in `SQLITE_TMPDIR` or `TMPDIR`.
/// - **Open files.** A store has 9, and 2 more for each further view at the same time. With many groups, allow 25 for each in `ulimit -n`.
/// - **Disk.** The file reuses free pages, but never shrinks. Its write-ahead log grows while a view is open. If overlapping views drive
///   that log beyond 256 MiB, the writer waits up to two seconds for them.
/// - **Damage.** SQLite has no checksums. The store notices a broken structure, but not a changed byte within a value.
pub struct SqliteStore(Arc<Files>);

struct Files {
    folder: PathBuf,
    /// Empty during a transaction.
    writer: Mutex<Option<Connection>>,
    readers: Mutex<Vec<Connection>>,
    /// The system reports a lost write only once, so a later sync must not succeed.
    sync_failure: FirstFailure,
    /// Must be dropped after all connections.
    wal: Mutex<Wal>,
}

/// Opens an existing database.
fn connect(path: &Path) -> rusqlite::Result<rusqlite::Connection> {
    let raw = rusqlite::Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX,
    )?;
    raw.execute_batch("PRAGMA synchronous = NORMAL; PRAGMA fullfsync = ON; PRAGMA wal_autocheckpoint = 0; PRAGMA cell_size_check = ON")?;
    Ok(raw)
}

fn connect_writer(path: &Path) -> rusqlite::Result<Connection> {
    let raw = connect(path)?;
    raw.pragma_update(None, "page_size", PAGE_BYTES)?;
    raw.pragma_update(None, "journal_mode", "WAL")?;
    raw.pragma_update(None, "journal_size_limit", wal::KEPT_BYTES)?;
    if !raw.prepare("SELECT 1 FROM sqlite_schema")?.exists([])? {
        raw.execute_batch(notes::CREATE)?;
    }
    // A foreign database fails here.
    notes::first_from(&raw, u64::MAX)?;
    Ok(Connection(Box::new(Session::new(raw, true)?)))
}

impl SqliteStore {
    fn remember(&self, result: io::Result<()>) -> io::Result<()> {
        result.inspect_err(|error| self.0.sync_failure.set(error.kind(), error))
    }
}

impl Store for SqliteStore {
    type Transaction = Transaction;
    type View = View;

    const FORMAT: &'static str = "sqlite";

    fn open(folder: &Path) -> io::Result<Self> {
        let folder = std::path::absolute(folder)?;
        image::remove_copies(&folder)?;
        let path = folder.join(DATABASE);
        if !path.try_exists()? {
            File::create_new(&path)?;
        }
        let writer = Mutex::new(Some(connect_writer(&path).map_err(to_io)?));
        let wal = Mutex::new(Wal::open(&folder)?);
        if cfg!(unix) {
            File::open(&folder)?.sync_all()?;
        }
        let store = SqliteStore(Arc::new(Files {
            folder,
            writer,
            readers: Mutex::default(),
            sync_failure: FirstFailure::default(),
            wal,
        }));
        // The pool keeps this reader, which works even after the folder has moved.
        store.view()?;
        Ok(store)
    }

    fn import(folder: &Path, image: &mut dyn Read) -> io::Result<Self> {
        image::receive(image, &folder.join(DATABASE))?;
        Self::open(folder)
    }

    fn begin(&self) -> io::Result<Transaction> {
        Transaction::begin(&self.0)
    }

    fn commit(&self, transaction: Transaction) -> io::Result<()> {
        transaction.0.commit()?;
        self.0.wal.try_lock().map_or(Ok(()), |mut wal| self.remember(wal.restart()))
    }

    fn sync(&self) -> io::Result<()> {
        let mut wal = lock(&self.0.wal);
        self.0.sync_failure.check()?;
        self.remember(wal.sync())?;
        // The lock keeps a new transaction out. If one is open, its commit restarts the WAL.
        let writer = lock(&self.0.writer);
        if writer.is_some() { self.remember(wal.restart()) } else { Ok(()) }
    }

    fn view(&self) -> io::Result<View> {
        View::begin(&self.0)
    }

    fn bytes(&self) -> io::Result<u64> {
        let view = self.view()?;
        let count =
            |name| view.0.raw.pragma_query_value(None, name, |row| row.get::<_, u32>(0)).map_err(to_io);
        Ok(u64::from(count("page_count")?.saturating_sub(count("freelist_count")?)) * u64::from(PAGE_BYTES))
    }

    fn export(&self, view: View, out: &mut dyn Write) -> io::Result<()> {
        let copy = image::copy(&view.0.raw, &self.0.folder, out)?;
        drop(view);
        // The WAL has grown behind the view. If the writes have ended, no other sync will shrink it.
        self.sync()?;
        image::send(copy, out)
    }

    fn describe(view: &View, out: &mut dyn Write) -> io::Result<()> {
        inspect::describe(&view.0.raw, out)
    }

    fn check(&mut self) -> io::Result<()> {
        inspect::check(&self.0.folder.join(DATABASE), "integrity_check", None)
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
        transaction.0.begin_call(context);
        Ok(())
    }

    fn end_call(transaction: &mut Transaction) -> io::Result<CallEnd> {
        transaction.0.check()?;
        Ok(if transaction.is_rolled_back() { CallEnd::RolledBack } else { CallEnd::Kept })
    }

    fn begin_query(view: &mut View, context: &Context) -> io::Result<()> {
        view.0.begin_call(context);
        Ok(())
    }

    fn end_query(view: &mut View) -> io::Result<()> {
        view.0.check()
    }
}

impl fmt::Debug for SqliteStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqliteStore").field("folder", &self.0.folder).finish_non_exhaustive()
    }
}
