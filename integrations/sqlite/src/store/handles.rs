//! Transactions and views. Each borrows a connection from its store, and gives it back when it is dropped.

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Files;
use super::postponed::Call;
use crate::failure::to_io;
use crate::limits::Limits;
use crate::lock;
use crate::sql::{Connection, Session};

const IDLE_READERS: usize = 4;

/// What a service writes through. See [`Connection`] for its SQL.
pub struct Transaction {
    connection: Option<Connection>,
    pub(super) files: Arc<Files>,
    /// The [postponed](super::postponed) calls of `retain_rows`. `None` if no call may be postponed.
    pub(super) postponed: RefCell<Option<Vec<Call>>>,
}

impl Transaction {
    pub(super) fn begin(files: &Arc<Files>) -> io::Result<Self> {
        let connection = lock(&files.writer)
            .take()
            .ok_or_else(|| io::Error::other("the store has a transaction already"))?;
        let transaction =
            Transaction { connection: Some(connection), files: files.clone(), postponed: RefCell::new(None) };
        transaction.0.begin()?;
        files.writer_guard.has_written.store(false, Ordering::Relaxed);
        Ok(transaction)
    }

    /// The connection without the postponed deletes. A service must never get it in this way.
    pub(super) fn connection(&self) -> &Connection {
        self.connection.as_ref().expect("only the drop takes the connection")
    }

    /// Runs `work`, and undoes its changes and its events if it fails. Calls may be nested. Without this, a statement
    /// that fails may keep its first rows, as `INSERT OR FAIL` does.
    ///
    /// The outermost call checks the deferred foreign keys at its end, and fails if one is violated.
    ///
    /// Events are undone only once version 6 of Lovebird's rules is in force; see [`Connection`].
    pub fn atomically<T, E: From<rusqlite::Error>>(
        &self,
        work: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        self.0.atomically(work)
    }

    /// Runs `work` without the checks and actions of foreign keys, to rebuild or load tables. `PRAGMA foreign_key_check` finds the
    /// violations that remain.
    pub fn without_foreign_keys<T, E: From<rusqlite::Error>>(
        &self,
        work: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        self.0.without_foreign_keys(work)
    }

    /// Like `PRAGMA defer_foreign_keys = ON`: checks all foreign keys only at the end of the outermost
    /// [`Transaction::atomically`]. Outside of one, this has no effect.
    pub fn defer_foreign_keys(&self) -> rusqlite::Result<()> {
        self.0.defer_foreign_keys()
    }

    /// Runs `work`, which may create or drop many tables. The store checks and reloads the whole schema once at the
    /// end, and not after each such statement. If that check fails, the whole call is undone.
    ///
    /// SQLite may choose other plans within `work`. So a released service needs a new version to begin using this.
    pub fn changing_schema<T, E: From<rusqlite::Error>>(
        &self,
        work: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        self.0.changing_schema(work)
    }

    /// Undoes all changes and events of this call, and refuses its later statements. Unlike [`Transaction::atomically`], this costs
    /// nothing until it is used. Then the library repeats the calls since the last commit, and commits.
    pub fn roll_back(&self) {
        self.0.roll_back();
    }

    /// Whether a failed statement has undone **all** changes of this call, as `INSERT OR ROLLBACK` does. The later statements of the
    /// call then fail. Its reply is sent all the same, so it must not report the earlier statements as done.
    pub fn is_rolled_back(&self) -> bool {
        self.0.is_rolled_back()
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.postponed.take();
        let is_exceeded = self.0.is_exceeded();
        self.0.end();
        *lock(&self.files.writer) = self.connection.take();
        if is_exceeded {
            // This gives the room of the undone pages back. The next sync repeats a failure.
            self.files.is_disk_tight.store(true, Ordering::Relaxed);
            drop(self.files.sync());
        }
    }
}

/// What a service reads through. See [`Connection`] for its SQL.
pub struct View {
    connection: Option<Connection>,
    files: Arc<Files>,
}

impl View {
    pub(super) fn begin(files: &Arc<Files>) -> io::Result<Self> {
        let idle = lock(&files.readers).pop();
        let open = || {
            let (raw, guard) = files.database.connect(Limits::of_reader(files.evictions.clone()))?;
            Ok(Connection(Box::new(Session::new(raw, guard, false)?)))
        };
        let view =
            View { connection: Some(idle.map_or_else(open, Ok).map_err(to_io)?), files: files.clone() };
        view.0.begin()?;
        Ok(view)
    }

    pub(super) fn session_mut(&mut self) -> &mut Session {
        &mut self.connection.as_mut().expect("only the drop takes the connection").0
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.0.end();
        let mut readers = lock(&self.files.readers);
        if readers.len() < IDLE_READERS && self.0.check().is_ok() {
            readers.extend(self.connection.take());
        }
    }
}

impl Deref for Transaction {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        // This is a service's only way to the database, so it never sees a row whose delete was postponed.
        if let Some(calls) = self.postponed.take() {
            self.catch_up(&calls);
        }
        self.connection()
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Transaction").field(&**self).finish()
    }
}

impl Deref for View {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection.as_ref().expect("only the drop takes the connection")
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("View").field(&**self).finish()
    }
}
