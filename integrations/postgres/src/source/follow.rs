//! Turns the slot's stream into changes. A batch may end within a transaction, so no transaction is too large.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lovebird_feeds::sources::{Lost, SourceError};

use super::batch::{Batch, Item};
use super::decode::{self, Message, RowEdit, SentColumn, TableChange, Transaction};
use super::layout::{Decoding, Layout};
use super::position::{Copied, Key, Lsn, TablePosition, restored};
use super::replication::Replication;
use super::server::Server;
use super::shutdown::{self, Drain};
use super::table::Table;
use super::wire::Body;
use super::{Settings, columns, partitions};

/// The position is always a transaction. So after this time without one, the source commits a marker. Otherwise the
/// slot of a quiet table would keep all WAL.
const MARKER_INTERVAL: Duration = Duration::from_secs(10);

/// One query compares the keys of at most so many messages.
const COMPARED_MAX: usize = 500;

pub(super) struct Follow {
    stream: Replication,
    drain: Drain,
    decoding: Decoding,
    /// For the OID of each leaf.
    layouts: BTreeMap<u32, Arc<Layout>>,
    /// The OID and the columns of a leaf that may be newer than our knowledge of the catalog.
    unexplained: Option<(u32, Vec<SentColumn>)>,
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
        let mut stream = Replication::connect(server).await?;
        let drain = Drain::prepare(&mut stream).await?;
        slot.enable_failover(server, &mut stream).await?;
        stream.start(&slot.name, &settings.publication.name, position.needed_from()).await?;
        // If the slot has moved meanwhile, the server begins later without a word. From now on, nobody else can move it.
        slot.check(server, table, position).await?;
        // So even a restored server has a transaction to send.
        let marker = server.write_marker().await?;
        Ok(Follow {
            stream,
            drain,
            decoding: settings.decoding,
            layouts: BTreeMap::new(),
            unexplained: None,
            awaited: position.transaction,
            repeats: position.changes,
            idle_at: marker.before,
            last_transaction: Instant::now(),
            compared: BTreeMap::new(),
        })
    }

    /// Whether the stream has begun with the last transaction that the source had read.
    pub(super) fn has_resumed(&self) -> bool {
        self.awaited.is_none()
    }

    /// Whether the next call of `fill` needs the catalog as of the present transaction, or later.
    pub(super) fn needs_catalog(&self) -> bool {
        self.unexplained.is_some()
    }

    /// Takes what has arrived. Waits only while the position has not moved.
    pub(super) async fn fill<T: Item>(
        &mut self,
        server: &Server,
        table: &Table,
        batch: &mut Batch<T>,
    ) -> Result<(), SourceError> {
        self.drain.check(server, &mut self.stream, &batch.position).await?;
        self.stream.confirm(batch.position.needed_from()).await?;
        if let Some((oid, columns)) = self.unexplained.take() {
            self.layouts.insert(oid, Arc::new(layout_of::<T>(server, table, &columns, self.decoding).await?));
        }
        let start = batch.position.clone();
        while !batch.is_full() && !self.needs_catalog() {
            let select =
                |oid| self.layouts.get(&oid).map(|layout| layout.selection.clone()).unwrap_or_default();
            if let Some(message) = self.stream.next_arrived(select)? {
                self.take(&message, server, table, batch).await?;
            } else if batch.position == start && !self.stream.is_asked() {
                self.stream.wait_until(server, batch.deadline).await?;
            } else {
                break;
            }
        }
        batch.as_of = batch.position.transaction.map(Transaction::time);
        if batch.position != start || self.needs_catalog() {
            return Ok(());
        }

        if let Err(error) = self.rest(server, &mut batch.is_idle).await {
            shutdown::excuse(error, server).await?;
        }
        if self.awaited.is_none() && self.repeats == 0 && !batch.is_idle {
            self.drain.note_end(&self.stream, &mut batch.position);
        }
        Ok(())
    }

    /// The work of a read that has found nothing.
    async fn rest(&mut self, server: &Server, is_idle: &mut bool) -> Result<(), SourceError> {
        if self.stream.sent_until() >= self.idle_at {
            self.idle_at = server.wal_end().await?;
            *is_idle = true;
        }
        if self.last_transaction.elapsed() >= MARKER_INTERVAL {
            server.write_marker().await?;
            self.last_transaction = Instant::now();
        }
        Ok(())
    }

    /// This future is built for each message. The steps that ask the server are rare and have large futures, so they are boxed.
    async fn take<T: Item>(
        &mut self,
        message: &Body,
        server: &Server,
        table: &Table,
        batch: &mut Batch<T>,
    ) -> Result<(), SourceError> {
        match decode::message(&message.bytes, table.streamed_oid())? {
            Message::Begin(transaction) => self.begin_transaction(transaction, &mut batch.position)?,
            Message::Logical(content) => batch.position.pass_message(content),
            Message::Columns(oid, columns) => {
                let layout = Box::pin(layout_of::<T>(server, table, &columns, self.decoding)).await?;
                if is_known(oid, table, &batch.position)
                    && layout.has_old_keys
                    && layout.missing_column.is_none()
                {
                    self.layouts.insert(oid, Arc::new(layout));
                } else {
                    self.unexplained = Some((oid, columns));
                }
            }
            Message::Change(_) if self.repeats > 0 => self.repeats -= 1,
            Message::Change(ref mut change) => {
                match (change, batch.position.copied()) {
                    (_, Copied::All) => {}
                    (TableChange::Row(oid, edit), copied) => {
                        let mut layout = self.check_row::<T>(*oid, edit, table, &batch.position)?;
                        let added_rows = i64::from(edit.after.is_some()) - i64::from(edit.before.is_some());
                        if let Copied::After(boundary) = copied {
                            Box::pin(self.leave_out_copied(*oid, edit, boundary, server, table)).await?;
                            layout = self.layout(*oid)?;
                        }
                        if edit.before.is_some() || edit.after.is_some() {
                            batch.push(edit, message, layout)?;
                        }
                        let xid = present_xid(&batch.position)?;
                        batch.position.partitions.add_rows(*oid, xid, added_rows);
                    }
                    (TableChange::Truncate(oids), _) => take_truncate(oids, table, batch)?,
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

    fn layout(&self, oid: u32) -> Result<&Arc<Layout>, SourceError> {
        Ok(self.layouts.get(&oid).ok_or("PostgreSQL has sent a row before its columns")?)
    }

    /// Returns the row's layout, unless the source cannot take this change.
    fn check_row<T: Item>(
        &self,
        oid: u32,
        edit: &RowEdit<'_>,
        table: &Table,
        position: &TablePosition,
    ) -> Result<&Arc<Layout>, SourceError> {
        if !is_known(oid, table, position) {
            return Err(partitions::departed(table).into());
        }
        let layout = self.layout(oid)?;
        T::check(edit, layout)?;
        Ok(layout)
    }

    /// The copy has seen this change in the rows after `boundary`. An update of the key can move a row across it.
    async fn leave_out_copied(
        &mut self,
        oid: u32,
        edit: &mut RowEdit<'_>,
        boundary: &Key,
        server: &Server,
        table: &Table,
    ) -> Result<(), SourceError> {
        for row in [&mut edit.before, &mut edit.after] {
            let Some(values) = row else { continue };
            let key = self.layout(oid)?.key_of(values).ok_or_else(|| {
                let cause =
                    format!("a column of the primary key of {} was renamed during the copy", table.name);
                Lost::new(cause).with_fresh_copy()
            })?;
            if self.is_after(server, table, key, boundary).await? {
                *row = None;
            }
        }
        Ok(())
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

    /// The keys of the changes that have arrived, as far as they have the present layouts.
    fn next_keys(&self, table: &Table) -> Result<Vec<Key>, SourceError> {
        let mut keys = Vec::new();
        for bytes in self.stream.peek().take(COMPARED_MAX) {
            match decode::message(bytes, table.streamed_oid()) {
                Ok(Message::Change(TableChange::Row(oid, edit))) => {
                    let layout = self.layout(oid)?;
                    keys.extend(
                        edit.before.iter().chain(&edit.after).filter_map(|values| layout.key_of(values)),
                    );
                }
                Ok(Message::Columns(..)) | Err(_) => break,
                Ok(_) => {}
            }
        }
        Ok(keys)
    }
}

async fn layout_of<T: Item>(
    server: &Server,
    table: &Table,
    sent: &[SentColumn],
    decoding: Decoding,
) -> Result<Layout, SourceError> {
    let mut layout = Layout::new::<T>(server, table, sent, decoding).await?;
    layout.missing_column = columns::missing::<T>(table, sent);
    Ok(layout)
}

fn is_known(oid: u32, table: &Table, position: &TablePosition) -> bool {
    !table.is_partitioned || position.partitions.contains(oid)
}

pub(super) fn present_xid(position: &TablePosition) -> Result<u32, SourceError> {
    Ok(position.transaction.ok_or("PostgreSQL has sent a change outside of a transaction")?.xid)
}

fn take_truncate<T: Item>(oids: &[u32], table: &Table, batch: &mut Batch<T>) -> Result<(), SourceError> {
    let before = batch.position.clone();
    if !batch.position.partitions.truncate_all(oids, present_xid(&before)?) {
        return Err(partitions::truncated(table, oids).into());
    }
    // This also removes the parts that were copied later. So all further changes count.
    batch.position.parts.clear();
    batch.push_truncate(before);
    Ok(())
}
