//! Proves that a table which was made anew, from a dump or as a copy, has all that a source has written.
//!
//! Such a table brings its [`Identity`](crate::Identity) along, however old it is. So each batch also notes which table
//! it has met, by an id that no dump carries, and one of the rows that it has written. A batch is atomic, so a table
//! with that row has the whole batch. The row is looked for only if the id has changed, because users may prune rows.
//!
//! The note is a row of `lovebird_cursors`. **Databases store its text.**

use std::fmt;
use std::time::{Duration, SystemTime};

use lovebird_feeds::Batch;

use crate::names::{FEED, INDEX, ROW, SHARD, TIME};
use crate::rows::rfc_3339;
use crate::{Dialect, Item, Misfit, Rows, Table};

const DAY_MICROS: u64 = 86_400_000_000;

/// What a source has noted about its last batch.
#[derive(Debug)]
pub struct Proof {
    /// The id of the table. `None` before the first note.
    table_id: Option<String>,
    /// The identity of the log whose states have the `_time` 0.
    first_log: u64,
    last: Last,
}

/// The last change of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Last {
    /// The source has never written a row, so any table has all of them.
    Nothing,
    /// No row shows the change. It was a delete, or an earlier release has made it.
    Unknown,
    Record {
        index: u64,
        micros: u64,
    },
    Key {
        index: u64,
        hex_row: String,
    },
}

impl Proof {
    /// Begins the keys of the notes. The name of a source follows.
    pub const PREFIX: &'static str = "last row of ";

    /// The key of a source's note.
    pub fn key(feed: &str, shard: u32) -> String {
        format!("{}{feed}/{shard}", Proof::PREFIX)
    }

    /// The statement after which all sources of a feed accept the table as it is.
    pub(crate) fn waiver_of_feed(feed: &str) -> String {
        let prefix = format!("{}{feed}/", Proof::PREFIX);
        let length = prefix.chars().count();
        format!(
            "DELETE FROM lovebird_cursors WHERE substr(source, 1, {length}) = '{}'",
            prefix.replace('\'', "''")
        )
    }

    /// The statement after which one source accepts the table as it is.
    pub(crate) fn waiver(feed: &str, shard: u32) -> String {
        format!(
            "DELETE FROM lovebird_cursors WHERE source = '{}'",
            Proof::key(feed, shard).replace('\'', "''")
        )
    }

    /// What holds before a batch. A note without a cursor is a leftover.
    pub fn before(batch: &Batch<Item>, noted: Option<&str>) -> Proof {
        let is_first = batch.after.is_none() && batch.is_beginning;
        noted.filter(|_| batch.after.is_some()).and_then(Proof::parse).unwrap_or(Proof {
            table_id: None,
            first_log: batch.after.unwrap_or(batch.cursor).position().log(),
            last: if is_first { Last::Nothing } else { Last::Unknown },
        })
    }

    /// Ignores any further words.
    pub fn parse(noted: &str) -> Option<Proof> {
        let mut words = noted.split(' ');
        let table_id = Some(words.next()?.to_owned());
        let first_log = u64::from_str_radix(words.next()?, 16).ok()?;
        let last = match words.next()? {
            "nothing" => Last::Nothing,
            "record" => {
                Last::Record { index: words.next()?.parse().ok()?, micros: words.next()?.parse().ok()? }
            }
            "key" => Last::Key {
                index: words.next()?.parse().ok()?,
                hex_row: words.next().filter(|hex| hex.bytes().all(|it| it.is_ascii_hexdigit()))?.to_owned(),
            },
            _ => Last::Unknown,
        };
        Some(Proof { table_id, first_log, last })
    }

    /// Whether the source has never written a row.
    pub fn is_empty(&self) -> bool {
        self.last == Last::Nothing
    }

    /// Whether the source has last met this very table.
    pub fn is_of(&self, table_id: &str) -> bool {
        self.table_id.as_deref() == Some(table_id)
    }

    /// The `_time` of the items of a state, which have no time of their own.
    ///
    /// After a restore, another state can have the log index of an earlier one. So the states of each further log get
    /// their own time within the first day of 1970. Only a reset brings a feed to such a state.
    pub(crate) fn state_time(&self, batch: &Batch<Item>) -> SystemTime {
        let log = batch.cursor.position().log();
        if log == self.first_log || !batch.cursor.is_after_reset() {
            return SystemTime::UNIX_EPOCH;
        }
        SystemTime::UNIX_EPOCH + Duration::from_micros(1 + log % (DAY_MICROS - 1))
    }

    /// If the table was made anew, a query that must return a row before the batch may write. `$1` is the feed's name.
    pub fn query(&self, table: &Table, table_id: &str, batch: &Batch<Item>) -> Option<String> {
        if batch.is_beginning || batch.follows_gap || self.table_id.is_none() || self.is_of(table_id) {
            return None;
        }
        let condition = match &self.last {
            Last::Nothing => return None,
            Last::Unknown => "1 = 0".to_owned(),
            Last::Record { index, micros } => {
                let time = rfc_3339(SystemTime::UNIX_EPOCH + Duration::from_micros(*micros));
                format!("{SHARD} = {} AND {INDEX} = {index} AND {TIME} = '{time}'", batch.source.group())
            }
            Last::Key { index, hex_row } => match table.dialect {
                Dialect::Postgres => format!("{ROW} = decode('{hex_row}', 'hex') AND {INDEX} = {index}"),
                Dialect::Sqlite => format!("{ROW} = x'{hex_row}' AND {INDEX} = {index}"),
            },
        };
        Some(format!("SELECT 1 FROM {} WHERE {FEED} = $1 AND {condition} LIMIT 1", table.name()))
    }

    /// Why the source stops if [`Proof::query`] returns no row.
    pub fn failure(table: &Table, feed: &str, shard: u32) -> Misfit {
        Misfit::TableBehind {
            table: table.name().to_owned(),
            shard,
            from: table.refill_from(),
            remedy: Proof::waiver(feed, shard),
        }
    }

    /// What holds after a batch. Its text is the new note.
    pub fn after(&self, table_id: &str, batch: &Batch<Item>, rows: &Rows<'_>) -> Proof {
        let may_delete = !rows.deleted.is_empty() || batch.is_beginning || batch.follows_gap;
        let last = match &rows.last {
            Some(last) => last.clone(),
            None if may_delete && !self.is_empty() => Last::Unknown,
            None => self.last.clone(),
        };
        Proof { table_id: Some(table_id.to_owned()), first_log: self.first_log, last }
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:016x} ", self.table_id.as_deref().unwrap_or_default(), self.first_log)?;
        match &self.last {
            Last::Nothing => write!(f, "nothing"),
            Last::Unknown => write!(f, "unknown"),
            Last::Record { index, micros } => write!(f, "record {index} {micros}"),
            Last::Key { index, hex_row } => write!(f, "key {index} {hex_row}"),
        }
    }
}
