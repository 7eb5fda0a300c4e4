//! The messages of `pgoutput` in version 1 of its protocol, with values as text, and the rows of the copy.

use std::time::{Duration, SystemTime};

use bytes::{Buf, TryGetError};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The values of a row as text. `None` is NULL.
pub type Values<'a> = Vec<Option<&'a str>>;

/// What a source needs to know of a message.
#[derive(Debug, PartialEq, Eq)]
pub enum Message<'a> {
    /// A committed transaction follows.
    Begin(Transaction),
    /// The content of a call of `pg_logical_emit_message`.
    Logical(&'a [u8]),
    /// The OID of a table, and the columns of its next rows.
    Columns(u32, Vec<SentColumn>),
    /// A change of the source's table.
    Change(TableChange<'a>),
    /// It is about another table, or of no concern.
    Other,
}

/// A change of a table.
#[derive(Debug, PartialEq, Eq)]
pub enum TableChange<'a> {
    /// The OID of a table, and what has happened to one of its rows.
    Row(u32, RowEdit<'a>),
    /// All rows of the tables with these OIDs are gone.
    Truncate(Vec<u32>),
}

/// An insert, an update or a delete.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RowEdit<'a> {
    /// The old row.
    pub before: Option<Values<'a>>,
    /// The new row.
    pub after: Option<Values<'a>>,
    /// Whether `before` holds only for the columns of the replica identity.
    pub(crate) has_only_identity: bool,
    /// The places of the large (TOAST) values that `after` lacks, because the update has not changed them.
    pub(crate) unchanged: Vec<usize>,
    /// The places of the values that are not UTF-8, in either row. Each ends before its first wrong byte.
    pub(crate) garbled: Vec<usize>,
}

impl<'a> RowEdit<'a> {
    /// The newest version of the row.
    pub(crate) fn row(&self) -> &[Option<&'a str>] {
        self.after.as_deref().or(self.before.as_deref()).unwrap_or_default()
    }
}

/// A column for which rows have a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentColumn {
    pub(crate) name: String,
    pub(crate) type_oid: u32,
    /// Whether updates and deletes tell its old value.
    pub(crate) is_in_identity: bool,
}

/// Identifies a transaction, even among those of a restored server. **This is a data format.**
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// The beginning of its commit in the WAL.
    pub(crate) commit_lsn: u64,
    /// The time of its commit, since [`postgres_epoch`].
    pub(crate) time_us: i64,
    pub(crate) xid: u32,
}

/// The bytes are no message of `pgoutput`.
#[derive(Debug, PartialEq, Eq, Error)]
#[error("PostgreSQL has sent a message that {0}")]
pub struct Malformed(&'static str);

const TOO_SHORT: Malformed = Malformed("ends early");

impl From<TryGetError> for Malformed {
    fn from(_: TryGetError) -> Malformed {
        TOO_SHORT
    }
}

/// The beginning of the year 2000.
pub(crate) fn postgres_epoch() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(946_684_800)
}

impl Transaction {
    pub(crate) fn time(self) -> SystemTime {
        postgres_epoch() + Duration::from_micros(self.time_us.try_into().unwrap_or(0))
    }
}

/// What the first bytes of a message tell.
pub(crate) enum Outline {
    /// Rows of the table with this OID follow the first [`CHANGE_HEAD_BYTES`].
    Rows(u32),
    Logical,
    Other,
}

/// A letter and an OID.
pub(crate) const CHANGE_HEAD_BYTES: usize = 5;

pub(crate) fn outline(mut head: &[u8]) -> Outline {
    match (head.try_get_u8(), head.try_get_u32()) {
        (Ok(b'I' | b'U' | b'D'), Ok(oid)) => Outline::Rows(oid),
        (Ok(b'M'), _) => Outline::Logical,
        _ => Outline::Other,
    }
}

/// Decodes the row of a query as an insert. NULL has the length -1.
pub(crate) fn selected_row(mut bytes: &[u8]) -> Result<RowEdit<'_>, Malformed> {
    let mut edit = RowEdit::default();
    let count = usize::from(bytes.try_get_u16()?);
    let mut values = Vec::with_capacity(count);
    for place in 0..count {
        values.push(match bytes.try_get_i32()?.try_into() {
            Ok(length) => Some(value(take(&mut bytes, length)?, place, &mut edit.garbled)),
            Err(_) => None,
        });
    }
    edit.after = Some(values);
    Ok(edit)
}

/// Decodes a message for the source of the table with this OID. With `None`, all tables are its partitions.
pub fn message(mut bytes: &[u8], table: Option<u32>) -> Result<Message<'_>, Malformed> {
    let input = &mut bytes;
    Ok(match input.try_get_u8()? {
        b'B' => Message::Begin(Transaction {
            commit_lsn: input.try_get_u64()?,
            time_us: input.try_get_i64()?,
            xid: input.try_get_u32()?,
        }),
        b'M' => {
            let _flags_and_lsn = take(input, 9)?;
            let _prefix = name(input)?;
            Message::Logical(counted(input)?)
        }
        b'T' => {
            let count = input.try_get_u32()? as usize;
            let _options = input.try_get_u8()?;
            let (oids, _) = take(input, count.saturating_mul(4))?.as_chunks();
            let oids: Vec<u32> = oids.iter().copied().map(u32::from_be_bytes).collect();
            let has_table = table.is_none_or(|table| oids.contains(&table));
            if has_table { Message::Change(TableChange::Truncate(oids)) } else { Message::Other }
        }
        tag @ (b'R' | b'I' | b'U' | b'D') => match input.try_get_u32()? {
            oid if table.is_some_and(|table| table != oid) => Message::Other,
            oid if tag == b'R' => Message::Columns(oid, columns(input)?),
            oid => Message::Change(TableChange::Row(oid, row_edit(tag, input)?)),
        },
        // A commit, the origin of a transaction, and the name of a type.
        b'C' | b'O' | b'Y' => Message::Other,
        _ => return Err(Malformed("has an unknown kind")),
    })
}

fn columns(input: &mut &[u8]) -> Result<Vec<SentColumn>, Malformed> {
    let _schema = name(input)?;
    let _table = name(input)?;
    let _replica_identity = input.try_get_u8()?;
    let mut columns = Vec::new();
    for _ in 0..input.try_get_u16()? {
        let is_in_identity = input.try_get_u8()? & 1 == 1;
        columns.push(SentColumn {
            name: name(input)?.to_owned(),
            type_oid: input.try_get_u32()?,
            is_in_identity,
        });
        let _type_modifier = input.try_get_i32()?;
    }
    Ok(columns)
}

/// A letter stands before each row: `N` for a new one, `O` for an old one, and `K` for only its replica identity.
fn row_edit<'a>(tag: u8, input: &mut &'a [u8]) -> Result<RowEdit<'a>, Malformed> {
    let unknown = Malformed("has an unknown kind of row");
    let letter = input.try_get_u8()?;
    let mut edit = RowEdit { has_only_identity: tag != b'I' && letter != b'O', ..RowEdit::default() };
    let first = values(input, &[], &mut edit)?;
    match (tag, letter) {
        (b'I', b'N') => edit.after = Some(first),
        (b'D', b'O' | b'K') => edit.before = Some(first),
        // PostgreSQL leaves out the old identity if it has not changed, unless it has a large value.
        (b'U', b'N') => {
            edit.before = Some(first.clone());
            edit.after = Some(first);
        }
        (b'U', b'O' | b'K') => {
            if input.try_get_u8()? != b'N' {
                return Err(unknown);
            }
            edit.after = Some(values(input, &first, &mut edit)?);
            edit.before = Some(first);
        }
        _ => return Err(unknown),
    }
    if !edit.has_only_identity && !edit.unchanged.is_empty() {
        return Err(Malformed("lacks a large value"));
    }
    Ok(edit)
}

/// Takes a large value that an update has not changed from the `old` row. If that lacks it too, notes its place.
fn values<'a>(
    input: &mut &'a [u8],
    old: &[Option<&'a str>],
    edit: &mut RowEdit<'_>,
) -> Result<Values<'a>, Malformed> {
    let count = usize::from(input.try_get_u16()?);
    let mut values = Vec::with_capacity(count.min(input.len()));
    for index in 0..count {
        let [kind, rest @ ..] = *input else { return Err(TOO_SHORT) };
        *input = rest;
        values.push(match kind {
            b'n' => None,
            b't' => Some(value(counted(input)?, index, &mut edit.garbled)),
            b'u' => {
                let value = old.get(index).copied().flatten();
                if value.is_none() {
                    edit.unchanged.push(index);
                }
                value
            }
            _ => return Err(Malformed("has an unknown kind of value")),
        });
    }
    Ok(values)
}

fn value<'a>(bytes: &'a [u8], place: usize, garbled: &mut Vec<usize>) -> &'a str {
    str::from_utf8(bytes).unwrap_or_else(|_| {
        garbled.push(place);
        bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid())
    })
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> Result<&'a [u8], Malformed> {
    let Some((taken, rest)) = input.split_at_checked(length) else { return Err(TOO_SHORT) };
    *input = rest;
    Ok(taken)
}

fn counted<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let length = input.try_get_u32()?;
    take(input, length as usize)
}

fn name<'a>(input: &mut &'a [u8]) -> Result<&'a str, Malformed> {
    let length = input.iter().position(|byte| *byte == 0).ok_or(TOO_SHORT)?;
    text(&take(input, length + 1)?[..length])
}

fn text(bytes: &[u8]) -> Result<&str, Malformed> {
    str::from_utf8(bytes).map_err(|_| Malformed("has a text that is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const UPDATE: &[u8] = b"U\0\0\0\x07O\0\x02t\0\0\0\x011t\0\0\0\x05largeN\0\x02nu";

    #[test]
    fn an_update_takes_an_unchanged_large_value_from_its_old_row() {
        let before = Some(vec![Some("1"), Some("large")]);
        let after = Some(vec![None, Some("large")]);
        let edit = RowEdit { before, after, ..RowEdit::default() };
        assert_eq!(message(UPDATE, Some(7)), Ok(Message::Change(TableChange::Row(7, edit))));
        assert_eq!(message(UPDATE, Some(8)), Ok(Message::Other));
    }

    #[test]
    fn an_old_key_completes_only_its_own_columns() {
        let update = b"U\0\0\0\x07K\0\x02t\0\0\0\x05largenN\0\x02uu";
        let row = Some(vec![Some("large"), None]);
        let edit = RowEdit {
            before: row.clone(),
            after: row,
            has_only_identity: true,
            unchanged: vec![1],
            garbled: Vec::new(),
        };
        assert_eq!(message(update, None), Ok(Message::Change(TableChange::Row(7, edit))));
    }

    #[test]
    fn no_beginning_of_a_message_passes_for_a_whole_one() {
        for length in 0..UPDATE.len() {
            assert_eq!(message(&UPDATE[..length], Some(7)), Err(TOO_SHORT));
        }
    }
}
