//! Loads a feed into a table that is made from the schema of its records.

mod hazards;
mod statements;
mod delivery;
mod json;

use lovebird_columns::{Dialect, JsonSchema, Layout, Table};
use lovebird_core::format::codec::Data;
use lovebird_core::ports::secret::Secret;
use lovebird_feeds::table::{Change, TableKey};
use lovebird_feeds::{Feed, Service, SinkError, Source};
use tokio_postgres::Client;

use crate::Postgres;
use crate::pool::Pool;
use delivery::LoadSink;

/// Loads a topic, a table or a service's events into a table of PostgreSQL, exactly once.
///
/// It creates the table from the [`JsonSchema`] of the records, and adds a column for each new field. It never drops or
/// changes a column. A value that does not fit stops the feed, whose error names the field and a remedy. Cursors and
/// connections are those of [`Postgres`]. The guide is `lovebird::guide::loads`.
///
/// The items of a state are what the running build's function returns, so they have only the fields that it knows.
/// Beside a flattened map, a field that this build does not know is an entry of that map, in `_extra`. Beside a
/// flattened enum, an unknown unit variant goes into `_extra`, too. Any other unknown field that is null goes into `_exact`.
#[derive(Debug)]
#[must_use = "a load does nothing until it is part of a feed"]
pub struct Load {
    sink: Postgres<()>,
    schema: Option<String>,
    table: String,
}

impl Load {
    /// `config` is that of [`Postgres::new`]. `table` is plain text, so capitals, quotes and dots are part of the name.
    ///
    /// All loads of a process with the same `config` share up to eight connections, and keep two while they are idle.
    pub fn new(config: impl Into<Secret>, table: impl Into<String>) -> Load {
        Load {
            sink: Postgres::with_pool(Pool::shared(config.into()), |_, _, ()| {}),
            schema: None,
            table: table.into(),
        }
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

    /// Gives the load cursors of its own, as [`Postgres::cursor_key`] does. Two clusters also need different tables.
    pub fn cursor_key(self, key: impl Into<String>) -> Load {
        Load { sink: self.sink.cursor_key(key), ..self }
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
        LoadSink::new(self.sink, Table::new(Dialect::Postgres, self.schema, self.table, layout))
    }
}
