//! Writes the items of a feed into a SQLite file.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use lovebird_feeds::{Batch, Cursor, ItemId, Sink, SinkError, SinkFailure, SourceId};
use rusqlite::{Connection, OpenFlags, OptionalExtension, Transaction, TransactionBehavior};

use crate::temporary::Folder;

/// Time to wait for another writer of the file.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

const SETUP: &str = "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA fullfsync = ON;
    CREATE TABLE IF NOT EXISTS lovebird_cursors (source TEXT PRIMARY KEY, cursor TEXT NOT NULL)";

type Apply<T> = dyn Fn(&Transaction<'_>, ItemId, T) -> rusqlite::Result<()> + Send + Sync;

/// A [`Sink`] that writes each item of a feed into a SQLite file, exactly once.
///
/// The cursors are in the table `lovebird_cursors` of the same file. The file is in WAL mode, so that readers never wait, and each batch is
/// synced. A file belongs to one machine. So use this sink in a *view*, or in a process that runs its feeds alone.
///
/// The sink opens its file at the first use, and again after each error. Temporary files lie in the same folder.
///
/// | error | counts as |
/// |---|---|
/// | the file is locked, read-only or cannot be opened, or the disk is full or fails | [`try_later`](SinkFailure::try_later) |
/// | a violated constraint, a wrong type, a value that is too large | [`bad_record`](SinkFailure::bad_record) |
/// | any other, such as a missing table | nothing certain: the feed names the failing record, and keeps trying |
pub struct Sqlite<T> {
    path: PathBuf,
    schema: String,
    clear: Option<String>,
    apply: Box<Apply<T>>,
    connection: Mutex<Option<Connection>>,
}

impl<T> Sqlite<T> {
    /// `apply` writes one item. It must not end the transaction. The file is created if it is missing.
    pub fn new<R>(
        path: impl Into<PathBuf>,
        apply: impl Fn(&Transaction<'_>, ItemId, T) -> rusqlite::Result<R> + Send + Sync + 'static,
    ) -> Self {
        let apply: Box<Apply<T>> =
            Box::new(move |transaction, id, item| apply(transaction, id, item).map(drop));
        Sqlite { path: path.into(), schema: String::new(), clear: None, apply, connection: Mutex::default() }
    }

    /// Runs these statements each time the file is opened, such as `CREATE TABLE IF NOT EXISTS …`.
    #[must_use]
    pub fn schema(self, statements: impl Into<String>) -> Self {
        Sqlite { schema: statements.into(), ..self }
    }

    /// Runs this statement when a source [begins](Batch::is_beginning), in the transaction of that batch. `?1` is the number of the group.
    /// A view that starts with a state needs it, and stops without it when it must begin again.
    #[must_use]
    pub fn on_beginning(self, statement: impl Into<String>) -> Self {
        Sqlite { clear: Some(statement.into()), ..self }
    }

    fn open(&self) -> rusqlite::Result<Connection> {
        // The path may also be a URI, or `:memory:`. SQLite knows which file it means.
        let mut connection = Connection::open(&self.path)?;
        if let Some(folder) = connection.path().and_then(|file| Path::new(file).parent()) {
            let folder = Arc::new(Folder::real(folder.to_owned()));
            connection = lovebird_sqlite_vfs::open(&self.path, OpenFlags::default(), folder)?;
        }
        connection.busy_timeout(BUSY_TIMEOUT)?;
        connection.execute_batch(SETUP)?;
        connection.execute_batch(&self.schema)?;
        Ok(connection)
    }

    fn write(&self, transaction: &Transaction<'_>, batch: Batch<T>) -> Result<(), SinkError> {
        if self.clear.is_none() {
            batch.only_adds()?;
        }
        if let Some(clear) = self.clear.as_ref().filter(|_| batch.is_beginning) {
            let mut clear = transaction.prepare(clear)?;
            let group = (clear.parameter_count() > 0).then(|| batch.source.group());
            clear.execute(rusqlite::params_from_iter(group))?;
        }
        for (id, item) in batch.items {
            (self.apply)(transaction, id, item)?;
            // SQLite also ends a transaction by itself, after some errors that `apply` may have ignored.
            if transaction.is_autocommit() {
                return Err("the transaction has ended within the batch".into());
            }
        }
        Ok(())
    }

    /// After an error or a panic, the connection is closed, which ends its transaction.
    pub(crate) fn with<R>(
        &self,
        work: impl FnOnce(&mut Connection) -> Result<R, SinkError>,
    ) -> Result<R, SinkError> {
        let mut kept = self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        let opened = kept.take().map_or_else(|| self.open(), Ok);
        let mut connection = opened.map_err(|error| {
            SinkFailure::try_later(format!("cannot open {}: {error}", self.path.display()))
        })?;
        let result = work(&mut connection).map_err(explain)?;
        *kept = Some(connection);
        Ok(result)
    }
}

/// Tells the feed what an error of SQLite means.
fn explain(error: SinkError) -> SinkError {
    use rusqlite::ErrorCode::*;
    match error.downcast_ref().and_then(rusqlite::Error::sqlite_error_code) {
        Some(ConstraintViolation | TypeMismatch | TooBig) => SinkFailure::bad_record(error).into(),
        Some(DatabaseBusy | DatabaseLocked | DiskFull | ReadOnly | SystemIoFailure) => {
            SinkFailure::try_later(error).into()
        }
        _ => error,
    }
}

fn stored_cursor(connection: &Connection, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
    let mut select = connection.prepare_cached("SELECT cursor FROM lovebird_cursors WHERE source = ?1")?;
    let text: Option<String> = select.query_row([source.to_string()], |row| row.get(0)).optional()?;
    Ok(text.map(|text| text.parse()).transpose()?)
}

/// Stores the effect of `write` and the batch's cursor in one transaction, if the batch follows the stored cursor.
pub(crate) fn commit<T>(
    connection: &mut Connection,
    batch: Batch<T>,
    write: impl FnOnce(&Transaction<'_>, Batch<T>) -> Result<(), SinkError>,
) -> Result<(), SinkError> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    batch.follows(stored_cursor(&transaction, &batch.source)?)?;
    let cursor = [batch.source.to_string(), batch.cursor.to_string()];
    write(&transaction, batch)?;
    transaction
        .prepare_cached("REPLACE INTO lovebird_cursors (source, cursor) VALUES (?1, ?2)")?
        .execute(cursor)?;
    Ok(transaction.commit()?)
}

impl<T: Send + 'static> Sink<T> for Sqlite<T> {
    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        self.with(|connection| stored_cursor(connection, source))
    }

    async fn deliver(&self, batch: Batch<T>) -> Result<(), SinkError> {
        self.with(|connection| commit(connection, batch, |transaction, batch| self.write(transaction, batch)))
    }
}

impl<T> fmt::Debug for Sqlite<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sqlite").field("path", &self.path).finish_non_exhaustive()
    }
}
