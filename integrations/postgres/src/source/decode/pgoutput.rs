//! The messages of `pgoutput` in version 1 of its protocol, with values as text.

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
    /// The name and the type's OID of each value in the next rows.
    Columns(Vec<(String, u32)>),
    /// A change of the source's table.
    Change(TableChange<'a>),
    /// It is about another table, or of no concern.
    Other,
}

/// A change of a table.
#[derive(Debug, PartialEq, Eq)]
pub enum TableChange<'a> {
    /// An insert, an update or a delete.
    Row {
        /// The old row.
        before: Option<Values<'a>>,
        /// The new row.
        after: Option<Values<'a>>,
    },
    /// All rows are gone.
    Truncate,
    /// An update or a delete without its whole old row.
    Incomplete,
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

/// Decodes a message for the source of the table with this OID.
pub fn message(mut bytes: &[u8], table: u32) -> Result<Message<'_>, Malformed> {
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
            let has_table =
                take(input, count.saturating_mul(4))?.chunks(4).any(|oid| oid == table.to_be_bytes());
            if has_table { Message::Change(TableChange::Truncate) } else { Message::Other }
        }
        tag @ (b'R' | b'I' | b'U' | b'D') => match (input.try_get_u32()? == table, tag) {
            (false, _) => Message::Other,
            (true, b'R') => Message::Columns(columns(input)?),
            (true, _) => Message::Change(row_change(tag, input)?),
        },
        // A commit, the origin of a transaction, and the name of a type.
        b'C' | b'O' | b'Y' => Message::Other,
        _ => return Err(Malformed("has an unknown kind")),
    })
}

fn columns(input: &mut &[u8]) -> Result<Vec<(String, u32)>, Malformed> {
    let _schema = name(input)?;
    let _table = name(input)?;
    let _replica_identity = input.try_get_u8()?;
    let mut columns = Vec::new();
    for _ in 0..input.try_get_u16()? {
        let _flags = input.try_get_u8()?;
        columns.push((name(input)?.to_owned(), input.try_get_u32()?));
        let _type_modifier = input.try_get_i32()?;
    }
    Ok(columns)
}

/// A letter stands before each row: `N` for a new one, `O` for an old one, and `K` for only its key.
fn row_change<'a>(tag: u8, input: &mut &'a [u8]) -> Result<TableChange<'a>, Malformed> {
    let unknown = Malformed("has an unknown kind of row");
    Ok(match (tag, input.try_get_u8()?) {
        (b'I', b'N') => TableChange::Row { before: None, after: Some(values(input, &[])?) },
        (b'D', b'O') => TableChange::Row { before: Some(values(input, &[])?), after: None },
        (b'U', b'O') => {
            let before = values(input, &[])?;
            if input.try_get_u8()? != b'N' {
                return Err(unknown);
            }
            TableChange::Row { after: Some(values(input, &before)?), before: Some(before) }
        }
        (b'U', b'N' | b'K') | (b'D', b'K') => TableChange::Incomplete,
        _ => return Err(unknown),
    })
}

/// A large (TOAST) value that an update has not changed is only in the `old` row.
fn values<'a>(input: &mut &'a [u8], old: &[Option<&'a str>]) -> Result<Values<'a>, Malformed> {
    let count = usize::from(input.try_get_u16()?);
    let mut values = Vec::with_capacity(count.min(input.len()));
    for index in 0..count {
        values.push(match input.try_get_u8()? {
            b'n' => None,
            b't' => Some(text(counted(input)?)?),
            b'u' => Some(old.get(index).copied().flatten().ok_or(Malformed("lacks a large value"))?),
            _ => return Err(Malformed("has an unknown kind of value")),
        });
    }
    Ok(values)
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> Result<&'a [u8], Malformed> {
    input.split_off(..length).ok_or(TOO_SHORT)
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
        assert_eq!(message(UPDATE, 7), Ok(Message::Change(TableChange::Row { before, after })));
        assert_eq!(message(UPDATE, 8), Ok(Message::Other));
    }

    #[test]
    fn no_beginning_of_a_message_passes_for_a_whole_one() {
        for length in 0..UPDATE.len() {
            assert_eq!(message(&UPDATE[..length], 7), Err(TOO_SHORT));
        }
    }
}
