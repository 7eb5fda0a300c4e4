//! Compiles and runs one statement of a service.

use std::fmt;
use std::sync::Arc;

use rusqlite::config::DbConfig;
use rusqlite::limits::Limit;
use rusqlite::{CachedStatement, Column, Error, Params, Result, Row, StatementStatus};

use super::accepted::Accepted;
use super::hooks::{Activity, STEPS_PER_REPORT};
use super::rules::{self, Kind};
use super::{CACHED_SQL_BYTES, Session, foreign_keys, quoted, schema, tokens, work};
use crate::failure::refusal;
use crate::store::notes;

/// A recursion that extends a text in each round takes quadratic time. With larger values, it would need hours to reach a step limit.
const MAX_RECURSIVE_VALUE_BYTES: i32 = 256 << 10;

/// A compiled statement, from [`Connection::prepare_cached`](super::Connection::prepare_cached).
pub struct Statement<'a> {
    session: &'a Session,
    sql: Arc<str>,
    kind: Kind,
    /// Present until the drop.
    compiled: Option<CachedStatement<'a>>,
    generation: u64,
    stored_dates: u8,
    /// Only the authorizer tells this, so such a statement is never cached.
    is_recursive: bool,
    dropped_table: Option<String>,
}

impl<'a> Statement<'a> {
    pub(super) fn new(session: &'a Session, text: &str) -> Result<Self> {
        session.admit()?;
        let accepted = session.accepted.borrow().get(text);
        work::watch(session, || match accepted {
            Some(accepted) => Statement::reuse(session, accepted),
            None => Statement::compile(session, text),
        })
    }

    fn reuse(session: &'a Session, Accepted { sql, stored_dates }: Accepted) -> Result<Self> {
        // SQLite compiles the text again if its statement is in use, or has left rusqlite's cache. The authorizer
        // must see that, because it also hides columns.
        let compiled = session.during(Activity::Compiling(Kind::Rows), || session.raw.prepare_cached(&sql));
        Ok(Statement {
            session,
            compiled: Some(compiled.map_err(|error| session.judge(error))?),
            sql,
            kind: Kind::Rows,
            generation: session.generation.get(),
            stored_dates,
            is_recursive: false,
            dropped_table: None,
        })
    }

    fn compile(session: &'a Session, text: &str) -> Result<Self> {
        let mut statements = tokens::split_statements(text);
        let sql = statements.next().ok_or(Error::Empty)?;
        if statements.next().is_some() {
            return Err(Error::MultipleStatement);
        }
        let is_strict = session.shared.call().strict.is_some();
        let kind = rules::classify(sql, session.is_writer, is_strict)?;
        let generation = session.generation.get();
        let mut statement = Statement {
            session,
            sql: sql.into(),
            kind,
            compiled: None,
            generation,
            stored_dates: 0,
            is_recursive: false,
            dropped_table: None,
        };
        session.shared.call().has_recursion = false;
        session.shared.call().dropped_table = None;
        let compiled = session.during(Activity::Compiling(kind), || {
            rules::check_column_names(statement.compiled.insert(session.raw.prepare_cached(sql)?), sql)?;
            session.schema.borrow().stored_dates(&session.raw, sql, kind)
        });
        statement.is_recursive = session.shared.call().has_recursion;
        statement.dropped_table = session.shared.call().dropped_table.take().filter(|_| is_strict);
        statement.stored_dates = compiled.map_err(|error| session.judge(error))?;
        if !session.is_writer && !statement.readonly() {
            return Err(refusal("attempt to change database via query operation"));
        }
        if statement.is_reusable() {
            let accepted = Accepted { sql: statement.sql.clone(), stored_dates: statement.stored_dates };
            session.accepted.borrow_mut().insert(text, accepted);
        }
        Ok(statement)
    }

    fn is_reusable(&self) -> bool {
        self.kind == Kind::Rows
            && !self.is_recursive
            && self.generation == self.session.generation.get()
            && self.sql.len() <= CACHED_SQL_BYTES
    }

    fn compiled(&self) -> &rusqlite::Statement<'a> {
        self.compiled.as_ref().expect("only the drop takes the statement")
    }

    /// The names and declared types of the result's columns.
    pub fn columns(&self) -> impl Iterator<Item = Column<'_>> {
        self.compiled().columns()
    }

    /// The name of each parameter with its prefix, as in `:id`. A plain `?` has none.
    pub fn parameter_names(&self) -> impl Iterator<Item = Option<&str>> {
        (1..=self.compiled().parameter_count()).map(|index| self.compiled().parameter_name(index))
    }

    /// Whether the statement only reads.
    pub fn readonly(&self) -> bool {
        self.kind == Kind::QueryPlan || !self.kind.changes_schema() && self.compiled().readonly()
    }

    /// Runs the statement, and ignores its result. Returns the number of rows that it has inserted, updated or deleted.
    pub fn execute(&mut self, parameters: impl Params) -> Result<usize> {
        self.for_each(parameters, |_| Ok(()))
    }

    /// Converts the first row. Fails with [`Error::QueryReturnedNoRows`] if there is none.
    pub fn query_row<T, P: Params, F: FnOnce(&Row<'_>) -> Result<T>>(
        &mut self,
        parameters: P,
        convert: F,
    ) -> Result<T> {
        let (mut convert, mut result) = (Some(convert), None);
        self.run(parameters, &mut |row| {
            result = convert.take().map(|convert| convert(row));
            false
        })?;
        result.unwrap_or(Err(Error::QueryReturnedNoRows))
    }

    /// Converts all rows. Unlike rusqlite, it does so before it returns. For many rows, use [`Statement::for_each`].
    pub fn query_map<T, P: Params, F: FnMut(&Row<'_>) -> Result<T>>(
        &mut self,
        parameters: P,
        mut convert: F,
    ) -> Result<impl Iterator<Item = Result<T>> + use<T, P, F>> {
        let mut rows = Vec::new();
        self.run(parameters, &mut |row| {
            rows.push(convert(row));
            true
        })?;
        Ok(rows.into_iter())
    }

    /// Like [`Statement::execute`], but shows each row to `visit` until that fails. `visit` may read the database, but not change it.
    pub fn for_each<E: From<Error>>(
        &mut self,
        parameters: impl Params,
        mut visit: impl FnMut(&Row<'_>) -> Result<(), E>,
    ) -> Result<usize, E> {
        let mut result = Ok(());
        let changes = self.run(parameters, &mut |row| {
            result = visit(row);
            result.is_ok()
        })?;
        result.map(|()| changes)
    }

    /// `visit` returns whether it wants more rows.
    pub(crate) fn run(
        &mut self,
        parameters: impl Params,
        visit: &mut dyn FnMut(&Row<'_>) -> bool,
    ) -> Result<usize> {
        let session = self.session;
        work::watch(session, || self.run_watched(parameters, visit))
    }

    fn run_watched(
        &mut self,
        parameters: impl Params,
        visit: &mut dyn FnMut(&Row<'_>) -> bool,
    ) -> Result<usize> {
        let session = self.session;
        if self.generation != session.generation.get() {
            *self = Statement::new(session, &self.sql)?;
        }
        if self.readonly() { session.admit() } else { session.admit_change() }?;
        let is_first = {
            let mut call = session.shared.call();
            call.check()?;
            !std::mem::replace(&mut call.has_run_sql, true)
        };
        if is_first {
            lovebird_sqlite_vfs::reset_last_insert_rowid(&session.raw);
        }
        match self.kind {
            // The service may emit events for the rows of `RETURNING`, before a foreign key undoes them.
            Kind::Rows if !self.readonly() => session.undoing_events(|| match session.checks_deferred() {
                // The savepoint is only for that check. What a failed statement keeps is up to SQLite.
                true => {
                    let mut stepped = Ok(0);
                    let checked: Result<()> = session.atomically(|| {
                        stepped = self.step(parameters, visit);
                        Ok(())
                    });
                    stepped.and_then(|changes| checked.map(|()| changes))
                }
                false => self.step(parameters, visit),
            }),
            Kind::Rows | Kind::QueryPlan => self.step(parameters, visit),
            Kind::Pragma => {
                // Some pragmas make SQLite compile all statements again.
                let result = self.step(parameters, visit);
                session.forget_statements();
                result
            }
            Kind::Schema | Kind::Alter => session.atomically(|| {
                session.forget_statements();
                if let Some(table) = &self.dropped_table
                    && session.raw.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY)?
                {
                    foreign_keys::check_drop(&session.raw, table).map_err(|error| session.judge(error))?;
                }
                let stale =
                    (self.kind == Kind::Alter).then(|| schema::table_to_reindex(&session.raw, &self.sql));
                let stale = stale.unwrap_or(Ok(None)).map_err(|error| session.judge(error))?;
                self.step(parameters, visit)?;
                if rules::mentions(&self.sql, &["ANALYZE"]) {
                    notes::RAISE_SCHEMA_VERSION.iter().try_for_each(|sql| session.run(sql))?;
                }
                session.after_schema_change(&self.sql)?;
                stale.map_or(Ok(0), |table| {
                    Statement::new(session, &format!("REINDEX main.{}", quoted(&table)))?.execute([])
                })
            }),
        }
    }

    fn step(&mut self, parameters: impl Params, visit: &mut dyn FnMut(&Row<'_>) -> bool) -> Result<usize> {
        let (session, writes) = (self.session, !self.readonly());
        let compiled = self.compiled.as_mut().expect("only the drop takes the statement");
        let is_bounded = self.is_recursive && session.shared.call().step_limit.is_some();
        let earlier_bytes = is_bounded
            .then(|| session.raw.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_RECURSIVE_VALUE_BYTES))
            .transpose()?;
        let earlier_changes = session.raw.total_changes();
        // SQLite times its reports by this counter, which would include the earlier runs of a cached statement.
        compiled.reset_status(StatementStatus::VmStep);
        let result: Result<()> =
            session.during(Activity::Running { kind: self.kind, stored_dates: self.stored_dates }, || {
                let mut rows = compiled.query(parameters).map_err(|error| session.judge(error))?;
                let mut wants_rows = true;
                // A write runs to its end, where SQLite checks the foreign keys.
                while (wants_rows || writes)
                    && let Some(row) = rows.next().map_err(|error| session.judge(error))?
                {
                    session.shared.call().check()?;
                    wants_rows = wants_rows && visit(row);
                }
                Ok(())
            });
        if let Some(bytes) = earlier_bytes {
            session.raw.set_limit(Limit::SQLITE_LIMIT_LENGTH, bytes)?;
        }
        let mut call = session.shared.call();
        // SQLite may have ignored a refusal. It must not explain the error of a later statement.
        call.refusal = None;
        call.steps += u64::from(
            compiled.get_status(StatementStatus::VmStep).cast_unsigned() % u32::from(STEPS_PER_REPORT),
        );
        call.check().inspect_err(|_| session.is_ruined.update(|is_ruined| is_ruined || writes))?;
        if !writes || self.kind != Kind::Rows {
            return result.map(|()| 0);
        }
        call.changes = if result.is_ok() { session.raw.changes() } else { 0 };
        call.total_changes += session.raw.total_changes() - earlier_changes;
        result.map(|()| call.changes as usize)
    }
}

impl Drop for Statement<'_> {
    fn drop(&mut self) {
        if !self.is_reusable()
            && let Some(compiled) = self.compiled.take()
        {
            compiled.discard();
        }
    }
}

impl fmt::Debug for Statement<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Statement").field("sql", &self.sql).finish_non_exhaustive()
    }
}
