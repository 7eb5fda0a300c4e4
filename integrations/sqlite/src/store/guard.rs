//! Stands between one connection and its files. It applies the checksums, keeps the record, and counts the room that a call takes.

use std::ffi::c_int;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::disk_calls;
use lovebird_core::service::allowance::DiskUse;
use lovebird_sqlite_vfs::{Observer, Role, SimulatedFiles};
use lovebird_storage::DiskFile;
use lovebird_storage::synced::sqlite::{DATABASE, salt_in};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use super::checksums::{Checksums, FRAME, FRAME_HEADER, PAGE, frame_at, page_of};
use super::record::Record;
use super::writeback::Writeback;
use super::{Lifetime, MAGIC};
use crate::failure::FirstFailure;
use crate::limits::Limits;
use crate::lock;
use crate::temporary::Folder;

/// The files of a store, which all its connections share.
pub(super) struct Database {
    pub(super) folder: Folder,
    pub(super) lifetime: Lifetime,
    /// The store's own handle. Closing it drops the POSIX locks of all connections, so each of them keeps it open.
    pub(super) file: Arc<dyn DiskFile>,
    /// The same for the WAL. That of a new store exists only after the first connection has opened.
    pub(super) wal: OnceLock<Arc<dyn DiskFile>>,
    pub(super) record: Record,
    pub(super) writeback: Writeback,
    pub(super) checksums: Checksums,
    /// See [`Store::let_go`](lovebird_core::service::on_disk::Store::let_go).
    pub(super) has_let_go: AtomicBool,
}

impl Database {
    pub(super) fn path(&self) -> PathBuf {
        self.folder.path.join(DATABASE)
    }

    /// Fails if the files may belong to another store by now.
    pub(super) fn check_own(&self) -> io::Result<()> {
        match self.has_let_go.load(Ordering::SeqCst) {
            true => Err(io::Error::other("the store is closed")),
            false => Ok(()),
        }
    }

    fn file_of(&self, role: Role) -> Option<&dyn DiskFile> {
        match role {
            Role::Database => Some(&*self.file),
            Role::Wal => self.wal.get().map(|wal| &**wal),
            _ => None,
        }
    }

    /// Opens the existing file.
    pub(super) fn connect(self: &Arc<Self>, limits: Limits) -> rusqlite::Result<(Connection, Arc<Guard>)> {
        let guard = Arc::new(Guard {
            database: self.clone(),
            first_page: Mutex::new([0; PAGE]),
            has_written: AtomicBool::new(false),
            has_met_full_disk: AtomicBool::new(false),
            limits,
            failure: FirstFailure::default(),
            pages: AtomicU64::new(0),
        });
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let raw = lovebird_sqlite_vfs::open(&self.path(), flags, guard.clone())?;
        raw.execute_batch("PRAGMA synchronous = NORMAL; PRAGMA fullfsync = ON; PRAGMA wal_autocheckpoint = 0; PRAGMA cell_size_check = ON")?;
        if self.lifetime != Lifetime::Lasting {
            // Otherwise the switch to WAL mode would sync the whole file.
            raw.execute_batch("PRAGMA synchronous = OFF")?;
        }
        // Only `Wal` may begin a checkpoint, because it knows whether the frames are sound.
        raw.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        Ok((raw, guard))
    }
}

pub(crate) struct Guard {
    database: Arc<Database>,
    /// The first page of the database, as this connection has last read it from either file.
    pub(crate) first_page: Mutex<[u8; PAGE]>,
    /// Whether the writer's open transaction has outgrown the cache, or has needed a temporary file.
    pub(super) has_written: AtomicBool,
    /// Whether a write of the current call has found the disk full. SQLite has the same code for a limit of its own.
    pub(crate) has_met_full_disk: AtomicBool,
    pub(crate) limits: Limits,
    /// SQLite ignores some failed reads, such as those of its statistics. So damage is kept here at once.
    pub(crate) failure: FirstFailure,
    /// The number of pages that the database file will have after a checkpoint.
    pages: AtomicU64,
}

impl Guard {
    /// Keeps a failure of the machine for good, unless it only follows from the limits of the current call.
    pub(crate) fn fail(&self, kind: io::ErrorKind, error: &rusqlite::Error) {
        self.limits.notice_shortage(kind);
        if !self.limits.is_exceeded() {
            self.failure.set(kind, error);
        }
    }

    /// Called at the start, and after a rollback.
    pub(crate) fn count_pages(&self, raw: &Connection) -> rusqlite::Result<()> {
        let pages: u32 = raw.pragma_query_value(None, "page_count", |row| row.get(0))?;
        self.pages.store(pages.into(), Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn database_bytes(&self) -> u64 {
        self.pages.load(Ordering::Relaxed) * PAGE as u64
    }

    fn before_wal_write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let Database { checksums, record, .. } = &*self.database;
        match frame_at(offset) {
            // A frame with a new page makes the database file grow later.
            Some((_, 0)) if bytes.len() == FRAME_HEADER => {
                let page = page_of(bytes);
                let new_pages = page.saturating_sub(self.pages.fetch_max(page, Ordering::Relaxed));
                self.limits.use_disk(new_pages.cast_signed() * PAGE as i64, DiskUse::AtCommit)
            }
            Some((frame, _)) => {
                let new_frames = (frame + 1).saturating_sub(checksums.frame_count());
                self.limits.use_disk((new_frames * FRAME) as i64, DiskUse::Now)?;
                checksums.record_frame(frame, None);
                Ok(())
            }
            None => salt_in(bytes).map_or(Ok(()), |salt| record.before_header(salt)),
        }
    }
}

impl Observer for Guard {
    fn temporary_path(&self) -> PathBuf {
        self.database.folder.temporary_path()
    }

    fn simulated_files(&self) -> Option<&SimulatedFiles> {
        self.database.folder.simulated_files()
    }

    fn read_again(&self, role: Role, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let file = self.database.file_of(role).ok_or(io::ErrorKind::Other)?;
        file.read_at(offset, bytes).inspect_err(|error| self.failure.set(error.kind(), error))
    }

    fn on_full_disk(&self) {
        self.has_met_full_disk.store(true, Ordering::Relaxed);
    }

    fn resize_temporary(&self, bytes: i64) -> io::Result<()> {
        self.has_written.store(true, Ordering::Relaxed);
        let result = self.limits.use_disk(bytes, DiskUse::Now);
        if bytes > 0 { result } else { Ok(()) }
    }

    fn after_read(&self, role: Role, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let verified = match role {
            Role::Database => self.database.checksums.verify(offset, bytes).map(drop),
            Role::Wal => self.database.checksums.verify_wal(offset, bytes),
            _ => Ok(()),
        };
        verified.inspect_err(|error| self.failure.set(error.kind(), error))?;
        if matches!(role, Role::Database | Role::Wal) && bytes.len() == PAGE && bytes.starts_with(MAGIC) {
            lock(&self.first_page).copy_from_slice(bytes);
        }
        // One step can read a whole table, as that of `count(*)` does.
        self.limits.check()
    }

    fn before_write(&self, role: Role, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.database.check_own()?;
        match role {
            Role::Database => self.database.checksums.unsettle(offset),
            Role::Wal => self.before_wal_write(offset, bytes)?,
            _ => {}
        }
        Ok(())
    }

    fn change_file(&self, call: &mut dyn FnMut() -> c_int) -> c_int {
        disk_calls::timed(call)
    }

    fn after_write(&self, role: Role, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let Database { checksums, writeback, lifetime, .. } = &*self.database;
        self.has_written.store(true, Ordering::Relaxed);
        if let Some(file) = self.database.file_of(role).filter(|_| *lifetime == Lifetime::Lasting) {
            writeback.count(role, file, bytes.len());
        }
        match (role, frame_at(offset)) {
            (Role::Database, _) => checksums.record(offset, bytes)?,
            (Role::Wal, Some((frame, FRAME_HEADER))) if bytes.len() == PAGE => {
                checksums.record_frame(frame, Some(bytes));
            }
            _ => {}
        }
        Ok(())
    }

    fn before_truncate(&self, role: Role, length: u64) -> io::Result<()> {
        let Database { checksums, record, .. } = &*self.database;
        match role {
            Role::Database => checksums.truncate(length),
            Role::Wal => {
                checksums.truncate_wal(length);
                if length == 0 { record.before_emptying() } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    fn before_sync(&self, role: Role) -> io::Result<()> {
        // A failed sync must not look like a full disk, after which a checkpoint is tried again.
        if role == Role::Database { self.database.checksums.sync().map_err(io::Error::other) } else { Ok(()) }
    }

    fn after_wal_sync(&self, frames: Option<u32>) -> io::Result<()> {
        match frames.ok_or_else(|| io::Error::other("the write-ahead log has no index"))? {
            // This is the sync of a new header.
            0 => Ok(()),
            _ if planted::is(Bug::RecordAfterCheckpoint) => Ok(()),
            frames => self.database.record.before_checkpoint(frames),
        }
    }
}
