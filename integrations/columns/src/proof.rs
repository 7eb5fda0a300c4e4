//! Proves that a table which was made anew, from a dump or as a copy, has all that a source has written.
//!
//! A *source* is one shard of a feed. A table that was made anew keeps its [`Identity`](crate::Identity), however old its rows are. So each
//! batch also stores a *note*: the table's id, which no dump carries, and one of the rows that the batch has written. A batch is atomic, so
//! a table with that row has the whole batch. The row is looked for only if the id has changed, because users may prune rows.
//!
//! The note is a row of `lovebird_cursors`. It includes the cursor that it was written with, because an earlier release moves the cursor
//! without renewing the note. **Databases store its text.**

use std::fmt;
use std::time::{Duration, SystemTime};

use lovebird_feeds::{Batch, Cursor};

use crate::names::{FEED, INDEX, ROW, SHARD, TIME};
use crate::rows::rfc_3339;
use crate::{Dialect, Item, Misfit, Rows, Table};

const DAY_MICROS: u64 = 86_400_000_000;

/// What a source has noted about its last batch.
#[derive(Debug)]
pub struct Proof {
    /// The id of the table. `None` before the first note.
    table_id: Option<String>,
    /// The identity of the log for which the first note was written. Items that come from a state of that log get the `_time` 0.
    first_log: u64,
    last: Last,
    /// Whether the note was written with the source's present cursor. Otherwise `last` is a guess from that cursor.
    is_current: bool,
}

/// The last change of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Last {
    /// The source has never written a row, so any table has all of them.
    Nothing,
    /// No row shows the change, because it was a delete.
    Unknown,
    /// Nobody has noted the change, but any row of the shard with this log index shows it. 0 needs no row.
    Index(u64),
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
    const PREFIX: &'static str = "last row of ";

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

    /// The proof before a batch, from the stored note. A note is ignored if the source has no cursor, because it is a leftover then.
    pub fn before(batch: &Batch<Item>, noted: Option<&str>) -> Proof {
        match batch.after {
            Some(cursor) => Proof::at(cursor, noted),
            None => Proof {
                table_id: None,
                first_log: batch.cursor.position().log(),
                last: if batch.is_beginning { Last::Nothing } else { Last::Index(0) },
                is_current: true,
            },
        }
    }

    /// The proof for a source with this cursor and this stored note.
    pub(crate) fn at(cursor: Cursor, noted: Option<&str>) -> Proof {
        let position = cursor.position();
        let guess = Last::Index(position.index());
        let Some(proof) = noted.and_then(Proof::parse) else {
            return Proof { table_id: None, first_log: position.log(), last: guess, is_current: false };
        };
        let noted_cursor = noted.and_then(|text| text.split(' ').skip_while(|word| *word != "at").nth(1));
        if noted_cursor == Some(&cursor.to_string()) {
            return proof;
        }
        Proof { last: guess, is_current: false, ..proof }
    }

    /// Parses a stored note. The words after the last change, such as the cursor, are ignored.
    pub(crate) fn parse(noted: &str) -> Option<Proof> {
        let mut words = noted.split(' ');
        let table_id = Some(words.next()?.to_owned());
        let first_log = u64::from_str_radix(words.next()?, 16).ok()?;
        let last = match words.next()? {
            "nothing" => Last::Nothing,
            "index" => Last::Index(words.next()?.parse().ok()?),
            "record" => {
                Last::Record { index: words.next()?.parse().ok()?, micros: words.next()?.parse().ok()? }
            }
            "key" => Last::Key {
                index: words.next()?.parse().ok()?,
                hex_row: words.next().filter(|hex| hex.bytes().all(|it| it.is_ascii_hexdigit()))?.to_owned(),
            },
            _ => Last::Unknown,
        };
        Some(Proof { table_id, first_log, last, is_current: true })
    }

    /// Whether the source has never written a row.
    pub fn is_empty(&self) -> bool {
        self.last == Last::Nothing
    }

    /// Whether the note was written with the source's present cursor, and for the table with this id.
    pub fn is_up_to_date(&self, table_id: &str) -> bool {
        self.is_current && self.table_id.as_deref() == Some(table_id)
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
        let is_made_anew = self.table_id.as_ref().is_some_and(|noted| noted != table_id);
        if batch.is_beginning || batch.follows_gap || !is_made_anew {
            return None;
        }
        let condition = match &self.last {
            Last::Nothing | Last::Index(0) => return None,
            Last::Index(index) => format!("{SHARD} = {} AND {INDEX} = {index}", batch.source.group()),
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

    /// The last records before a cursor may have had no items. So if `last` is a guess, this query asks a trusted table for a
    /// better one. `$1` is the feed's name. A mirror cannot answer, because it does not show whether a delete came later.
    pub fn last_index_query(&self, table: &Table, batch: &Batch<Item>) -> Option<String> {
        let cursor = batch.after.filter(|_| !self.is_current && !table.is_mirror())?;
        Some(format!(
            "SELECT CAST(coalesce(max({INDEX}), 0) AS bigint) FROM {} WHERE {FEED} = $1 AND {SHARD} = {} AND {INDEX} <= {}",
            table.name(),
            batch.source.group(),
            cursor.position().index()
        ))
    }

    /// Takes the answer to [`Proof::last_index_query`].
    pub fn set_last_index(&mut self, index: i64) {
        self.last = Last::Index(index.try_into().unwrap_or(0));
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

    /// The text of the note to store with a batch.
    pub fn note_after(&self, table_id: &str, batch: &Batch<Item>, rows: &Rows<'_>) -> String {
        let may_delete = !rows.deleted.is_empty() || batch.is_beginning || batch.follows_gap;
        let last = match &rows.last {
            Some(last) => last.clone(),
            None if may_delete && !self.is_empty() => Last::Unknown,
            None => self.last.clone(),
        };
        let table_id = Some(table_id.to_owned());
        let proof = Proof { table_id, first_log: self.first_log, last, is_current: true };
        format!("{proof} at {}", batch.cursor)
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:016x} ", self.table_id.as_deref().unwrap_or_default(), self.first_log)?;
        match &self.last {
            Last::Nothing => write!(f, "nothing"),
            Last::Unknown => write!(f, "unknown"),
            Last::Index(index) => write!(f, "index {index}"),
            Last::Record { index, micros } => write!(f, "record {index} {micros}"),
            Last::Key { index, hex_row } => write!(f, "key {index} {hex_row}"),
        }
    }
}
