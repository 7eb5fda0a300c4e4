//! Reads the table into which a source writes. The values stay packed, so they may have an older type.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use lovebird_core::client::Answered;
use lovebird_core::collections::SmallMap;
use lovebird_core::format::codec::from_cbor;
use lovebird_core::ports::runtime::try_join_all;
use lovebird_core::ports::transport::Read;

use super::completion::{RowAddress, RowValues};
use super::staging::Commands;
use super::target::{GROUPS_AT_ONCE, encode_step, unavailable};
use crate::delivery::outlets::Failure;
use crate::delivery::place::{AnyClient, Groups};
use crate::services::table::{Answer, Query, Step, Table, TableKey};

/// One batch of a truncate deletes at most so many rows.
const DELETED_ROWS_MAX: u32 = 8192;

type Asking<T> = BoxFuture<'static, Result<T, String>>;

/// The queries that need the type of the keys.
#[derive(Clone, Copy)]
pub(super) struct RowQueries {
    first_deletes: fn(AnyClient, Selection) -> Asking<Vec<Bytes>>,
    value_of: fn(AnyClient, Bytes, Read) -> Asking<Answered<Option<Bytes>>>,
}

/// Some rows of one group.
#[derive(Clone, Copy)]
pub(super) enum Selection {
    All,
    /// Those whose last write has at most this log index.
    WrittenThrough(u64),
}

impl RowQueries {
    pub(super) fn new<K: TableKey>() -> RowQueries {
        RowQueries {
            first_deletes: |group, selection| first_deletes::<K>(group, selection).boxed(),
            value_of: |group, key, read| value_of::<K>(group, key, read).boxed(),
        }
    }
}

async fn ask<K: TableKey>(
    group: AnyClient,
    query: Query<K>,
    read: Read,
) -> Result<Answered<Answer<K, ()>>, String> {
    group.retyped::<Table<K, ()>>().query(query, read).await.map_err(|error| error.to_string())
}

async fn first_deletes<K: TableKey>(group: AnyClient, selection: Selection) -> Result<Vec<Bytes>, String> {
    let query = match selection {
        Selection::All => Query::range(.., DELETED_ROWS_MAX),
        Selection::WrittenThrough(index) => Query::changed(0, index),
    };
    let keys = ask::<K>(group, query, Read::Linearizable).await?.answer.keys().map_err(|error| error.0)?;
    let delete = |key| encode_step::<K, ()>(&Step::of_change(key, None), 1).map(|(_, command)| command);
    keys.into_iter().map(delete).collect()
}

async fn value_of<K: TableKey>(
    group: AnyClient,
    key: Bytes,
    read: Read,
) -> Result<Answered<Option<Bytes>>, String> {
    let query = Query::of_key(&from_cbor::<K>(&key).map_err(|error| error.0)?);
    let Answered { index, answer } = ask(group, query, read).await?;
    Ok(Answered { index, answer: answer.into_packed_value() })
}

/// Its reads see at least what the table had when this value was created.
pub(super) struct StoredRows {
    queries: RowQueries,
    groups: Groups,
    /// For each group, the log index of a linearizable lookup. Later lookups need no further round among its replicas.
    confirmed: SmallMap<u32, u64>,
}

impl StoredRows {
    pub(super) fn new(queries: RowQueries, groups: Groups) -> StoredRows {
        StoredRows { queries, groups, confirmed: SmallMap::new() }
    }

    /// The commands that delete one page of the selected rows. There are none if no such row is left.
    pub(super) async fn next_deletes(&self, group: u32, selection: Selection) -> Result<Commands, Failure> {
        let client = self.groups.client(group).map_err(unavailable)?;
        let deletes = (self.queries.first_deletes)(client, selection).await.map_err(unavailable)?;
        Ok(deletes.into_iter().map(|command| (group, command)).collect())
    }

    /// The last log index of each group.
    pub(super) async fn last_indexes(&self) -> Result<Vec<u64>, Failure> {
        let index_of = |number| {
            let client = self.groups.client(number);
            // This query finds no row, so the type of the keys does not matter.
            async move { Ok(ask::<u8>(client?, Query::changed(0, 0), Read::Linearizable).await?.index) }
        };
        let reading = stream::iter(0..self.groups.count()).map(index_of).buffered(GROUPS_AT_ONCE);
        reading.try_collect().await.map_err(unavailable)
    }

    /// Reads all these rows at the same time.
    pub(super) async fn look_up(&mut self, rows: Vec<RowAddress>) -> Result<RowValues, Failure> {
        let mut lookups = Vec::new();
        for row in &rows {
            let client = self.groups.client(row.group).map_err(unavailable)?;
            let read = self.confirmed.get(&row.group).copied().map_or(Read::Linearizable, Read::AtLeast);
            lookups.push((self.queries.value_of)(client, row.packed_key.clone(), read));
        }
        let answers = try_join_all(lookups).await.map_err(unavailable)?;

        let mut values = RowValues::new();
        for (row, answered) in rows.into_iter().zip(answers) {
            self.confirmed.insert(row.group, answered.index);
            values.insert(row.key, answered.answer);
        }
        Ok(values)
    }
}
