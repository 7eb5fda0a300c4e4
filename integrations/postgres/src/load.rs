//! Loads a feed into a table that is made from the schema of its records.

use std::time::Duration;

use futures_util::future::try_join;
use lovebird_columns::{Cell, Column, Dialect, Identity, Item, JsonSchema, Layout, Rows, Table};
use lovebird_core::format::codec::Data;
use lovebird_feeds::table::{Change, TableKey};
use lovebird_feeds::{Batch, Cursor, Feed, Service, Sink, SinkError, SinkFailure, Source, SourceId};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};

use crate::failures::of_server;
use crate::sink::Connection;
use crate::{Params, Postgres, Writes, params};

/// A state is one batch of any size, but a message to the server has a limit.
const STATEMENT_ROWS_MAX: usize = 1_000;

/// A feed cuts off its error after 1,000 characters.
const ADVICE_BYTES_MAX: usize = 700;

/// While an `ALTER TABLE` waits for its lock, all new queries of the table wait behind it.
const BRIEF_LOCK: &str = "SET LOCAL lock_timeout = '500ms'";

/// The pause after an attempt that has not got its lock.
const LOCK_PAUSE: Duration = Duration::from_secs(3);

const COLUMNS: &str = "SELECT attname::text, format_type(atttypid, atttypmod), attnotnull,
        (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE atthasdef AND adrelid = attrelid AND adnum = attnum),
        attgenerated <> '' OR attidentity <> '' OR (atthasdef AND pg_get_serial_sequence($1, attname) IS NOT NULL)
    FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped ORDER BY attnum";

/// Loads a topic, a table or a service's events into a table of PostgreSQL, exactly once.
///
/// It creates the table from the [`JsonSchema`] of the records, and adds a column for each new field. It never drops or
/// changes a column. A value that does not fit stops the feed, whose error names the field and a remedy. Cursors and
/// connections are those of [`Postgres`]. The guide is `lovebird::guide::loads`.
///
/// The items of a state are what the running build's function returns, so they have only the fields that it knows.
/// Beside a flattened map, a field that this build does not know is an entry of that map, in `_extra`. Beside a
/// flattened enum, an unknown unit variant goes into `_extra`, too.
#[derive(Debug)]
#[must_use = "a load does nothing until it is part of a feed"]
pub struct Load {
    sink: Postgres<()>,
    schema: Option<String>,
    table: String,
}

impl Load {
    /// `config` is that of [`Postgres::new`]. `table` is plain text, so capitals, quotes and dots are part of the name.
    pub fn new(config: impl Into<String>, table: impl Into<String>) -> Load {
        Load { sink: Postgres::new(config, |_, _, ()| {}), schema: None, table: table.into() }
    }

    /// Like [`Load::new`], but `connect` opens each connection, as in [`Postgres::with_connections`].
    pub fn with_connections<F: Future<Output = Result<Client, SinkError>> + Send + 'static>(
        connect: impl Fn() -> F + Send + Sync + 'static,
        table: impl Into<String>,
    ) -> Load {
        Load { sink: Postgres::with_connections(connect, |_, _, ()| {}), schema: None, table: table.into() }
    }

    /// Puts the table into this schema of the database, which must exist. By default, the `search_path` decides.
    pub fn in_schema(self, schema: impl Into<String>) -> Load {
        Load { schema: Some(schema.into()), ..self }
    }

    /// The feed `name`, which adds a row for each command or event. It never deletes a row.
    pub fn records<S: Service, T: Data + JsonSchema>(
        self,
        name: impl Into<String>,
        source: Source<S, T>,
    ) -> Feed {
        lovebird_columns::records(source).exactly_once(name, self.into_sink(Layout::of_records::<T>()))
    }

    /// The feed `name`, which keeps a row for each key of a table, and mirrors its updates and deletes.
    pub fn table<S: Service, K: TableKey + JsonSchema, V: Data + JsonSchema>(
        self,
        name: impl Into<String>,
        changes: Source<S, Change<K, V>>,
    ) -> Feed {
        lovebird_columns::changes(changes).exactly_once(name, self.into_sink(Layout::of_table::<K, V>()))
    }

    fn into_sink(self, layout: Layout) -> LoadSink {
        LoadSink { sink: self.sink, table: Table::new(Dialect::Postgres, self.schema, self.table, layout) }
    }
}

struct LoadSink {
    sink: Postgres<()>,
    table: Table,
}

impl Sink<Item> for LoadSink {
    const CHECK_INTERVAL: Option<Duration> = Postgres::<()>::CHECK_INTERVAL;

    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        self.sink.cursor(source).await
    }

    async fn deliver(&self, mut batch: Batch<Item>) -> Result<(), SinkError> {
        let connection = self.sink.take().await.map_err(of_server)?;
        let is_start = batch.is_beginning || batch.follows_gap;
        let columns = self.migrate(&connection, is_start).await?;
        let rows = self.table.rows(&columns, &batch.source, std::mem::take(&mut batch.items))?;
        let writes = self.writes(&batch, &columns, rows);
        connection.begin(&batch.source, batch.after, batch.cursor).await?;
        connection.write(writes).await.map_err(|error| self.explain(error))?;
        let identity = Identity::new(&self.table, &columns, batch.source.feed(), batch.source.group());
        let (columns_now, noted) = try_join(self.columns(&connection), noted(&connection, &identity)).await?;
        // Only the writes have locked out an `ALTER TABLE`. One before them may have made a column round its values.
        if columns_now != columns {
            return Err(of_server(format!("the table {} has changed during a batch", self.table.name())));
        }
        if let Some(note) = identity.check(noted.as_deref(), is_start).map_err(of_server)? {
            connection.client.batch_execute(&note).await.map_err(of_server)?;
        }
        self.sink.commit(connection).await
    }
}

impl LoadSink {
    async fn columns(&self, connection: &Connection) -> Result<Vec<Column>, SinkError> {
        let rows = connection
            .client
            .query_typed(COLUMNS, &[(&self.table.name(), Type::TEXT)])
            .await
            .map_err(of_server)?;
        let columns = rows.iter().map(|row| Column {
            name: row.get(0),
            type_name: row.get(1),
            is_required: row.get(2),
            default: row.get(3),
            is_generated: row.get(4),
        });
        Ok(columns.collect())
    }

    /// Adds what the table lacks, and returns its columns. This is a transaction of its own, so that the exclusive lock is
    /// short, and so that the remedy for a misfit finds its column.
    async fn migrate(&self, connection: &Connection, is_start: bool) -> Result<Vec<Column>, SinkError> {
        let columns = self.columns(connection).await?;
        let statements = self.table.migration(&columns, is_start).map_err(of_server)?;
        if statements.is_empty() {
            return Ok(columns);
        }
        match connection.change_schema(&format!("{BRIEF_LOCK}; {}", statements.join("; "))).await {
            Ok(()) => self.columns(connection).await,
            Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Err(of_server(format!(
                "the role may not create or alter its table. Let an owner run `{}`. The role needs SELECT, INSERT, \
                 UPDATE and DELETE on that table",
                first_statements(&statements)
            ))),
            Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
                let reason = format!(
                    "the table {} needs a new column, but is in use by a long transaction or a vacuum. The feed goes \
                     on when that has ended",
                    self.table.name()
                );
                Err(SinkFailure::try_after(LOCK_PAUSE, reason).into())
            }
            Err(error) => Err(of_server(error)),
        }
    }

    /// A copy of the table has all columns, but may lack the index.
    fn explain(&self, error: SinkError) -> SinkError {
        let state = error.downcast_ref::<tokio_postgres::Error>().and_then(tokio_postgres::Error::code);
        if state == Some(&SqlState::INVALID_COLUMN_REFERENCE) {
            return of_server(format!(
                "the table lacks its unique index: run `{}`",
                self.table.create_index()
            ));
        }
        error
    }

    fn writes(&self, batch: &Batch<Item>, columns: &[Column], rows: Rows<'_>) -> Writes {
        let feed = batch.source.feed();
        // Each parameter has the literals of one column.
        let arrays: Vec<_> = (1..)
            .zip(&rows.columns)
            .map(|(number, (column, _))| format!("unnest(${number}::text[])::{}", column.type_name))
            .collect();
        let upsert = self.table.upsert(columns, &rows, &format!("SELECT {}", arrays.join(", ")));
        let mut writes = Writes::default();
        if batch.is_beginning && self.table.is_mirror() {
            let shard = i64::from(batch.source.group());
            writes.push(self.table.clear(), params![feed.to_owned(), shard, i64::from(batch.group_count)]);
        }
        if !rows.deleted.is_empty() {
            writes.push(self.table.delete("ANY($2)"), params![feed.to_owned(), rows.deleted]);
        }
        let mut unsent: Vec<_> = rows.columns.into_iter().map(|(_, cells)| cells.into_iter()).collect();
        for _ in 0..rows.count.div_ceil(STATEMENT_ROWS_MAX) {
            let mut arrays = Params::new();
            for cells in &mut unsent {
                arrays.push(Box::new(cells.take(STATEMENT_ROWS_MAX).map(literal).collect::<Vec<_>>()));
            }
            writes.push(upsert.clone(), arrays);
        }
        writes
    }
}

/// The identity of the table into which the source has last written.
async fn noted(connection: &Connection, identity: &Identity<'_>) -> Result<Option<String>, SinkError> {
    let texts = identity.parameters();
    let params: Vec<_> = texts.iter().map(|text| (text as &(dyn ToSql + Sync), Type::TEXT)).collect();
    let rows = connection.client.query_typed(Identity::NOTED, &params).await.map_err(of_server)?;
    Ok(rows.first().and_then(|row| row.get(0)))
}

/// As many whole statements as an error can show. Once they have run, the next error shows the next ones.
fn first_statements(statements: &[String]) -> String {
    let mut shown = statements[0].clone();
    for statement in &statements[1..] {
        if shown.len() + statement.len() > ADVICE_BYTES_MAX {
            break;
        }
        shown = format!("{shown}; {statement}");
    }
    shown
}

fn literal(cell: Cell) -> Option<String> {
    match cell {
        Cell::Null => None,
        Cell::Integer(number) => Some(number.to_string()),
        Cell::Float(number) => Some(format!("{number:e}")),
        Cell::Text(text) => Some(text),
        Cell::Bytes(bytes) => {
            let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            Some("\\x".chars().chain(digits.filter_map(|digit| char::from_digit(digit.into(), 16))).collect())
        }
    }
}
