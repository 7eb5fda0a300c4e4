//! Copies one [part](super::position) of the table: the rows after the last copied key, under a new snapshot.
//!
//! The rows come over a [`Wire`], because tokio-postgres would hold a whole row before it shows anything of it.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use lovebird_feeds::sources::SourceError;
use postgres_protocol::message::frontend;
use tokio_postgres::types::Type;

use super::batch::{Batch, Item};
use super::layout::Layout;
use super::position::{Key, Marker, Part, Snapshot, Stage, TablePosition};
use super::server::Server;
use super::table::Table;
use super::wire::{Body, Need, READY, ROW, Refusal, Trimmer, Wire, login};
use super::{Settings, decode, visibility};

/// The server collects so many rows before it sends the first one.
const FETCH: &str = "FETCH 2000 FROM lovebird";

/// The message that ends a command, and its body if a [`FETCH`] has found no row.
const COMPLETE: u8 = b'C';
const NO_ROWS: &[u8] = b"FETCH 0\0";

/// Whether a statement waits for a table that the process `$1` has locked.
const IS_AWAITED: &str = "
    SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND locktype = 'relation' AND $1 = ANY (pg_blocking_pids(pid)))";

const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A row may take any time, as long as its bytes keep coming.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Copy {
    /// Has the open transaction, which ends when this is dropped.
    wire: Wire,
    /// The server's process for that connection.
    process: i32,
    locks_checked_at: Instant,
    /// How long we have waited since the last bytes.
    silence: Duration,
    layout: Arc<Layout>,
    /// These enter the position with the first row, so that failed attempts do not let it grow.
    unrecorded: Option<(Snapshot, Marker)>,
    began: SystemTime,
}

impl Copy {
    /// Returns `None` if `table` is out of date.
    pub(super) async fn begin<T: Item>(
        settings: &Settings,
        server: &Server,
        table: &Table,
        position: &TablePosition,
    ) -> Result<Option<Copy>, SourceError> {
        let layout = Layout::new::<T>(server, table, &table.columns, settings.decoding).await?;
        let (mut wire, process) = login::for_queries(server).await?;
        // The lock comes before the snapshot, because an older snapshot sees a truncated or rewritten table as empty.
        // After it, no statement has a timeout, because that would include the time for which its rows travel.
        let begin = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; LOCK {} IN ACCESS SHARE MODE;
            SET LOCAL statement_timeout = 0",
            table.scope()
        );
        let [] = wire.query(&begin).await?;
        let snapshot = visibility::snapshot_of(&mut wire).await?;
        let marker = server.write_marker().await?;

        let last_key = position.parts.last().map(|part| &part.last_key);
        let select = table.select_after(last_key, |place| layout.need(place) != Need::Nothing);
        let declared = wire.query(&format!("DECLARE lovebird NO SCROLL CURSOR FOR {select}")).await;
        // If the table is the same before the snapshot and after the plan, the cursor reads the partitions that we know.
        if !Table::find(server, settings).await?.is_like(table) {
            return Ok(None);
        }
        let [] = declared.map_err(|error| {
            let refusal = error.downcast_ref::<Refusal>();
            refusal.and_then(|it| table.explain_comparison(server, &it.state, &it.text)).unwrap_or(error)
        })?;
        wire.send(|out| frontend::query(FETCH, out)).await?;
        Ok(Some(Copy {
            wire,
            process,
            locks_checked_at: Instant::now(),
            silence: Duration::ZERO,
            layout: Arc::new(layout),
            unrecorded: Some((snapshot, marker)),
            began: SystemTime::now(),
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
        if is_awaited {
            // Without this, the lock only lasts longer: until the server has collected the rows of its `FETCH`.
            let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE pid = $1 AND query = $2";
            drop(server.client.execute(cancel, &[&self.process, &FETCH]).await);
        }
        Ok(is_awaited)
    }

    /// A row that has not arrived by the batch's deadline goes into a later one.
    pub(super) async fn fill<T: Item>(&mut self, batch: &mut Batch<T>) -> Result<(), SourceError> {
        batch.as_of = Some(self.began);
        while !batch.is_full() {
            let trim = |tag, _: &[u8], length| {
                (tag == ROW).then(|| Trimmer::of_query(length, self.layout.selection.clone()))
            };
            match self.wire.next_buffered(&trim)? {
                Some((ROW, body)) => self.take(&body, batch)?,
                Some((COMPLETE, body)) if body.bytes == NO_ROWS => {
                    self.advance(&mut batch.position, Key::new());
                    batch.position.stage = Stage::Following;
                    self.wire.close().await;
                    break;
                }
                Some((READY, _)) => self.wire.send(|out| frontend::query(FETCH, out)).await?,
                Some(_) => {}
                None => self.wait_until(batch.deadline).await?,
            }
        }
        Ok(())
    }

    fn take<T: Item>(&mut self, row: &Body, batch: &mut Batch<T>) -> Result<(), SourceError> {
        let edit = decode::selected_row(&row.bytes)?;
        let key = self.layout.key_of(edit.row()).ok_or("a row has no primary key")?;
        batch.push(&edit, row, &self.layout)?;
        self.advance(&mut batch.position, key);
        Ok(())
    }

    /// Waits until more bytes have arrived, or until the deadline.
    async fn wait_until(&mut self, deadline: Instant) -> Result<(), SourceError> {
        let began = Instant::now();
        if let Ok(received) = tokio::time::timeout_at(deadline.into(), self.wire.receive()).await {
            self.silence = Duration::ZERO;
            return received;
        }
        self.silence += deadline.saturating_duration_since(began);
        if self.silence >= SILENCE_MAX {
            let table = &self.layout.table;
            return Err(
                format!("PostgreSQL has sent nothing of the table {table} for {SILENCE_MAX:?}").into()
            );
        }
        Ok(())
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
