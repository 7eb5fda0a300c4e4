//! Copies one [part](super::position) of the table: the rows after the last copied key, under a new snapshot.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures_util::TryStreamExt;
use lovebird_feeds::sources::SourceError;
use tokio_postgres::types::Type;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow, SimpleQueryStream};

use super::Settings;
use super::batch::{Batch, Item};
use super::decode::RowEdit;
use super::layout::Layout;
use super::position::{Key, Marker, Part, Snapshot, Stage, TablePosition};
use super::server::Server;
use super::table::Table;
use super::visibility::{SNAPSHOT, snapshot_in};

/// The rows arrive one by one. The limit only bounds what the server still sends after the connector is dropped.
const FETCH: &str = "FETCH 2000 FROM lovebird";

/// Whether a statement waits for a table that the process `$1` has locked.
const IS_AWAITED: &str = "
    SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND locktype = 'relation' AND $1 = ANY (pg_blocking_pids(pid)))";

const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Copy {
    /// Has the open transaction.
    connection: Server,
    /// The server's process for that connection.
    process: i32,
    locks_checked_at: Instant,
    layout: Arc<Layout>,
    rows: Pin<Box<SimpleQueryStream>>,
    /// These enter the position with the first row, so that failed attempts do not let it grow.
    unrecorded: Option<(Snapshot, Marker)>,
    began: SystemTime,
}

impl Copy {
    /// Returns `None` if `table` is out of date.
    pub(super) async fn begin(
        settings: &Settings,
        server: &Server,
        table: &Table,
        position: &TablePosition,
    ) -> Result<Option<Copy>, SourceError> {
        let connection = server.connect_again().await?;
        let client = &connection.client;
        // The lock comes before the snapshot, because an older snapshot sees a truncated or rewritten table as empty.
        let begin = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; LOCK {} IN ACCESS SHARE MODE;
            SET LOCAL statement_timeout = '10min'",
            table.scope()
        );
        client.batch_execute(&begin).await?;
        let seen = client
            .query_typed_one(&format!("SELECT *, pg_backend_pid() FROM ({SNAPSHOT}) snapshot"), &[])
            .await?;
        let marker = server.write_marker().await?;

        let select = table.select_after(position.parts.last().map(|part| &part.last_key));
        let declared = client.batch_execute(&format!("DECLARE lovebird NO SCROLL CURSOR FOR {select}")).await;
        // If the table is the same before the snapshot and after the plan, the cursor reads the partitions that we know.
        if !Table::find(server, settings).await?.is_like(table) {
            return Ok(None);
        }
        declared.map_err(|error| table.explain_comparison(server, error))?;
        Ok(Some(Copy {
            process: seen.try_get("pg_backend_pid")?,
            locks_checked_at: Instant::now(),
            rows: Box::pin(client.simple_query_raw(FETCH).await?),
            layout: Arc::new(Layout::new(server, table, &table.columns).await?),
            unrecorded: Some((snapshot_in(&seen)?, marker)),
            began: SystemTime::now(),
            connection,
        }))
    }

    /// `ALTER TABLE` and a new partition wait for the copy's lock, and all the application's queries wait behind them. So
    /// this part then ends, and the next one queues behind that statement. Returns whether the caller must drop it.
    pub(super) async fn make_way(&mut self, server: &Server) -> Result<bool, SourceError> {
        if self.locks_checked_at.elapsed() < LOCK_CHECK_INTERVAL {
            return Ok(false);
        }
        let row = server.client.query_typed_one(IS_AWAITED, &[(&self.process, Type::INT4)]).await?;
        self.locks_checked_at = Instant::now();
        let is_awaited = row.try_get(0)?;
        if is_awaited && !self.connection.client.is_closed() {
            // Without this, the lock only lasts longer: until the server has sent the rest of its `FETCH`.
            drop(server.client.execute("SELECT pg_cancel_backend($1)", &[&self.process]).await);
        }
        Ok(is_awaited)
    }

    pub(super) async fn fill<T: Item>(&mut self, batch: &mut Batch<T>) -> Result<(), SourceError> {
        batch.as_of = Some(self.began);
        while !batch.is_full() {
            let Some(row) = self.next_row().await? else {
                self.advance(&mut batch.position, Key::new());
                batch.position.stage = Stage::Following;
                break;
            };
            let values = (0..row.len()).map(|index| row.try_get(index)).collect::<Result<Vec<_>, _>>()?;
            let key = self.layout.key_of(&values).ok_or("a row has no primary key")?;
            batch.push(&RowEdit { after: Some(values), ..RowEdit::default() }, &self.layout)?;
            self.advance(&mut batch.position, key);
        }
        Ok(())
    }

    async fn next_row(&mut self) -> Result<Option<SimpleQueryRow>, SourceError> {
        loop {
            match self.rows.try_next().await? {
                Some(SimpleQueryMessage::Row(row)) => return Ok(Some(row)),
                Some(SimpleQueryMessage::CommandComplete(0)) => return Ok(None),
                Some(_) => {}
                None => self.rows = Box::pin(self.connection.client.simple_query_raw(FETCH).await?),
            }
        }
    }

    fn advance(&mut self, position: &mut TablePosition, last_key: Key) {
        if let Some((snapshot, marker)) = self.unrecorded.take() {
            position.parts.push(Part { snapshot, last_key });
            position.awaited_markers.push(marker);
        } else if let Some(part) = position.parts.last_mut() {
            part.last_key = last_key;
        }
    }
}
