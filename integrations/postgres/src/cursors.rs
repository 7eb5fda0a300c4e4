//! The rows of `lovebird_cursors`: which one is a source's, and who may move it.
//!
//! The row of a cursor also fences off a second task that delivers the same shard. So the row's name never changes: `FEED/SHARD`, or
//! `KEY:FEED/SHARD` for a sink with a `cursor_key`. The rows that describe a cursor are *notes*: `owner of …` names the cluster that uses
//! it. An operator inserts the row `KEY:FEED/apart` to declare that the feed's cursors under other keys are another cluster's. **Databases
//! store these texts.**

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lovebird_core::format::directory::check_name;
use lovebird_feeds::{Batch, Cursor, CursorMoved, SinkError, SourceId};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row};

use crate::failures::{is_rejection, of_server};

const OWNER_PREFIX: &str = "owner of ";

const SELECT: &str = "SELECT cursor FROM lovebird_cursors WHERE source = $1";
const INSERT: &str = "INSERT INTO lovebird_cursors (source, cursor) VALUES ($1, $2) ON CONFLICT DO NOTHING";
const UPDATE: &str = "UPDATE lovebird_cursors SET cursor = $2 WHERE source = $1 AND cursor = $4";
const RETURNING_OWNER: &str =
    "RETURNING (SELECT note.cursor FROM lovebird_cursors note WHERE note.source = $3)";
const NOTE: &str = "INSERT INTO lovebird_cursors (source, cursor) VALUES ($1, $2)
    ON CONFLICT (source) DO UPDATE SET cursor = excluded.cursor";

/// The rows of the feed `$2` under any key, except `$1`. It leaves out the notes, which alone have a space in their names.
const OF_FEED: &str = "SELECT source FROM lovebird_cursors
    WHERE source <> $1 AND strpos(':' || source, ':' || $2 || '/') > 0 AND strpos(source, ' ') = 0 ORDER BY 1";

/// Runs a query whose parameters are texts, in one round trip.
pub(crate) async fn query(client: &Client, statement: &str, texts: &[&str]) -> Result<Vec<Row>, SinkError> {
    try_query(client, statement, texts).await.map_err(of_server)
}

pub(crate) async fn try_query(client: &Client, statement: &str, texts: &[&str]) -> Result<Vec<Row>, Error> {
    let params: Vec<_> = texts.iter().map(|text| (text as &(dyn ToSql + Sync), Type::TEXT)).collect();
    client.query_typed(statement, &params).await
}

/// The move of a cursor that a batch makes.
pub(crate) struct Step {
    source: SourceId,
    cluster: Arc<str>,
    after: Option<Cursor>,
    cursor: Cursor,
}

impl Step {
    pub(crate) fn of<T>(batch: &Batch<T>) -> Step {
        Step {
            source: batch.source.clone(),
            cluster: batch.cluster.clone(),
            after: batch.after,
            cursor: batch.cursor,
        }
    }

    /// Whether the batch replaces a cursor of another log, without proof that its own log continues that one. This happens after a reset,
    /// which replaces any cursor, and at a cursor before the first record, which any log can continue.
    fn takes_over(&self) -> bool {
        self.after.is_some_and(|after| {
            let is_same_log = after.position().log() == self.cursor.position().log();
            !is_same_log && (after.position().index() == 0 || !after.is_of_same_reset(self.cursor))
        })
    }
}

/// The cursors of one sink.
#[derive(Default)]
pub(crate) struct Cursors {
    pub(crate) key: Option<String>,
    /// The target table, if the sink is a load. It tells apart two clusters that have the same name.
    pub(crate) table: Option<String>,
    /// Whether `lovebird_cursors` has rejected a note. That happens if it was set up to allow only the rows that an earlier release writes.
    rejects_notes: AtomicBool,
}

impl Cursors {
    /// The feed's part of the names of its rows: `FEED` or `KEY:FEED`.
    pub(crate) fn feed(&self, source: &SourceId) -> String {
        match &self.key {
            Some(key) => format!("{key}:{}", source.feed()),
            None => source.feed().to_owned(),
        }
    }

    pub(crate) fn row(&self, source: &SourceId) -> String {
        format!("{}/{}", self.feed(source), source.group())
    }

    fn owner_row(&self, source: &SourceId) -> String {
        format!("{OWNER_PREFIX}{}", self.row(source))
    }

    fn owner(&self, cluster: &str) -> String {
        match &self.table {
            Some(table) => format!("the cluster {cluster} with the table {table}"),
            None => format!("the cluster {cluster}"),
        }
    }

    /// Whether the stored owner `noted` must be renewed even while the feed is idle. That holds for a cursor from an earlier release, which
    /// has no owner, and for a table with a new name. But an idle copy of a cluster under another name, as from a trial restore, must not
    /// become the owner.
    fn is_outdated(&self, noted: Option<&str>, cluster: &str) -> bool {
        noted.is_none_or(|noted| {
            noted != self.owner(cluster) && noted.starts_with(&format!("the cluster {cluster} "))
        })
    }

    pub(crate) async fn read(&self, client: &Client, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        if let Some(Err(reason)) = self.key.as_ref().map(|key| check_name(key, 1, None)) {
            return Err(of_server(format!("the sink's cursor_key is an {reason}")));
        }
        let row = query(client, SELECT, &[&self.row(source)]).await?.pop();
        row.map(|row| Ok(row.try_get::<_, &str>(0)?.parse()?)).transpose()
    }

    /// Whether an empty batch would note a new owner.
    pub(crate) async fn is_owner_due(&self, client: &Client, step: &Step) -> Result<bool, SinkError> {
        let row = query(client, SELECT, &[&self.owner_row(&step.source)]).await?.pop();
        Ok(self.takes_notes() && self.is_outdated(row.as_ref().map(|row| row.get(0)), &step.cluster))
    }

    pub(crate) fn takes_notes(&self) -> bool {
        !self.rejects_notes.load(Ordering::Relaxed)
    }

    /// Writes a row beside a cursor. A rejection ends the transaction, so the batch's next attempt leaves the notes out.
    pub(crate) async fn note(
        &self,
        client: &Client,
        upsert: &str,
        row: &str,
        text: &str,
    ) -> Result<(), SinkError> {
        if !self.takes_notes() {
            return Ok(());
        }
        match try_query(client, upsert, &[row, text]).await {
            Err(error) if is_rejection(&error) => {
                self.rejects_notes.store(true, Ordering::Relaxed);
                let reason = error.as_db_error().map(|error| error.message()).unwrap_or_default();
                let warning = format!(
                    "lovebird_cursors rejects the row '{row}': {reason}. The feed goes on, but can lose rows, because it \
                     cannot notice another cluster or a restored table. Let the role write the rows that begin with \
                     'owner of ' and 'last row of ', and restart the node"
                );
                tracing::warn!("{warning}");
                Err(of_server(warning))
            }
            result => result.map(drop).map_err(of_server),
        }
    }

    /// Moves the cursor within a transaction, which locks its row.
    pub(crate) async fn advance(&self, client: &Client, step: &Step) -> Result<(), SinkError> {
        let row = self.row(&step.source);
        let owner_row = self.owner_row(&step.source);
        let cursor = step.cursor.to_string();
        let after = step.after.map(|after| after.to_string());
        let mut texts = vec![row.as_str(), &cursor, &owner_row];
        texts.extend(after.as_deref());
        let advance = if after.is_some() { UPDATE } else { INSERT };
        let Some(moved) = query(client, &format!("{advance} {RETURNING_OWNER}"), &texts).await?.pop() else {
            return Err(CursorMoved::default().into());
        };
        // A load detects a changed key by its table instead, in `refuse_namesake`.
        if after.is_none() && self.table.is_none() {
            self.refuse_change_of_key(client, &step.source).await?;
        }

        let owner = self.owner(&step.cluster);
        let is_idle = step.after == Some(step.cursor);
        match moved.try_get::<_, Option<&str>>(0).map_err(of_server)? {
            Some(noted) if noted == owner => Ok(()),
            Some(noted) if step.takes_over() => Err(self.refusal(step, noted)),
            noted if is_idle && !self.is_outdated(noted, &step.cluster) => Ok(()),
            _ => self.note(client, NOTE, &owner_row, &owner).await,
        }
    }

    fn refusal(&self, step: &Step, noted: &str) -> SinkError {
        let owner = self.owner(&step.cluster);
        let rows = format!("{OWNER_PREFIX}{}/", self.feed(&step.source));
        of_server(format!(
            "the cursor {} in this database belongs to {noted}, and this is {owner}. To write beside that feed, give \
             this load or sink a cursor_key. To take the cursor over, which ends that feed, stop it, and run `UPDATE \
             lovebird_cursors SET cursor = '{}' WHERE starts_with(source, '{}')`",
            self.row(&step.source),
            owner.replace('\'', "''"),
            rows.replace('\'', "''"),
        ))
    }

    /// Fails if the feed has cursors only under other keys. A running feed whose key has changed finds no cursor, and would deliver
    /// everything a second time. A restore gives a cluster new logs, and perhaps a new name, so only an operator can tell such a feed from
    /// that of a second cluster.
    ///
    /// All shards decide alike. One that delivered under the new key would make it impossible to undo the change.
    async fn refuse_change_of_key(&self, client: &Client, source: &SourceId) -> Result<(), SinkError> {
        let own = format!("{}/", self.feed(source));
        let rows = query(client, OF_FEED, &[&self.row(source), source.feed()]).await?;
        let names: Vec<&str> = rows.iter().map(|row| row.get(0)).collect();
        let is_key_in_use = names.iter().any(|name| name.starts_with(&own));
        let Some(other) = names.first().filter(|_| !is_key_in_use) else { return Ok(()) };
        Err(of_server(format!(
            "a feed with this name already has the cursor {other}. If that is this feed, its cursor_key has been added, \
             changed or removed: undo that change. If it is the feed of another cluster, let this one begin with `INSERT \
             INTO lovebird_cursors (source, cursor) VALUES ('{}apart', '')`",
            own.replace('\'', "''")
        )))
    }
}
