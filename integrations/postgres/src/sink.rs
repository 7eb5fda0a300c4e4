//! A [`Sink`] that writes each item of a feed into PostgreSQL, exactly once.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt;
use futures_util::future::maybe_done;
use lovebird_core::ports::secret::Secret;
use lovebird_feeds::{Batch, Cursor, ItemId, Sink, SinkError, SourceId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Error, Statement};

use crate::cursors::{Cursors, Step};
use crate::failures::{of_items, of_server};
use crate::pool::{self, Pool};

/// A connection whose call was dropped counts for at most this time. Its server may be gone.
const ABANDONED_MAX: Duration = Duration::from_secs(60);

/// `CREATE TABLE IF NOT EXISTS` can fail beside another one. The number of the lock spells `lovebird`.
const LOCK: &str = "SELECT pg_advisory_xact_lock(7813594056325952100)";
const CREATE: &str =
    "CREATE TABLE IF NOT EXISTS lovebird_cursors (source text PRIMARY KEY, cursor text NOT NULL)";

/// A frozen process must not keep the row of its cursor locked. So the server ends a transaction whose next message does not arrive
/// in this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The server counts as idle until it has a whole message. So a statement gets [`IDLE_TIMEOUT`] for each so many bytes of its values.
pub(crate) const MESSAGE_BYTES: usize = 32 << 10;

const SET_IDLE_TIMEOUT: &str = "SELECT set_config('idle_in_transaction_session_timeout', $1, true)";

/// A server does not notice a closed connection while it waits for a lock. A commit that is not durable would let the cluster purge
/// records too early. PostgreSQL 17's limit on a whole transaction would end a slow batch at each attempt.
const SETTINGS: &str = "SET LOCAL lock_timeout = '10s';
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off';
    SELECT set_config('transaction_timeout', '0', true) WHERE current_setting('transaction_timeout', true) <> '0'";

/// The values of a statement's parameters. [`params!`](crate::params) creates them.
pub type Params = Vec<Box<dyn ToSql + Send + Sync>>;

/// Creates [`Params`] from owned values, such as `params![sold.seat, sold.price]`.
#[macro_export]
macro_rules! params {
    ($($value:expr),* $(,)?) => {{
        let params: $crate::Params = ::std::vec![$(::std::boxed::Box::new($value)),*];
        params
    }};
}

/// The statements of a batch, in their order.
#[derive(Debug, Default)]
pub struct Writes(Vec<(Cow<'static, str>, Params)>);

impl Writes {
    /// Adds a statement, whose parameters are `$1`, `$2` and so on. It must not end the transaction.
    pub fn execute(&mut self, statement: &'static str, params: Params) {
        self.push(statement, params);
    }

    pub(crate) fn push(&mut self, statement: impl Into<Cow<'static, str>>, params: Params) {
        self.0.push((statement.into(), params));
    }
}

type Apply<T> = dyn Fn(&mut Writes, ItemId, T) + Send + Sync;
type Clear = dyn Fn(&mut Writes, u32) + Send + Sync;

/// The sink. It connects at the first use, and again after each error.
///
/// The cursors are in the table `lovebird_cursors`, which the sink creates if it is missing. A batch is one transaction, whose statements
/// are sent without waiting for each other. A sink uses up to four connections, and two while it is idle.
/// It keeps nothing in a connection between two transactions, so it works behind a pool such as PgBouncer.
///
/// | error | counts as |
/// |---|---|
/// | no connection, a lock conflict, a full disk, a standby, a shutdown | [`try_later`](lovebird_feeds::SinkFailure::try_later) |
/// | a limit of the server is exceeded (SQLSTATE class 54) | [`send_less`](lovebird_feeds::SinkFailure::send_less) |
/// | invalid data, a violated constraint or check option (classes 22, 23 and 44) | [`bad_record`](lovebird_feeds::SinkFailure::bad_record) |
/// | any other, such as a missing table | nothing certain: the feed names the failing record, and keeps trying |
pub struct Postgres<T> {
    pub(crate) pool: Arc<Pool>,
    schema: String,
    clear: Option<Box<Clear>>,
    apply: Box<Apply<T>>,
    pub(crate) cursors: Cursors,
    turns: Arc<Semaphore>,
}

pub(crate) struct Connection {
    pub(crate) client: Arc<Client>,
    /// The sink's turn and the pool's, while a call uses the connection.
    turn: Option<(OwnedSemaphorePermit, Option<OwnedSemaphorePermit>)>,
}

/// After a timeout, the server may still work for the call. The turn lasts until it is done, or each retry would add a connection.
impl Drop for Connection {
    fn drop(&mut self) {
        if let (Some(turn), Ok(runtime)) = (self.turn.take(), tokio::runtime::Handle::try_current()) {
            let client = self.client.clone();
            runtime.spawn(async move {
                drop((tokio::time::timeout(ABANDONED_MAX, client.batch_execute("")).await, turn));
            });
        }
    }
}

impl<T> Postgres<T> {
    /// `config` is a URL such as `postgres://user:password@host/database`, or has the form `host=… user=…`.
    /// Of several hosts, the sink uses the primary. `apply` adds the statements for one item.
    ///
    /// `sslmode`, `sslrootcert`, `sslcert` and `sslkey` work as in libpq, and so does `PGSSLMODE`. But beyond loopback, the
    /// default mode is `verify-full`. Without `sslrootcert`, that mode trusts Mozilla's authorities.
    pub fn new(
        config: impl Into<Secret>,
        apply: impl Fn(&mut Writes, ItemId, T) + Send + Sync + 'static,
    ) -> Self {
        Postgres::with_pool(Pool::of(config.into()), apply)
    }

    /// Like [`Postgres::new`], but `connect` opens each connection, for example with a fresh token. It must spawn the connection's task.
    pub fn with_connections<F: Future<Output = Result<Client, SinkError>> + Send + 'static>(
        connect: impl Fn() -> F + Send + Sync + 'static,
        apply: impl Fn(&mut Writes, ItemId, T) + Send + Sync + 'static,
    ) -> Self {
        Postgres::with_pool(Pool::new(connect), apply)
    }

    pub(crate) fn with_pool(
        pool: Arc<Pool>,
        apply: impl Fn(&mut Writes, ItemId, T) + Send + Sync + 'static,
    ) -> Self {
        Postgres {
            pool,
            schema: String::new(),
            clear: None,
            apply: Box::new(apply),
            cursors: Cursors::default(),
            turns: Arc::new(Semaphore::new(pool::CONNECTIONS_MAX / 2)),
        }
    }

    /// Runs these statements on each new connection, such as `CREATE TABLE IF NOT EXISTS …`. No two sinks do so at the same time.
    /// If the role lacks a right for one of them, none has an effect, and the sink goes on with a warning.
    #[must_use]
    pub fn schema(self, statements: impl Into<String>) -> Self {
        Postgres { schema: statements.into(), ..self }
    }

    /// Calls `clear` with the number of the group when a source [begins](Batch::is_beginning), before the items of that batch.
    /// A view that starts with a state needs it, and stops without it when it must begin again.
    #[must_use]
    pub fn on_beginning(self, clear: impl Fn(&mut Writes, u32) + Send + Sync + 'static) -> Self {
        Postgres { clear: Some(Box::new(clear)), ..self }
    }

    /// Stores the cursors under this key, so that feeds with the same name in two clusters can write into one database.
    /// A key has the form of a feed's name, such as `staging`.
    ///
    /// **Choose it before the feed first delivers, and never change it.** A new feed that finds cursors with its name under
    /// another key, or under none, stops until you have confirmed that they are another cluster's. Its error shows the
    /// statement for that. A build with a release before 0.2.4 would deliver everything again.
    #[must_use]
    pub fn cursor_key(mut self, key: impl Into<String>) -> Self {
        self.cursors.key = Some(key.into());
        self
    }

    /// Only a call that succeeds gives its connection back. Otherwise the connection is closed, which ends its transaction.
    pub(crate) async fn take(&self) -> Result<Connection, SinkError> {
        let own_turn = self.turns.clone().acquire_owned().await?;
        let turn = Some((own_turn, self.pool.turns.take().await));
        if let Some(client) = self.pool.take_idle() {
            return Ok(Connection { client, turn });
        }
        let connection = Connection { client: Arc::new((self.pool.connect)().await?), turn };
        connection.create_tables(&self.schema).await?;
        Ok(connection)
    }

    pub(crate) async fn commit(&self, connection: Connection) -> Result<(), SinkError> {
        connection.client.batch_execute("COMMIT").await.map_err(of_items)?;
        self.give_back(connection);
        Ok(())
    }

    pub(crate) fn give_back(&self, mut connection: Connection) {
        let _turn = connection.turn.take();
        self.pool.give_back(connection.client.clone());
    }
}

impl Connection {
    /// PostgreSQL asks for the right to create a table even if the table exists.
    async fn create_tables(&self, schema: &str) -> Result<(), SinkError> {
        let is_denied = |error: &Error| error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE);
        let found =
            self.client.query_typed("SELECT WHERE to_regclass('lovebird_cursors') IS NOT NULL", &[]).await?;
        if found.is_empty() {
            match self.change_schema(CREATE).await {
                Err(error) if is_denied(&error) => {
                    return Err(format!(
                        "the role may not create the table for the cursors. Let an owner run: {CREATE}; \
                         GRANT SELECT, INSERT, UPDATE ON lovebird_cursors TO the_role"
                    )
                    .into());
                }
                result => result?,
            }
        }
        match self.change_schema(schema).await {
            Err(error) if is_denied(&error) => {
                let reason = error.as_db_error().map(ToString::to_string).unwrap_or_default();
                tracing::warn!(
                    "the sink may not run its schema, and expects that an owner has done so: {reason}"
                );
                Ok(())
            }
            result => Ok(result?),
        }
    }

    pub(crate) async fn change_schema(&self, statements: &str) -> Result<(), Error> {
        self.client.batch_execute(&format!("SET LOCAL lock_timeout = '10s'; {LOCK}; {statements}")).await
    }

    /// Begins the transaction of a batch, and moves the cursor in it.
    pub(crate) async fn begin(&self, cursors: &Cursors, step: &Step) -> Result<(), SinkError> {
        let idle = IDLE_TIMEOUT.as_millis();
        let begin = format!("BEGIN; SET LOCAL idle_in_transaction_session_timeout = {idle}; {SETTINGS}");
        self.client.batch_execute(&begin).await.map_err(of_server)?;
        cursors.advance(&self.client, step).await
    }

    /// Returns the number of rows that each statement has written or returned, and calls `progress` after each.
    ///
    /// Behind a pool, the next transaction may meet another process of the server. So the prepared statements end here.
    pub(crate) async fn write(
        &self,
        Writes(writes): Writes,
        progress: &(dyn Fn() + Send + Sync),
    ) -> Result<Vec<u64>, SinkError> {
        let mut prepared = HashMap::new();
        let mut timeouts = Vec::with_capacity(writes.len());
        for (statement, params) in &writes {
            if !prepared.contains_key(statement) {
                prepared.insert(statement.clone(), self.client.prepare(statement).await?);
            }
            timeouts.push(longer_timeout(&prepared[statement], params));
        }
        let set_timeout = Cow::Borrowed(SET_IDLE_TIMEOUT);
        if timeouts.iter().any(Option::is_some) {
            prepared.insert(set_timeout.clone(), self.client.prepare(SET_IDLE_TIMEOUT).await?);
        }

        let mut sent = Vec::with_capacity(writes.len());
        // The first poll sends a prepared statement. So they leave in their order.
        let send = |statement: &Cow<'static, str>, params: Params| {
            let mut execution = Box::pin(maybe_done(self.client.execute_raw(&prepared[statement], params)));
            execution.as_mut().now_or_never();
            execution
        };
        let allow = |timeout: Duration| send(&set_timeout, params![timeout.as_millis().to_string()]);
        for ((statement, params), timeout) in writes.into_iter().zip(timeouts) {
            sent.extend(timeout.map(|timeout| (allow(timeout), false)));
            sent.push((send(&statement, params), true));
            sent.extend(timeout.map(|_| (allow(IDLE_TIMEOUT), false)));
        }

        let mut counts = Vec::with_capacity(sent.len());
        for (mut execution, is_of_batch) in sent {
            execution.as_mut().await;
            let count = execution.as_mut().take_output().transpose().map_err(of_items)?;
            counts.extend(count.filter(|_| is_of_batch));
            progress();
        }
        Ok(counts)
    }
}

/// The time for the transfer of a statement, if it needs more than [`IDLE_TIMEOUT`].
fn longer_timeout(statement: &Statement, params: &Params) -> Option<Duration> {
    let mut encoded = BytesMut::new();
    for (value, of_type) in params.iter().zip(statement.params()) {
        // The execution reports a value that it cannot encode.
        value.to_sql_checked(of_type, &mut encoded).ok()?;
    }
    let messages = u32::try_from(encoded.len() / MESSAGE_BYTES).ok()?;
    (messages > 1).then(|| IDLE_TIMEOUT * messages)
}

impl<T: Send + 'static> Sink<T> for Postgres<T> {
    const CHECK_INTERVAL: Option<Duration> = Some(Duration::from_secs(5));
    const NEEDS_CLUSTER_NAME: bool = true;

    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        let connection = self.take().await.map_err(of_server)?;
        let cursor = self.cursors.read(&connection.client, source).await?;
        self.give_back(connection);
        Ok(cursor)
    }

    async fn deliver(&self, batch: Batch<T>) -> Result<(), SinkError> {
        let step = Step::of(&batch);
        let progress = batch.progress();
        let mut writes = Writes::default();
        let may_write = if self.clear.is_some() { Ok(()) } else { batch.only_adds() };
        if let Some(clear) = self.clear.as_ref().filter(|_| batch.is_beginning) {
            clear(&mut writes, batch.source.group());
        }
        batch.items.into_iter().for_each(|(id, item)| (self.apply)(&mut writes, id, item));
        let connection = self.take().await.map_err(of_server)?;
        connection.begin(&self.cursors, &step).await?;
        may_write?;
        connection.write(writes, &*progress).await?;
        self.commit(connection).await
    }

    /// The empty batch notes the owner of a cursor that has none.
    async fn verify(&self, batch: Batch<T>) -> Result<(), SinkError> {
        let check = self.pool.checks.take().await;
        let connection = self.take().await.map_err(of_server)?;
        let is_owner_due = self.cursors.is_owner_due(&connection.client, &Step::of(&batch)).await?;
        self.give_back(connection);
        drop(check);
        if is_owner_due { self.deliver(batch).await } else { Ok(()) }
    }
}

impl<T> fmt::Debug for Postgres<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Postgres").finish_non_exhaustive()
    }
}
