//! Turns the slot's stream into changes. A batch may end within a transaction, so no transaction is too large.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use lovebird_feeds::sources::{Lost, RowChange, SourceError};
use serde::de::DeserializeOwned;

use super::Settings;
use super::batch::Batch;
use super::decode::{self, Message, TableChange, Transaction, Values};
use super::position::{Copied, Key, Lsn, TablePosition, restored};
use super::replication::Replication;
use super::server::Server;
use super::table::{Layout, Table};

/// The position is always a transaction. So after this time without one, the source commits a marker. Otherwise the
/// slot of a quiet table would keep all WAL.
const MARKER_INTERVAL: Duration = Duration::from_secs(10);

/// One query compares the keys of at most so many messages.
const COMPARED_MAX: usize = 500;

pub(super) struct Follow {
    stream: Replication,
    layout: Option<Layout>,
    /// The transaction with which the stream must begin.
    awaited: Option<Transaction>,
    /// The number of the next changes that an earlier stream has brought.
    repeats: u64,
    /// The source is idle once the server has sent everything up to here.
    idle_at: Lsn,
    last_transaction: Instant,
    /// Whether the first key is after the second one, for the keys of the last query.
    compared: BTreeMap<(Key, Key), bool>,
}

impl Follow {
    pub(super) async fn begin(
        settings: &Settings,
        server: &Server,
        table: &Table,
        position: &TablePosition,
    ) -> Result<Follow, SourceError> {
        let slot = settings.slot(position);
        slot.wait_until_unused(server).await?;
        let mut stream = Replication::connect(&settings.config, server).await?;
        stream.start(&slot.name, &settings.publication.name, position.needed_from()).await?;
        // If the slot has moved meanwhile, the server begins later without a word. From now on, nobody else can move it.
        slot.check(server, table, position).await?;
        // So even a restored server has a transaction to send.
        let marker = server.write_marker().await?;
        Ok(Follow {
            stream,
            layout: None,
            awaited: position.transaction,
            repeats: position.changes,
            idle_at: marker.before,
            last_transaction: Instant::now(),
            compared: BTreeMap::new(),
        })
    }

    /// Takes what has arrived. Waits only while the position has not moved.
    pub(super) async fn fill<R: DeserializeOwned>(
        &mut self,
        server: &Server,
        table: &Table,
        batch: &mut Batch<R>,
    ) -> Result<(), SourceError> {
        self.stream.confirm(batch.position.needed_from()).await?;
        let start = batch.position.clone();
        while !batch.is_full() {
            if let Some(bytes) = self.stream.next_arrived()? {
                self.take(decode::message(&bytes, table.oid)?, server, table, batch).await?;
            } else if batch.position == start {
                self.stream.wait_until(batch.deadline).await?;
            } else {
                break;
            }
        }
        batch.as_of = batch.position.transaction.map(Transaction::time);
        if batch.position != start {
            return Ok(());
        }

        if self.stream.sent_until() >= self.idle_at {
            self.idle_at = server.wal_end().await?;
            batch.is_idle = true;
        }
        if self.last_transaction.elapsed() >= MARKER_INTERVAL {
            server.write_marker().await?;
            self.last_transaction = Instant::now();
        }
        Ok(())
    }

    async fn take<R: DeserializeOwned>(
        &mut self,
        message: Message<'_>,
        server: &Server,
        table: &Table,
        batch: &mut Batch<R>,
    ) -> Result<(), SourceError> {
        match message {
            Message::Begin(transaction) => self.begin_transaction(transaction, &mut batch.position)?,
            Message::Logical(content) => batch.position.pass_message(content),
            Message::Columns(columns) => self.layout = Some(table.layout(server, &columns).await?),
            Message::Change(_) if self.repeats > 0 => self.repeats -= 1,
            Message::Change(change) => {
                if let Some(change) = self.without_copied(change, server, table, &batch.position).await? {
                    self.push(change, table, batch)?;
                }
                batch.position.changes += 1;
            }
            Message::Other => {}
        }
        Ok(())
    }

    fn begin_transaction(
        &mut self,
        transaction: Transaction,
        position: &mut TablePosition,
    ) -> Result<(), Lost> {
        self.last_transaction = Instant::now();
        match self.awaited.take() {
            Some(awaited) if awaited == transaction => Ok(()),
            None if self.repeats == 0 => position.begin(transaction),
            _ => Err(restored()),
        }
    }

    fn layout(&self) -> Result<&Layout, SourceError> {
        Ok(self.layout.as_ref().ok_or("PostgreSQL has sent a row before its columns")?)
    }

    /// What is left of a change without the part that the copy has seen.
    async fn without_copied<'a>(
        &mut self,
        mut change: TableChange<'a>,
        server: &Server,
        table: &Table,
        position: &TablePosition,
    ) -> Result<Option<TableChange<'a>>, SourceError> {
        match (position.copied(), &mut change) {
            (Copied::All, _) => return Ok(None),
            // An update of the key can move a row from one part into another.
            (Copied::After(boundary), TableChange::Row { before, after }) => {
                for row in [before, after] {
                    let Some(values) = row else { continue };
                    let key = self.layout()?.key_of(values);
                    let key =
                        key.ok_or_else(|| Lost::new("the primary key has changed during the first copy"))?;
                    if self.is_after(server, table, key, boundary).await? {
                        *row = None;
                    }
                }
            }
            _ => {}
        }
        Ok(Some(change))
    }

    /// A round trip for each change would be slow. So the server also compares the keys that come next.
    async fn is_after(
        &mut self,
        server: &Server,
        table: &Table,
        key: Key,
        boundary: &Key,
    ) -> Result<bool, SourceError> {
        let pair = (key.clone(), boundary.clone());
        if !self.compared.contains_key(&pair) {
            let mut keys = self.next_keys(table)?;
            keys.push(key);
            keys.dedup();
            let answers = table.are_after(server, &keys, boundary).await?;
            self.compared = keys.into_iter().map(|key| (key, boundary.clone())).zip(answers).collect();
        }
        Ok(*self.compared.get(&pair).ok_or("PostgreSQL has not compared all keys")?)
    }

    /// The keys of the changes that have arrived, as far as they have the present layout.
    fn next_keys(&self, table: &Table) -> Result<Vec<Key>, SourceError> {
        let layout = self.layout()?;
        let mut keys = Vec::new();
        for bytes in self.stream.peek().take(COMPARED_MAX) {
            match decode::message(bytes, table.oid) {
                Ok(Message::Change(TableChange::Row { before, after })) => {
                    keys.extend(before.iter().chain(&after).filter_map(|values| layout.key_of(values)));
                }
                Ok(Message::Columns(_)) | Err(_) => break,
                Ok(_) => {}
            }
        }
        Ok(keys)
    }

    fn push<R: DeserializeOwned>(
        &self,
        change: TableChange<'_>,
        table: &Table,
        batch: &mut Batch<R>,
    ) -> Result<(), SourceError> {
        match change {
            TableChange::Row { before, after } => {
                let layout = self.layout()?;
                let decode =
                    |row: &Option<Values<'_>>| row.as_ref().map(|values| layout.decode(values)).transpose();
                let change = match (decode(&before)?, decode(&after)?) {
                    (None, None) => return Ok(()),
                    (None, Some(row)) => RowChange::Insert(row),
                    (Some(before), Some(after)) => RowChange::Update { before, after },
                    (Some(row), None) => RowChange::Delete(row),
                };
                batch.push(change, before.iter().chain(&after).map(|values| layout.bytes_of(values)).sum());
            }
            TableChange::Truncate => {
                // This also removes the parts that were copied later. So all further changes count.
                batch.position.parts.clear();
                batch.push(RowChange::Truncate, 0);
            }
            TableChange::Incomplete => {
                let cause = format!(
                    "a row of {} has changed while the table had no REPLICA IDENTITY FULL",
                    table.name
                );
                return Err(Lost::new(cause).into());
            }
        }
        Ok(())
    }
}
