//! Copies one [part](super::position) of the table: the rows after the last copied key, under a new snapshot.

use std::pin::Pin;
use std::time::SystemTime;

use futures_util::TryStreamExt;
use lovebird_feeds::sources::{RowChange, SourceError};
use serde::de::DeserializeOwned;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow, SimpleQueryStream};

use super::Settings;
use super::batch::Batch;
use super::position::{Key, Marker, Part, Snapshot, Stage, TablePosition};
use super::server::Server;
use super::table::{Layout, Table};

/// The rows arrive one by one. The limit only bounds what the server still sends after the connector is dropped.
const FETCH: &str = "FETCH 2000 FROM lovebird";

const SNAPSHOT: &str =
    "SELECT txid_snapshot_xmax(now), ARRAY(SELECT txid_snapshot_xip(now)) FROM txid_current_snapshot() now";

pub(super) struct Copy {
    /// Has the open transaction.
    connection: Server,
    layout: Layout,
    rows: Pin<Box<SimpleQueryStream>>,
    /// These enter the position with the first row, so that failed attempts do not let it grow.
    unrecorded: Option<(Snapshot, Marker)>,
    began: SystemTime,
}

impl Copy {
    pub(super) async fn begin(
        settings: &Settings,
        server: &Server,
        table: &Table,
        position: &TablePosition,
    ) -> Result<Copy, SourceError> {
        let connection = Server::connect(&settings.config).await?;
        let client = &connection.client;
        // The lock comes before the snapshot, because an older snapshot sees a truncated or rewritten table as empty.
        let begin = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; LOCK ONLY {} IN ACCESS SHARE MODE;
            SET LOCAL statement_timeout = '10min'",
            table.name
        );
        client.batch_execute(&begin).await?;
        let seen = client.query_one(SNAPSHOT, &[]).await?;
        let snapshot = Snapshot {
            first_unseen: seen.try_get::<_, i64>(0)? as u32,
            running: seen.try_get::<_, Vec<i64>>(1)?.into_iter().map(|xid| xid as u32).collect(),
        };
        let marker = server.write_marker().await?;

        let select = table.select_after(position.parts.last().map(|part| &part.last_key));
        client.batch_execute(&format!("DECLARE lovebird NO SCROLL CURSOR FOR {select}")).await?;
        let rows = Box::pin(client.simple_query_raw(FETCH).await?);
        let layout = table.layout(server, &table.columns).await?;
        Ok(Copy { connection, layout, rows, unrecorded: Some((snapshot, marker)), began: SystemTime::now() })
    }

    pub(super) async fn fill<R: DeserializeOwned>(
        &mut self,
        batch: &mut Batch<R>,
    ) -> Result<(), SourceError> {
        batch.as_of = Some(self.began);
        while !batch.is_full() {
            let Some(row) = self.next_row().await? else {
                self.advance(&mut batch.position, Key::new());
                batch.position.stage = Stage::Following;
                break;
            };
            let values = (0..row.len()).map(|index| row.try_get(index)).collect::<Result<Vec<_>, _>>()?;
            let key = self.layout.key_of(&values).ok_or("a row has no primary key")?;
            batch.push(RowChange::Insert(self.layout.decode(&values)?), self.layout.bytes_of(&values));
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
