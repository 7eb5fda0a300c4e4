//! Loads JSON values, whose schema is known only at run time.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_columns::{Item, Layout, Record};
use lovebird_feeds::table::{Change, TableKey};
use lovebird_feeds::{Batch, Cursor, Feed, Service, Sink, SinkError, Source, SourceId};
use serde_json::Value;

use super::Load;
use super::delivery::LoadSink;
use crate::Postgres;
use crate::failures::of_server;

type GetSchema = Box<dyn Fn() -> BoxFuture<'static, Result<Option<Value>, SinkError>> + Send + Sync>;

impl Load {
    /// Like [`Load::records`], for items that `split` turns into a key and a JSON value. The key goes into the column `_key`.
    ///
    /// The load calls `schema` before each batch, and adds the columns that are new. So return a schema that is at least as new as all
    /// records written so far. Without a schema, the values go into the JSON column `_value`. A field that the schema does not name
    /// goes into `_extra`. A value that its column cannot hold is null there, and is kept in `_exact`.
    pub fn json_records<S: Service, T: Send + 'static, F>(
        self,
        name: impl Into<String>,
        source: Source<S, T>,
        split: impl Fn(T) -> (String, Value) + Send + Sync + 'static,
        schema: impl Fn() -> F + Send + Sync + 'static,
    ) -> Feed
    where
        F: Future<Output = Result<Option<Value>, SinkError>> + Send + 'static,
    {
        let convert = move |item| {
            let (key, value) = split(item);
            Record::of_json(key, &value)
        };
        source.exactly_once(name, JsonSink::new(self, false, Box::new(move || schema().boxed()), convert))
    }

    /// Like [`Load::table`], with the columns of [`Load::json_records`]. `_key` has the row's key as text.
    pub fn json_table<S: Service, K: TableKey, F>(
        self,
        name: impl Into<String>,
        changes: Source<S, Change<K, Value>>,
        schema: impl Fn() -> F + Send + Sync + 'static,
    ) -> Feed
    where
        F: Future<Output = Result<Option<Value>, SinkError>> + Send + 'static,
    {
        let convert = |change: Change<K, Value>| Record::of_json_change(&change.key, change.value.as_ref());
        changes.exactly_once(name, JsonSink::new(self, true, Box::new(move || schema().boxed()), convert))
    }
}

struct JsonSink<T> {
    /// The sink with the layout for values without a schema. The sinks for schemas are derived from it.
    plain: LoadSink,
    has_row_for_each_key: bool,
    schema: GetSchema,
    convert: Box<dyn Fn(T) -> Item + Send + Sync>,
    /// The last schema, and the sink with its layout.
    last: Mutex<Option<(Option<Value>, Arc<LoadSink>)>>,
}

impl<T> JsonSink<T> {
    fn new(
        load: Load,
        has_row_for_each_key: bool,
        schema: GetSchema,
        convert: impl Fn(T) -> Item + Send + Sync + 'static,
    ) -> Self {
        let plain = load.into_sink(Layout::of_json(None, has_row_for_each_key));
        JsonSink { plain, has_row_for_each_key, schema, convert: Box::new(convert), last: Mutex::default() }
    }

    /// The sink for the present schema. A failure to read the schema counts as the server's, and not as a bad record.
    async fn current(&self) -> Result<Arc<LoadSink>, SinkError> {
        let schema =
            (self.schema)().await.map_err(|error| of_server(format!("cannot read the schema: {error}")))?;
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, sink)) = last.as_ref().filter(|(known, _)| *known == schema) {
            return Ok(sink.clone());
        }
        let sink =
            Arc::new(self.plain.with_layout(Layout::of_json(schema.as_ref(), self.has_row_for_each_key)));
        *last = Some((schema, sink.clone()));
        Ok(sink)
    }
}

impl<T: Send + 'static> Sink<T> for JsonSink<T> {
    const CHECK_INTERVAL: Option<Duration> = Postgres::<()>::CHECK_INTERVAL;
    const NEEDS_CLUSTER_NAME: bool = true;

    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        self.plain.cursor(source).await
    }

    async fn deliver(&self, batch: Batch<T>) -> Result<(), SinkError> {
        self.current().await?.deliver(batch.map(&self.convert)).await
    }

    async fn verify(&self, batch: Batch<T>) -> Result<(), SinkError> {
        self.current().await?.verify(batch.map(&self.convert)).await
    }
}
