//! Runs a service's SQL so that all replicas get the same result.
//!
//! Replicas differ in where they commit, when they restart, what they have cached, and which pages they use. None of that may show.
//!
//! | module | task |
//! |---|---|
//! | `tokens` | splits SQL |
//! | `rules` | decides what is allowed |
//! | `accepted` | remembers the texts that are allowed |
//! | `statement` | compiles and runs a statement |
//! | `session` | transactions, calls and failures of one connection |
//! | `schema` | reloads and checks the schema |
//! | `migrations` | puts the checks of the schema and of foreign keys off to the end of a script |
//! | `foreign_keys` | checks deferred keys, and the children of a table that is dropped |
//! | `hooks` | counts steps, and watches rowids |
//! | `functions` | time and random numbers from the log |
//! | `searches` | `instr`, `replace`, `trim` and `unhex` within the time limit |
//! | `work` | SQLite's own functions within the time limit |
//! | `patches` | the work of `json_patch` |
//!
//! # Invariants
//!
//! 1. A service never gets rusqlite's connection. So each error passes `Session::judge`.
//! 2. The statement cache skips the authorizer. So no text that passes `rules::classify` equals a cached statement of the library.
//! 3. SQLite never compiles a service's statement again while it runs, because that would count as steps.
//! 4. Between statements, the schema in memory is the one that a restart would load. Within `changing_schema`, it
//!    is that one, changed by the same statements on each replica.

mod tokens;
mod rules;
mod accepted;
mod statement;
mod session;
mod cache;
mod schema;
mod migrations;
mod foreign_keys;
mod hooks;
pub(crate) mod parameter;
mod functions;
mod searches;
mod work;
mod patches;

use std::fmt;

use rusqlite::{Params, Result, Row};
pub(crate) use session::Session;
pub use statement::Statement;
pub use tokens::{split_statements, split_words};

pub(crate) const MAX_VALUE_BYTES: i32 = 16 << 20;
const CACHED_STATEMENTS: usize = 64;
/// Longer statements are not cached.
const CACHED_SQL_BYTES: usize = 4096;

/// Runs SQL in a [`Transaction`](crate::Transaction) or a [`View`](crate::View). Its methods follow those of [`rusqlite::Connection`].
///
/// A statement has the same result on each replica, or is refused. So a service may put any error of these methods into its reply.
/// If the disk has failed, or the call has exceeded one of the node's limits, the store remembers that, and the reply is
/// never sent.
///
/// | SQL | here |
/// |---|---|
/// | `random()`, `randomblob()` | come from the log, and are no secrets. Queries at the same log index draw the same numbers |
/// | `'now'`, `CURRENT_TIMESTAMP` and the like | the log's time, also in defaults and triggers |
/// | `'now'` in a function that the statement also needs for an index, a `CHECK` or a generated column | refused: write `date(CURRENT_TIMESTAMP)` |
/// | `'localtime'`, `'utc'` | refused |
/// | `last_insert_rowid()`, `changes()`, `total_changes()` | begin at 0 in each call. The last two change only between statements |
/// | `OR ROLLBACK`, `RAISE(ROLLBACK)`, the rowid 2^63 − 1 | [undo the whole call](crate::Transaction::is_rolled_back), and no other |
/// | `BEGIN`, `COMMIT`, savepoints | refused: use [`atomically`](crate::Transaction::atomically) |
/// | foreign keys | enforced. A deferred one is checked at the end of its statement, or of the outermost [`atomically`](crate::Transaction::atomically) |
/// | `DROP TABLE` | refused if a foreign key would delete or change rows of another table: see [`without_foreign_keys`](crate::Transaction::without_foreign_keys) |
/// | pragmas | only those that describe tables, indexes and foreign keys, and `user_version` and `application_id` |
/// | temporary objects, `CREATE VIRTUAL TABLE` (FTS, R-tree), `ATTACH`, `VACUUM`, `dbstat`, `lovebird_notes` | refused |
/// | `sqlite_schema.rootpage` | is `NULL` |
/// | `EXPLAIN`, `PRAGMA table_list`, `sqlite_version()` | only in queries. Without `QUERY PLAN`, `EXPLAIN` shows the page numbers of one replica |
/// | `floor`, `ceil`, `ceiling`, `trunc`, `sqrt`, `mod`, `pi` | work, but not in indexes or generated columns |
/// | `pow`, `ln`, `sin` and the other mathematical functions | missing: their last digits depend on the system |
/// | a value or a row | has at most 16 MiB, or 256 KiB in a recursive statement under a [step limit](Connection::limit_steps) |
/// | one call of a function | fails with [`TooBig`](rusqlite::ErrorCode::TooBig) if it could have to visit more than 2^32 bytes. Commands follow this rule from version 9 of Lovebird's rules |
/// | `LIKE`, `GLOB` | visit the text once for each byte of the pattern from its first `%` or `*` on |
/// | a JSON path | visits the document once, and again for each 16 bytes of the path. In `json_each` and `json_tree`, once for each byte |
/// | `json_patch` | visits the keys of one object for each key of the patch, and a 64th of both documents. Keys within arrays do not count |
///
/// Plans never depend on parameters, so `LIKE ?` uses no index.
///
/// A group switches to version 6 of Lovebird's rules once all its members support that, unless there is a hold. Before
/// that, and always in the migration to version 1, `INITIALLY DEFERRED` is refused, `DROP TABLE` runs the actions of
/// foreign keys, and `atomically` keeps the events of a closure that has failed.
pub struct Connection(pub(crate) Box<Session>);

impl Connection {
    /// Compiles one statement, or takes it from the cache.
    pub fn prepare_cached(&self, sql: &str) -> Result<Statement<'_>> {
        Statement::new(&self.0, sql)
    }

    /// The same as [`Connection::prepare_cached`].
    pub fn prepare(&self, sql: &str) -> Result<Statement<'_>> {
        self.prepare_cached(sql)
    }

    /// See [`Statement::execute`].
    pub fn execute(&self, sql: &str, parameters: impl Params) -> Result<usize> {
        self.prepare_cached(sql)?.execute(parameters)
    }

    /// Runs statements that are separated by semicolons, up to the first error.
    pub fn execute_batch(&self, sql: &str) -> Result<()> {
        split_statements(sql).try_for_each(|sql| self.execute(sql, []).map(drop))
    }

    /// See [`Statement::query_row`].
    pub fn query_row<T, P: Params, F: FnOnce(&Row<'_>) -> Result<T>>(
        &self,
        sql: &str,
        parameters: P,
        convert: F,
    ) -> Result<T> {
        self.prepare_cached(sql)?.query_row(parameters, convert)
    }

    /// The rowid of the last row that this call of the service has inserted, or 0.
    pub fn last_insert_rowid(&self) -> i64 {
        if self.0.shared.call().has_run_sql && !self.0.is_rolled_back() {
            self.0.raw.last_insert_rowid()
        } else {
            0
        }
    }

    /// The number of rows that the last `INSERT`, `UPDATE` or `DELETE` of this call has changed.
    pub fn changes(&self) -> u64 {
        self.0.shared.call().changes
    }

    /// Allows the rest of this call `limit` steps of SQLite's virtual machine. Each call begins without a limit.
    ///
    /// Beyond the limit, statements fail with [`OperationInterrupted`](rusqlite::ErrorCode::OperationInterrupted), at the same point on all
    /// replicas. A write that is stopped [undoes the call](crate::Transaction::is_rolled_back). The limit guards against mistakes, not
    /// against attacks: compiling does not count, and a step on large values can take much time, memory or space.
    pub fn limit_steps(&self, limit: u64) {
        let mut call = self.0.shared.call();
        (call.steps, call.step_limit) = (0, Some(limit));
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("path", &self.0.raw.path()).finish_non_exhaustive()
    }
}

pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
