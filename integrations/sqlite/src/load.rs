//! Loads a feed into a table that is made from the schema of its records.

use std::path::PathBuf;

use lovebird_columns::{Cell, Column, Dialect, Identity, Item, JsonSchema, Layout, Proof, Table};
use lovebird_core::format::codec::Data;
use lovebird_core::ports::runtime::random_u64;
use lovebird_feeds::table::{Change, TableKey};
use lovebird_feeds::{Batch, Cursor, Feed, Service, Sink, SinkError, SinkFailure, Source, SourceId, View};
use rusqlite::types::Null;
use rusqlite::{
    CachedStatement, Connection, OptionalExtension, ToSql, TransactionBehavior, params_from_iter,
};

use crate::Sqlite;
use crate::sink::commit;

/// The indexes whose names begin with `$2`, and whether each was created after the table with the quoted name `$1`.
const MARKS: &str = r#"SELECT name, rowid > (SELECT max(rowid) FROM sqlite_schema
        WHERE type = 'table' AND '"' || replace(name, '"', '""') || '"' = $1 COLLATE NOCASE)
    FROM sqlite_schema WHERE type = 'index' AND substr(name, 1, length($2)) = $2"#;

/// Loads a topic, a table or a service's events into a table of SQLite, exactly once.
///
/// It creates the table from the [`JsonSchema`] of the records, and adds a column for each new field. It never drops or
/// changes a column. A value that does not fit stops the feed, whose error names the field and a remedy. The file and its
/// cursors are those of [`Sqlite`]. The guide is `lovebird::guide::loads`.
///
/// The items of a state are what the running build's function returns, so they have only the fields that it knows.
/// Beside a flattened map, a field that this build does not know is an entry of that map, in `_extra`. Beside a
/// flattened enum, an unknown unit variant goes into `_extra`, too. Any other unknown field that is null goes into `_exact`.
///
/// A file belongs to one machine. So use the views on the nodes of a cluster, and the feeds in a process that runs them alone.
#[derive(Debug)]
#[must_use = "a load does nothing until it is part of a feed"]
pub struct Load {
    path: PathBuf,
    table: String,
}

impl Load {
    /// The file is created if it is missing. `table` is plain text, so quotes and dots are part of the name.
    pub fn new(path: impl Into<PathBuf>, table: impl Into<String>) -> Load {
        Load { path: path.into(), table: table.into() }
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

    /// Like [`Load::records`], into this node's own file. If the view begins again with a state, that state replaces its rows.
    pub fn view_of_records<S: Service, T: Data + JsonSchema>(
        self,
        name: impl Into<String>,
        source: Source<S, T>,
    ) -> View {
        lovebird_columns::records(source).view(name, self.into_sink(Layout::of_records::<T>()))
    }

    /// Like [`Load::table`], into this node's own file.
    pub fn view_of_table<S: Service, K: TableKey + JsonSchema, V: Data + JsonSchema>(
        self,
        name: impl Into<String>,
        changes: Source<S, Change<K, V>>,
    ) -> View {
        lovebird_columns::changes(changes).view(name, self.into_sink(Layout::of_table::<K, V>()))
    }

    fn into_sink(self, layout: Layout) -> LoadSink {
        LoadSink {
            sink: Sqlite::new(self.path, |_, _, ()| Ok(())),
            table: Table::new(Dialect::Sqlite, None, self.table, layout),
        }
    }
}

struct LoadSink {
    sink: Sqlite<()>,
    table: Table,
}

impl Sink<Item> for LoadSink {
    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        self.sink.cursor(source).await
    }

    async fn deliver(&self, batch: Batch<Item>) -> Result<(), SinkError> {
        self.sink.with(|connection| {
            self.migrate(connection, &batch).map_err(SinkFailure::try_later)?;
            commit(connection, batch, |transaction, batch| self.write(transaction, batch))
        })
    }
}

impl LoadSink {
    fn columns(&self, connection: &Connection) -> rusqlite::Result<Vec<Column>> {
        let list = format!("PRAGMA table_list({})", self.table.name());
        let is_strict = connection.query_row(&list, [], |row| row.get("strict")).optional()?.unwrap_or(false);
        let mut select = connection.prepare(&format!("PRAGMA table_info({})", self.table.name()))?;
        let columns = select.query_map([], |row| {
            Ok(Column {
                name: row.get("name")?,
                type_name: row.get("type")?,
                is_required: row.get("notnull")?,
                default: row.get("dflt_value")?,
                // The pragma leaves out computed columns. A primary key that no field fills numbers the rows.
                is_generated: row.get("pk")?,
                is_strict,
            })
        })?;
        columns.collect()
    }

    /// Adds what the table lacks. This is a transaction of its own, so that the remedy for a misfit finds its column.
    fn migrate(&self, connection: &mut Connection, batch: &Batch<Item>) -> Result<(), SinkError> {
        let is_start = batch.is_beginning || batch.follows_gap;
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
        for statement in self.table.migration(&self.columns(&transaction)?, batch.source.feed(), is_start)? {
            transaction.execute_batch(&statement)?;
        }
        Ok(transaction.commit()?)
    }

    fn check_identity(
        &self,
        transaction: &Connection,
        columns: &[Column],
        batch: &Batch<Item>,
    ) -> Result<(), SinkError> {
        let identity = Identity::new(&self.table, columns, batch.source.feed(), batch.source.group());
        let noted: Option<String> = transaction
            .prepare_cached(Identity::NOTED)?
            .query_row(identity.parameters(), |row| row.get(0))?;
        if let Some(note) = identity.check(noted.as_deref(), batch.is_beginning || batch.follows_gap)? {
            transaction.execute_batch(&note)?;
        }
        Ok(())
    }

    /// An id that changes if the table is made anew. SQLite has none, so the id is the name of an empty index that was created
    /// after the table. `VACUUM` and a dump of the whole file keep that order, because they create all tables first.
    fn table_id(&self, transaction: &Connection) -> rusqlite::Result<String> {
        let prefix = format!("{}~", self.table.own_prefix());
        let mut select = transaction.prepare_cached(MARKS)?;
        let marks = select.query_map((self.table.name(), &prefix), |row| <(String, bool)>::try_from(row))?;
        for (name, is_later) in marks.collect::<Result<Vec<_>, _>>()? {
            if is_later {
                return Ok(name);
            }
            transaction.execute_batch(&format!("DROP INDEX \"{}\"", name.replace('"', "\"\"")))?;
        }
        let name = format!("{prefix}{:016x}", random_u64());
        transaction
            .execute_batch(&format!("CREATE INDEX \"{name}\" ON lovebird_cursors (source) WHERE 0"))?;
        Ok(name)
    }

    /// Returns what holds before the batch, unless the table was made anew and may lack rows.
    fn check_proof(
        &self,
        transaction: &Connection,
        table_id: &str,
        batch: &Batch<Item>,
    ) -> Result<Proof, SinkError> {
        let feed = batch.source.feed();
        let noted: Option<String> = transaction
            .prepare_cached("SELECT cursor FROM lovebird_cursors WHERE source = ?1")?
            .query_row([Proof::key(feed, batch.source.group())], |row| row.get(0))
            .optional()?;
        let mut proof = Proof::before(batch, noted.as_deref());
        if let Some(select) = proof.query(&self.table, table_id, batch) {
            if !transaction.prepare(&select)?.exists([feed])? {
                return Err(Proof::failure(&self.table, feed, batch.source.group()).into());
            }
        } else if let Some(select) = proof.last_index_query(&self.table, batch) {
            proof.set_last_index(transaction.query_row(&select, [feed], |row| row.get(0))?);
        }
        Ok(proof)
    }

    /// A copy of the table may lack the index, and SQLite has no error code for that. If the index does not help, it is
    /// rolled back with the batch.
    fn prepare_upsert<'a>(
        &self,
        transaction: &'a Connection,
        upsert: &str,
    ) -> Result<CachedStatement<'a>, SinkError> {
        match transaction.prepare_cached(upsert) {
            Ok(statement) => Ok(statement),
            // Some errors end the transaction.
            Err(error) if transaction.is_autocommit() => Err(error.into()),
            Err(_) => {
                transaction.execute_batch(&self.table.create_index()).map_err(SinkFailure::try_later)?;
                Ok(transaction.prepare_cached(upsert)?)
            }
        }
    }

    fn write(&self, transaction: &Connection, mut batch: Batch<Item>) -> Result<(), SinkError> {
        let columns = self.columns(transaction)?;
        self.check_identity(transaction, &columns, &batch).map_err(SinkFailure::try_later)?;
        let table_id = self.table_id(transaction).map_err(SinkFailure::try_later)?;
        let proof = self.check_proof(transaction, &table_id, &batch).map_err(SinkFailure::try_later)?;
        let items = std::mem::take(&mut batch.items);
        let feed = batch.source.feed();
        let is_rebuilt_view = batch.only_adds().is_err();
        if is_rebuilt_view || (batch.is_beginning && self.table.is_mirror()) {
            let clear = self.table.delete(&Table::of_shard());
            transaction.execute(&clear, (feed, batch.source.group(), batch.group_count))?;
        }
        let rows = self.table.rows(&columns, &batch, &proof, items)?;
        transaction
            .prepare_cached("REPLACE INTO lovebird_cursors (source, cursor) VALUES (?1, ?2)")?
            .execute([Proof::key(feed, batch.source.group()), proof.note_after(&table_id, &batch, &rows)])?;
        let delete = self.table.delete(&Table::of_keys("$2"));
        for row in &rows.deleted {
            transaction.prepare_cached(&delete)?.execute((feed, row))?;
        }
        if rows.count > 0 {
            let values = format!("VALUES ({})", vec!["?"; rows.columns.len()].join(", "));
            let mut upsert =
                self.prepare_upsert(transaction, &self.table.upsert(&columns, &rows, &values))?;
            for row in 0..rows.count {
                upsert.execute(params_from_iter(
                    rows.columns.iter().map(|(_, cells)| parameter(&cells[row])),
                ))?;
            }
        }
        Ok(())
    }
}

fn parameter(cell: &Cell) -> &dyn ToSql {
    match cell {
        Cell::Null => &Null,
        Cell::Integer(number) => number,
        Cell::Float(number) => number,
        Cell::Text(text) => text,
        Cell::Bytes(bytes) => bytes,
    }
}
