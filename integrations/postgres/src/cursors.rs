//! The rows of `lovebird_cursors`: which one is a source's, and who may move it.
//!
//! The row of a cursor is also the fence against a second pump. So it never moves: `FEED/SHARD`, or `KEY:FEED/SHARD` for a
//! sink with a key. Beside it, the row `owner of …` names the cluster that uses it. **Databases store these texts.**

use std::sync::Arc;

use lovebird_core::format::directory::check_name;
use lovebird_feeds::{Batch, Cursor, CursorMoved, SinkError, SourceId};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row};

use crate::failures::of_server;

const OWNER_PREFIX: &str = "owner of ";

const SELECT: &str = "SELECT cursor FROM lovebird_cursors WHERE source = $1";
const INSERT: &str = "INSERT INTO lovebird_cursors (source, cursor) VALUES ($1, $2) ON CONFLICT DO NOTHING";
const UPDATE: &str = "UPDATE lovebird_cursors SET cursor = $2 WHERE source = $1 AND cursor = $4";
const RETURNING_OWNER: &str =
    "RETURNING (SELECT note.cursor FROM lovebird_cursors note WHERE note.source = $3)";
const NOTE: &str = "INSERT INTO lovebird_cursors (source, cursor) VALUES ($1, $2)
    ON CONFLICT (source) DO UPDATE SET cursor = excluded.cursor";

/// The rows other than `$1` that end with the source `$2`.
const UNDER_OTHER_KEYS: &str = "SELECT source, cursor FROM lovebird_cursors
    WHERE source <> $1 AND right(':' || source, length($2) + 1) = ':' || $2";

/// Runs a query whose parameters are texts, in one round trip.
pub(crate) async fn query(client: &Client, statement: &str, texts: &[&str]) -> Result<Vec<Row>, SinkError> {
    let params: Vec<_> = texts.iter().map(|text| (text as &(dyn ToSql + Sync), Type::TEXT)).collect();
    client.query_typed(statement, &params).await.map_err(of_server)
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

    /// Whether the batch replaces a cursor that its log has not vouched for. A reset replaces any cursor, and any log
    /// continues one that is before the first record.
    fn takes_over(&self) -> bool {
        self.after.is_some_and(|after| {
            let is_same_log = after.position().log() == self.cursor.position().log();
            after.position().index() == 0 || !(is_same_log || after.is_of_same_reset(self.cursor))
        })
    }
}

/// The cursors of one sink.
#[derive(Default)]
pub(crate) struct Cursors {
    pub(crate) key: Option<String>,
    /// That of a load. It tells apart two clusters that have the same name.
    pub(crate) table: Option<String>,
}

impl Cursors {
    /// The feed as the keys of its rows name it.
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

    fn owner(&self, step: &Step) -> String {
        match &self.table {
            Some(table) => format!("the cluster {} with the table {table}", step.cluster),
            None => format!("the cluster {}", step.cluster),
        }
    }

    pub(crate) async fn read(&self, client: &Client, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        if let Some(Err(reason)) = self.key.as_ref().map(|key| check_name(key, 1, None)) {
            return Err(of_server(format!("the sink's cursor_key is an {reason}")));
        }
        let row = query(client, SELECT, &[&self.row(source)]).await?.pop();
        row.map(|row| Ok(row.try_get::<_, &str>(0)?.parse()?)).transpose()
    }

    /// A cursor from an earlier release has no owner.
    pub(crate) async fn has_owner(&self, client: &Client, source: &SourceId) -> Result<bool, SinkError> {
        Ok(!query(client, SELECT, &[&self.owner_row(source)]).await?.is_empty())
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
        if after.is_none() {
            self.refuse_change_of_key(client, step).await?;
        }

        let owner = self.owner(step);
        match moved.try_get::<_, Option<&str>>(0).map_err(of_server)? {
            Some(noted) if noted == owner => Ok(()),
            Some(noted) if step.takes_over() => Err(self.refusal(step, noted)),
            // An idle copy of a cluster, as from a trial restore, has not made the cursor its own.
            Some(_) if step.after == Some(step.cursor) => Ok(()),
            _ => query(client, NOTE, &[&owner_row, &owner]).await.map(drop),
        }
    }

    fn refusal(&self, step: &Step, noted: &str) -> SinkError {
        let owner = self.owner(step);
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

    /// A running feed whose key has changed finds no cursor, and would deliver everything a second time.
    async fn refuse_change_of_key(&self, client: &Client, step: &Step) -> Result<(), SinkError> {
        let texts = [self.row(&step.source), step.source.to_string()];
        for row in query(client, UNDER_OTHER_KEYS, &[&texts[0], &texts[1]]).await? {
            let Ok(position) = row.get::<_, &str>(1).parse().map(Cursor::position) else { continue };
            if position.index() > 0 && position.log() == step.cursor.position().log() {
                let name: &str = row.get(0);
                return Err(of_server(format!(
                    "this feed already has the cursor {name}, but its cursor_key has been added, changed or removed. \
                     Undo that change. To deliver everything a second time instead, run `DELETE FROM lovebird_cursors \
                     WHERE source = '{}'`",
                    name.replace('\'', "''")
                )));
            }
        }
        Ok(())
    }
}
