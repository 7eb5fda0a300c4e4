//! Reads the compacted changelog in a client.

use std::fmt;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream, SelectAll};
use lovebird_core::client::Client;
use lovebird_core::client::subscription::reader::{Item, Reader};
use lovebird_core::error::{Cause, QueryError, SubscribeError};
use lovebird_core::format::codec::{CodecError, Data};
use lovebird_core::format::position::Position;
use lovebird_core::format::reply::replies;
use lovebird_core::ports::transport::Read;
use lovebird_core::service::encoding::Values;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::client::other_types;
use super::query::PAGE_BYTES;
use super::{Change, Query, Table, TableKey};

/// Follows a table: its live rows, and then each change, without a gap or a repeat. The changes of one group keep their order. If a row is
/// deleted before the reader has reached it, the reader gets only the delete.
///
/// Like a subscription, it does not hold the log. A [feed](super::changes) does.
#[must_use = "nothing is read before a call of `next`"]
pub struct Changelog<K, V> {
    pieces: SelectAll<BoxStream<'static, Result<Piece<K, V>>>>,
    bookmark: Bookmark,
    is_caught_up: Vec<bool>,
}

/// A place in a [`Changelog`]. Store it with serde, together with the effects of the changes before it. The default is the beginning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark(Vec<Option<Place>>);

/// How far a reader has come in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Place {
    /// The reader has the changes up to this log index. While this is before `base`, it scans.
    after: u64,
    /// The reader follows the log from here.
    base: Position,
    /// The records up to here may have taken rows out of the scan. So the reader needs exactly these records, even after a restore.
    needed: Position,
}

struct Piece<K, V> {
    group: usize,
    changes: Vec<Change<K, V>>,
    place: Place,
    is_caught_up: bool,
}

type Result<T, E = ChangelogError> = std::result::Result<T, E>;

/// Why a [`Changelog`] has no next piece.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ChangelogError {
    /// No reachable node has the next changes any more.
    #[error(
        "the log no longer has the next changes: drop your copy of the table, and begin without a bookmark"
    )]
    Purged,
    /// The table was restored or created again, or the bookmark belongs to another table.
    #[error(
        "the reader's place is in another log, as after a restore: drop your copy of the table, and begin without a bookmark"
    )]
    OtherLog,
    /// The rows could not be read.
    #[error(transparent)]
    Query(#[from] QueryError),
    /// The log could not be followed.
    #[error(transparent)]
    Subscribe(SubscribeError),
}

impl<K: TableKey, V: Data> Changelog<K, V> {
    pub(super) fn new(groups: Vec<Client<Table<K, V>>>, mut bookmark: Bookmark) -> Self {
        let is_caught_up = vec![false; groups.len()];
        if bookmark.0.is_empty() {
            bookmark.0.resize(groups.len(), None);
        }
        let pieces = groups.into_iter().zip(&bookmark.0).enumerate().map(|(number, (client, place))| {
            let group = GroupReader { number, client, place: *place, end: None, log: None };
            stream::unfold(group, |mut group| async move { Some((group.next().await, group)) }).boxed()
        });
        Changelog { pieces: pieces.collect(), bookmark, is_caught_up }
    }

    /// Waits for the next piece: up to about 1 MiB of changes of one group. A piece never ends within a step. It is empty if only the
    /// bookmark or [`Changelog::is_caught_up`] may have changed.
    ///
    /// # Errors
    /// If this fails or you drop the future, nothing is skipped: a later call tries the same piece again.
    pub async fn next(&mut self) -> Result<Vec<Change<K, V>>> {
        if self.bookmark.0.len() != self.is_caught_up.len() {
            return Err(ChangelogError::OtherLog);
        }
        let piece = self.pieces.next().await.expect("a table has a group, whose stream never ends");
        let Piece { group, changes, place, is_caught_up } = piece?;
        self.bookmark.0[group] = Some(place);
        self.is_caught_up[group] = is_caught_up;
        Ok(changes)
    }

    /// Whether the changes so far add up to the whole table, with all writes from before the first call of `next`. It then stays true.
    pub fn is_caught_up(&self) -> bool {
        !self.is_caught_up.contains(&false)
    }

    /// The place after the last piece. [`TableClient::changes_after`](super::TableClient::changes_after) continues there.
    pub fn bookmark(&self) -> Bookmark {
        self.bookmark.clone()
    }
}

struct GroupReader<K, V> {
    number: usize,
    client: Client<Table<K, V>>,
    place: Option<Place>,
    /// The log's end when this reader began.
    end: Option<Position>,
    log: Option<Reader>,
}

impl<K: TableKey, V: Data> GroupReader<K, V> {
    async fn next(&mut self) -> Result<Piece<K, V>> {
        let (changes, place) = match self.place {
            Some(place) if self.end.is_some() && place.after < place.base.index() => {
                scan(&self.client, place).await?
            }
            Some(place) if self.end.is_some() => self.follow(place).await?,
            stored => {
                let end = end_of_log(&self.client, stored.map(|place| place.needed)).await?;
                self.end = Some(end);
                (Vec::new(), stored.unwrap_or(Place { after: 0, base: end, needed: end }))
            }
        };
        self.place = Some(place);
        let is_caught_up = place.after >= place.needed.index().max(self.end.map_or(0, Position::index));
        Ok(Piece { group: self.number, changes, place, is_caught_up })
    }

    async fn follow(&mut self, place: Place) -> Result<(Vec<Change<K, V>>, Place)> {
        // An error drops the reader, which may be ahead of `place` by then.
        let mut log = self.log.take().unwrap_or_else(|| {
            // An empty log has no identity yet.
            let reader = self.client.reader().with_outputs();
            if place.base.index() == 0 { reader } else { reader.after(place.base) }
        });
        let mut next = match log.next().await {
            Ok(Item::Record(record)) => Some(record),
            Ok(Item::State { .. }) | Err(SubscribeError::Purged { .. }) => {
                return Err(ChangelogError::Purged);
            }
            Err(SubscribeError::OtherCluster { .. }) => return Err(ChangelogError::OtherLog),
            Err(error) => return Err(ChangelogError::Subscribe(error)),
        };
        let (mut changes, mut bytes) = (Vec::new(), 0);
        while let Some(record) = next {
            let failed = |CodecError(reason, ..)| {
                ChangelogError::Subscribe(SubscribeError::Codec { index: record.index, reason })
            };
            bytes += record.events.len();
            for event in replies(record.events) {
                changes.push(Values::<Table<K, V>>::decode_reply(event).map_err(failed)?);
            }
            next = if bytes < PAGE_BYTES { log.next_arrived() } else { None };
        }
        let base = log.position().expect("the reader has returned a record");
        if base.log() != place.needed.log() {
            end_of_log(&self.client, Some(place.needed)).await?;
        }
        self.log = Some(log);
        let needed = if base.index() < place.needed.index() { place.needed } else { base };
        Ok((changes, Place { after: base.index(), base, needed }))
    }
}

async fn scan<K: TableKey, V: Data>(
    client: &Client<Table<K, V>>,
    place: Place,
) -> Result<(Vec<Change<K, V>>, Place)> {
    let base = place.base.index();
    let answer = client.query(Query::changed(place.after, base), Read::Linearizable).await?.answer;
    let needed = end_of_log(client, Some(place.needed)).await?;
    let rows = answer.rows().map_err(other_types)?;
    let after = rows.last().filter(|_| answer.more).map_or(base, |row| row.version);
    let changes = rows.into_iter().map(|row| Change::new(row.key, Some(row.value)));
    Ok((changes.collect(), Place { after, needed, ..place }))
}

/// The present end of the log. Fails unless this log continues `known`.
async fn end_of_log<K: TableKey, V: Data>(
    client: &Client<Table<K, V>>,
    known: Option<Position>,
) -> Result<Position> {
    let ask = || client.backlog(known.map_or(0, Position::index), true);
    let mut log = ask().await;
    if log.is_err() {
        // A query waits for a leader, and its error has a cause.
        client.query(Query::changed(0, 0), Read::Linearizable).await?;
        log = ask().await;
    }
    let log =
        log.map_err(|reason| QueryError::Unavailable { reason, cause: Cause::Temporary, applied: None })?;
    let continues = |known: Position| {
        known.index() == 0 || known.log() == log.end.log() || log.time_ns == Some(known.time_ns())
    };
    match known {
        Some(known) if !continues(known) && !client.is_restored_at(known).await => {
            Err(ChangelogError::OtherLog)
        }
        _ => Ok(log.end),
    }
}

impl<K, V> fmt::Debug for Changelog<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changelog").field("bookmark", &self.bookmark).finish_non_exhaustive()
    }
}
