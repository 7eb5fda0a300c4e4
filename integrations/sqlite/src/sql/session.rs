//! One connection to the database, as the library sees it: its transactions, calls and failures.

use std::cell::{Cell, RefCell};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use lovebird_core::format::versions::{BOUNDS_VERSION, SURVIVAL_VERSION};
use lovebird_core::service::context::Context;
use rusqlite::config::DbConfig;
use rusqlite::limits::Limit;
use rusqlite::{Error, Result, ffi};

use super::accepted::AcceptedTexts;
use super::cache::{self, Loan};
use super::hooks::{self, Activity, Call, Shared};
use super::schema::Schema;
use super::{CACHED_STATEMENTS, MAX_VALUE_BYTES, foreign_keys, functions, searches};
use crate::failure::{error, kind_of, refusal, to_io};
use crate::store::Guard;

pub(crate) struct Session {
    pub(crate) raw: rusqlite::Connection,
    pub(super) shared: Arc<Shared>,
    pub(super) is_writer: bool,
    pub(super) schema: RefCell<Schema>,
    pub(super) accepted: RefCell<AcceptedTexts>,
    /// Rises whenever the compiled statements become invalid.
    pub(super) generation: Cell<u64>,
    /// The generation at the start of the transaction.
    first_generation: Cell<u64>,
    /// The version of the schema that a reader has loaded.
    schema_version: Cell<Option<i64>>,
    /// The transaction must not commit, although SQLite may have kept it open.
    pub(super) is_ruined: Cell<bool>,
    is_committed: Cell<bool>,
    /// Whether a call of a function is refused if it could take too long.
    pub(super) bounds_work: Cell<bool>,
    /// The number of calls in the open transaction.
    calls: Cell<u32>,
    large_cache: RefCell<Option<Loan>>,
}

impl Session {
    pub(crate) fn new(mut raw: rusqlite::Connection, guard: Arc<Guard>, is_writer: bool) -> Result<Session> {
        let shared = Arc::new(Shared::new(guard));
        lovebird_sqlite_vfs::redirect_calls(&raw)?;
        functions::install(&raw, &shared)?;
        searches::install(&raw, &shared)?;
        hooks::install(&mut raw, &shared, is_writer)?;
        raw.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
        raw.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        raw.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, true)?;
        // Otherwise a plan can depend on the parameters of an earlier run.
        raw.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
        raw.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0)?;
        raw.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES)?;
        cache::resize(&raw, if is_writer { cache::WRITER_KIB } else { cache::READER_KIB })?;
        raw.pragma_update(None, "query_only", !is_writer)?;
        // SQLite opens the temporary schema at its first use. From then on, some statements take a step more.
        raw.execute_batch("SELECT 1 FROM temp.sqlite_schema")?;
        let schema = RefCell::new(if is_writer { Schema::load(&raw)? } else { Schema::default() });
        let (generation, first_generation, schema_version, is_ruined) = Default::default();
        Ok(Session {
            raw,
            shared,
            is_writer,
            schema,
            accepted: RefCell::default(),
            generation,
            first_generation,
            schema_version,
            is_ruined,
            is_committed: Cell::new(false),
            bounds_work: Cell::new(!is_writer),
            calls: Cell::new(0),
            large_cache: RefCell::default(),
        })
    }

    /// The room that the changed pages in the writer's cache may need.
    pub(crate) fn cached_room_bytes(&self) -> u64 {
        cache::room_bytes(if self.large_cache.borrow().is_some() {
            cache::LARGE_KIB
        } else {
            cache::WRITER_KIB
        })
    }

    /// The first page of a reader's view.
    pub(crate) fn first_page(&self) -> Vec<u8> {
        crate::lock(&self.shared.guard.first_page).to_vec()
    }

    /// Lends the connection to work that replaces its progress handler.
    pub(crate) fn lend(
        &mut self,
        work: impl FnOnce(&mut rusqlite::Connection) -> io::Result<()>,
    ) -> io::Result<()> {
        let result = work(&mut self.raw);
        let restored = hooks::install_progress_handler(&mut self.raw, &self.shared);
        self.must(restored).map_err(to_io).and(result)
    }

    /// Runs a statement of the library that must not fail.
    pub(super) fn run(&self, sql: &str) -> Result<()> {
        self.must(self.raw.prepare_cached(sql).and_then(|mut statement| statement.raw_execute())).map(drop)
    }

    pub(super) fn must<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|error| self.shared.guard.fail(kind_of(error).unwrap_or(ErrorKind::Other), error))
    }

    pub(crate) fn begin(&self) -> io::Result<()> {
        self.check()?;
        *self.shared.call() = Call::default();
        // A panic may have left a lower limit.
        self.raw.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES).map_err(to_io)?;
        self.first_generation.set(self.generation.get());
        if self.is_writer { self.run("BEGIN IMMEDIATE") } else { self.begin_reading() }.map_err(to_io)
    }

    fn begin_reading(&self) -> Result<()> {
        self.run("BEGIN")?;
        // This read fixes what the view shows. No statement of a service begins with a comment, so none finds this one in the cache.
        let version =
            self.raw.prepare_cached("/**/ PRAGMA schema_version")?.query_row([], |row| row.get(0))?;
        if self.schema_version.replace(Some(version)) != Some(version) {
            self.reload()?;
        }
        Ok(())
    }

    pub(crate) fn commit(&self) -> io::Result<()> {
        self.check_open()?;
        self.run("COMMIT").map_err(to_io)?;
        self.is_committed.set(true);
        self.first_generation.set(self.generation.get());
        Ok(())
    }

    /// Ends the transaction, and undoes what it has not committed. A failure shows in [`Session::check`].
    pub(crate) fn end(&self) {
        let is_exceeded = self.is_exceeded();
        self.shared.guard.limits.begin(None);
        self.is_ruined.set(false);
        if !self.raw.is_autocommit() {
            self.run("ROLLBACK").ok();
        }
        self.calls.set(0);
        if let Some(_loan) = self.large_cache.take() {
            self.must(cache::resize(&self.raw, cache::WRITER_KIB)).ok();
        }
        // A limit can end any of SQLite's work, even that of loading the schema.
        if is_exceeded || self.is_writer && self.generation != self.first_generation {
            self.reload().ok();
            self.schema_version.set(None);
        }
        if self.is_writer && !self.is_committed.take() {
            self.must(self.shared.guard.count_pages(&self.raw)).ok();
        }
    }

    pub(crate) fn begin_call(&self, context: &Context) {
        // SQL gets a sequence of its own, so that it does not repeat the numbers that the service draws.
        let random =
            Some(Context::new(Default::default(), context.random().next_u64(), 0, Duration::ZERO).random());
        let unix_time = context.time().duration_since(UNIX_EPOCH).unwrap_or_default();
        let strict =
            (self.is_writer && context.library_version() >= SURVIVAL_VERSION).then(|| context.clone());
        *self.shared.call() = Call { unix_time, random, strict, ..Call::default() };
        let bounds_work = !self.is_writer || context.library_version() >= BOUNDS_VERSION;
        // SQLite's planner calls functions, too. A replica that has a statement in its cache must not miss that refusal.
        if self.bounds_work.replace(bounds_work) != bounds_work {
            self.raw.flush_prepared_statement_cache();
        }
        self.shared.guard.has_met_full_disk.store(false, Ordering::Relaxed);
        // SQLite may have ended the transaction, so an excess holds until the library drops it.
        if !self.is_exceeded() {
            self.shared.guard.limits.begin(context.allowance().cloned());
        }
    }

    /// Fails if the call has exceeded a limit, or if the machine has failed. The library's own SQL has no limits.
    pub(crate) fn end_call(&self) -> io::Result<()> {
        // Pages count when they are booked or written. At the commit, it would be too late to blame this call.
        let limits = &self.shared.guard.limits;
        if self.is_writer && !limits.book_cache(self.cached_room_bytes()) && self.admit().is_ok() {
            self.must(self.raw.cache_flush()).ok();
        }
        self.check()?;
        self.calls.update(|calls| calls.saturating_add(1));
        let is_large = self.is_writer && self.calls.get() == cache::CALLS_BEFORE_LOAN;
        let loan = (is_large && limits.book_cache(cache::room_bytes(cache::LARGE_KIB))).then(Loan::take);
        limits.begin(None);
        if let Some(loan) = loan.flatten() {
            self.large_cache.replace(Some(loan));
            self.must(cache::resize(&self.raw, cache::LARGE_KIB)).map_err(to_io)?;
        }
        let is_unfinished = {
            let call = self.shared.call();
            call.is_schema_unsettled || call.defers_all
        };
        // Only a panic that the service has caught can leave such work, or a violation, behind.
        if is_unfinished || self.schema.borrow().may_defer && foreign_keys::check_deferred(&self.raw).is_err()
        {
            self.roll_back();
        }
        Ok(())
    }

    /// Fails if the machine has ever failed this connection, or if the current call must end.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.shared.guard.failure.check()?;
        self.shared.guard.limits.check()
    }

    /// The length that the database file will have after a checkpoint. Only the writer knows it.
    pub(crate) fn database_bytes(&self) -> u64 {
        self.shared.guard.database_bytes()
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.shared.guard.limits.is_exceeded()
    }

    pub(crate) fn roll_back(&self) {
        self.is_ruined.set(true);
    }

    pub(crate) fn is_rolled_back(&self) -> bool {
        self.is_ruined.get() || self.raw.is_autocommit()
    }

    fn check_open(&self) -> io::Result<()> {
        self.check()?;
        self.admit().map_err(to_io)
    }

    /// Refuses all SQL after the end of the transaction, where SQLite would commit each statement by itself.
    pub(super) fn admit(&self) -> Result<()> {
        if self.is_rolled_back() || self.check().is_err() {
            return Err(error(ffi::SQLITE_ABORT, "an earlier statement has rolled this command back"));
        }
        Ok(())
    }

    /// SQLite does not define what a running statement sees of a change.
    pub(super) fn admit_change(&self) -> Result<()> {
        match self.shared.call().activity {
            Activity::Library => self.admit(),
            _ => Err(refusal("another statement is still running: collect its rows first")),
        }
    }

    /// Runs SQL of the library on its notes, which may be larger than a service's values.
    pub(crate) fn with_notes<T>(
        &self,
        work: impl FnOnce(&rusqlite::Connection) -> Result<T>,
    ) -> io::Result<T> {
        self.check_open()?;
        self.raw.set_limit(Limit::SQLITE_LIMIT_LENGTH, i32::MAX).map_err(to_io)?;
        let result = self.must(work(&self.raw));
        self.raw.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES).and(result).map_err(to_io)
    }

    pub(super) fn forget_statements(&self) {
        self.generation.update(|generation| generation + 1);
        self.accepted.borrow_mut().clear();
        self.raw.flush_prepared_statement_cache();
    }

    pub(super) fn reload(&self) -> Result<()> {
        self.forget_statements();
        self.schema.replace(self.must(Schema::load(&self.raw))?);
        Ok(())
    }

    pub(super) fn during<T>(&self, activity: Activity, work: impl FnOnce() -> T) -> T {
        struct Restore<'a>(&'a Shared, Activity);
        impl Drop for Restore<'_> {
            fn drop(&mut self) {
                self.0.call().activity = self.1;
            }
        }
        let _restore = Restore(&self.shared, std::mem::replace(&mut self.shared.call().activity, activity));
        work()
    }

    /// Runs `work`, and drops the events that the service has emitted meanwhile if it fails.
    pub(super) fn undoing_events<T, E>(&self, work: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let mark = self.shared.call().strict.as_ref().map(Context::mark_events);
        work().inspect_err(|_| {
            if let Some((context, mark)) = self.shared.call().strict.as_ref().zip(mark) {
                context.undo_events_since(mark);
            }
        })
    }

    /// Whether a change must be followed by a check of the deferred foreign keys.
    pub(super) fn checks_deferred(&self) -> bool {
        self.schema.borrow().may_defer && self.shared.call().depth == 0
    }

    pub(crate) fn atomically<T, E: From<Error>>(&self, work: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        self.undoing_events(|| self.within_savepoint(work))
    }

    fn within_savepoint<T, E: From<Error>>(&self, work: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        self.admit_change()?;
        self.run("SAVEPOINT service")?;
        let generation = self.generation.get();
        self.shared.call().depth += 1;
        let mut result = work();
        self.shared.call().depth -= 1;
        if let Err(ended) = self.admit() {
            return result.and(Err(ended.into()));
        }
        // A violation counts even if `work` has dropped its table.
        let has_new_schema = self.generation.get() != generation && self.shared.call().depth == 0;
        if result.is_ok() && (self.checks_deferred() || has_new_schema) {
            match foreign_keys::check_deferred(&self.raw) {
                Ok(()) => self.must(foreign_keys::reset_deferred(&self.raw))?,
                Err(violation) => result = Err(violation.into()),
            }
        }
        if result.is_err() {
            self.run("ROLLBACK TO service")?;
            // With an unsettled schema, SQLite forgets it and its compiled statements at each rollback.
            if self.generation.get() != generation || self.shared.call().is_schema_unsettled {
                self.reload()?;
            }
        }
        self.end_deferral()?;
        self.run("RELEASE service")?;
        result
    }

    pub(crate) fn without_foreign_keys<T, E: From<Error>>(
        &self,
        work: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        self.admit_change()?;
        let enforce = |is_on| {
            self.forget_statements();
            self.must(self.raw.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_on))
        };
        let was_on = self.raw.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY)?;
        enforce(false)?;
        let result = work();
        enforce(was_on)?;
        result
    }

    /// Keeps a failure, and gives any other error of a service's statement the same form on all replicas. Call it before the next
    /// statement.
    pub(super) fn judge(&self, cause: Error) -> Error {
        let refusal = self.shared.call().refusal.take();
        let Some(kind) = kind_of(&cause) else {
            return refusal.unwrap_or(match cause {
                Error::SqlInputError { error, msg, .. } => Error::SqliteFailure(error, Some(msg)),
                other => other,
            });
        };
        // SQLite has the same codes for two limits of its own. But then no call of the system has failed.
        let is_from_sql = match kind {
            ErrorKind::StorageFull => !self.shared.guard.has_met_full_disk.swap(false, Ordering::Relaxed),
            ErrorKind::OutOfMemory => !lovebird_sqlite_vfs::has_lacked_memory(),
            _ => false,
        };
        if !is_from_sql {
            self.shared.guard.limits.notice_shortage(kind);
        }
        let text = match kind {
            _ if self.is_exceeded() => return cause,
            ErrorKind::StorageFull | ErrorKind::OutOfMemory if !self.is_writer => {
                "the query needs too much memory or temporary space"
            }
            ErrorKind::StorageFull if is_from_sql && self.schema.borrow().has_autoincrement => {
                "AUTOINCREMENT has run out of rowids: lower the table's entry in sqlite_sequence"
            }
            ErrorKind::OutOfMemory if is_from_sql => "the statement is too large for SQLite",
            _ => {
                self.shared.guard.fail(kind, &cause);
                return cause;
            }
        };
        self.is_ruined.set(self.is_writer);
        error(ffi::SQLITE_TOOBIG, text)
    }
}
