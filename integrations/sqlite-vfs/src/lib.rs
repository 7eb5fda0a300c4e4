//! Safe hooks into SQLite, for `lovebird-sqlite`. This crate decides nothing itself.
//!
//! | item | lets safe code |
//! |---|---|
//! | [`open`] | see and refuse the reads and writes of a connection, and place its temporary files |
//! | [`SimulatedFiles`] | put the files of a connection on a simulated disk |
//! | [`watch_memory`] | see and refuse the allocations of a statement |
//! | [`watch_calls`] | see and refuse the calls of SQLite's own functions |
//! | [`watch_progress`] | pause and interrupt a long statement |
//! | [`create_text_function`] | replace a function on text by one that can be interrupted |
//! | [`has_deferred_violations`] | check deferred foreign keys without a commit |
//! | [`reset_last_insert_rowid`] | hide the inserts of earlier calls without a write |
//! | [`start_writeback`] | send written pages to the disk before their sync |
//!
//! SQLite calls the hooks from C, so a panic in one of them aborts the process.

mod builtins;
mod calls;
mod file;
mod memory;
mod progress;
mod simulated;
mod text_function;
mod vfs;
mod writeback;

use std::ffi::c_int;
use std::io;
use std::path::PathBuf;

pub use calls::{CallError, FunctionCall, redirect_calls, watch_calls};
pub use memory::{has_lacked_memory, watch_memory};
pub use progress::watch_progress;
use rusqlite::{Connection, ffi};
pub use simulated::SimulatedFiles;
pub use text_function::{Answer, Argument, TextFunction, create_text_function};
pub use vfs::open;
pub use writeback::start_writeback;

/// What SQLite uses a file for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// The database file.
    Database,
    /// The write-ahead log.
    Wal,
    /// A file without a name, for a sort, a subquery or a savepoint.
    Temporary,
    /// A rollback journal.
    Journal,
}

/// Follows the file access of one connection. An error makes SQLite's own operation fail.
pub trait Observer: Send + Sync + 'static {
    /// An unused, absolute path for a temporary file. SQLite removes the name as soon as it has opened the file.
    fn temporary_path(&self) -> PathBuf;

    /// The place of all files, unless that is the operating system.
    fn simulated_files(&self) -> Option<&SimulatedFiles> {
        None
    }

    /// Called when a read has failed. May read the bytes in another way, and return their number.
    fn read_again(&self, _role: Role, _offset: u64, _bytes: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::Other.into())
    }

    /// Called when a write has failed, because the disk is full.
    fn on_full_disk(&self) {}

    /// Called before a temporary file grows by this many bytes, and with a negative number after it has shrunk.
    fn resize_temporary(&self, _bytes: i64) -> io::Result<()> {
        Ok(())
    }

    /// Called before SQLite uses the bytes. What lies beyond the end of the file is zero.
    fn after_read(&self, _role: Role, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Ok(())
    }

    /// Called before each write.
    fn before_write(&self, _role: Role, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Ok(())
    }

    /// Whether writes reach only this observer, and not the file.
    fn discards_writes(&self, _role: Role) -> bool {
        false
    }

    /// Makes the `call` that writes, truncates or syncs a file, and returns its result code. So an observer can time it.
    fn change_file(&self, call: &mut dyn FnMut() -> c_int) -> c_int {
        call()
    }

    /// Called after each write that has succeeded.
    fn after_write(&self, _role: Role, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Ok(())
    }

    /// Called before a file gets this length.
    fn before_truncate(&self, _role: Role, _length: u64) -> io::Result<()> {
        Ok(())
    }

    /// Called before each sync.
    fn before_sync(&self, _role: Role) -> io::Result<()> {
        Ok(())
    }

    /// Called after each sync of the write-ahead log, with the number of frames that were committed before it. Each
    /// checkpoint begins with such a sync, and copies no later frame. `None` if the connection shares no index.
    fn after_wal_sync(&self, _frames: Option<u32>) -> io::Result<()> {
        Ok(())
    }
}

/// Sets `last_insert_rowid()` to 0.
pub fn reset_last_insert_rowid(connection: &Connection) {
    // SAFETY: The handle is open while `connection` is borrowed, and no other thread can use it meanwhile.
    unsafe { ffi::sqlite3_set_last_insert_rowid(connection.handle(), 0) }
}

/// Whether a commit would fail now, because of a deferred foreign key.
pub fn has_deferred_violations(connection: &Connection) -> bool {
    let mut current = 0;
    let mut highest = 0;
    // SAFETY: The handle is open while `connection` is borrowed, and the call only writes the two numbers.
    unsafe {
        ffi::sqlite3_db_status(
            connection.handle(),
            ffi::SQLITE_DBSTATUS_DEFERRED_FKS,
            &mut current,
            &mut highest,
            0,
        );
    }
    current != 0
}
