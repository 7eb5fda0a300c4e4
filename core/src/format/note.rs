//! A *note* says what does not fit into the [`Number`](super::record::Number) of a record with a key. **This is a data format.**
//!
//! A note has 16 bytes in little-endian order. A kind uses only its own fields, and a node ignores a kind that it does not know.
//!
//! | offset | bytes | field | kinds |
//! |---:|---:|---|---|
//! | 0 | 1 | the kind: 1 key, 2 item, 3 request, 4 close | all |
//! | 1 | 1 | whether the batch keeps its replies | item |
//! | 2 | 2 | more of the key's hash | key, item |
//! | 4 | 4 | the time that the key carries, or the hash of the request | key, item; request |
//! | 8 | 2 | the place in the batch | item |
//! | 12 | 4 | the beginning of the batch's name (`session::batch_name`) | item |
//! | 8 | 8 | the session | close |
//!
//! Release 0.2.4 knows no notes, and a record without its note is one that this release understands. So notes travel [apart](split) from
//! their records, subscribers never get them, and they enter the log only from version 9 of the library's rules on.

use bytes::{Bytes, BytesMut};

use super::entry::Entry;
use super::record::{RecordRef, records_in};
use super::restored::with_body;

/// Length of a note.
pub const NOTE_BYTES: usize = 16;

/// Apart from its record, a note follows the position of that record in its batch.
const POSITION_BYTES: usize = size_of::<u32>();

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    /// The record is a command with a [key](super::once).
    Key(KeyNote),
    /// The record is one of the commands that share a key.
    Item(KeyNote, Item),
    /// The record is a command with a numbered key, which is bound to the request with this hash.
    Request(u32),
    /// The record is an opening that closes this session instead.
    Close(u64),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyNote {
    /// Never 0, which stands for a key that came without a note.
    pub(crate) more_hash: u16,
    /// The second since the Unix epoch that the key carries, or 0.
    pub(crate) stamp: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    /// The position of the command in its whole request.
    pub(crate) place: u16,
    pub(crate) keeps_replies: bool,
    /// Finds the session that holds this batch, if an earlier attempt came before version 9.
    pub(crate) name_prefix: u32,
}

impl Note {
    pub(crate) fn encode(self) -> [u8; NOTE_BYTES] {
        let of_key = |key: KeyNote| u64::from(key.more_hash) << 16 | u64::from(key.stamp) << 32;
        let [low, high] = match self {
            Note::Key(key) => [1 | of_key(key), 0],
            Note::Item(key, item) => [
                2 | u64::from(item.keeps_replies) << 8 | of_key(key),
                u64::from(item.place) | u64::from(item.name_prefix) << 32,
            ],
            Note::Request(hash) => [3 | u64::from(hash) << 32, 0],
            Note::Close(session) => [4, session],
        };
        (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
    }

    #[inline]
    pub(crate) fn of(record: RecordRef<'_>) -> Option<Note> {
        let bits = u128::from_le_bytes(*record.note?);
        let key = KeyNote { more_hash: (bits >> 16) as u16, stamp: (bits >> 32) as u32 };
        Some(match bits as u8 {
            1 => Note::Key(key),
            2 => {
                let keeps_replies = (bits >> 8) as u8 != 0;
                Note::Item(
                    key,
                    Item { place: (bits >> 64) as u16, keeps_replies, name_prefix: (bits >> 96) as u32 },
                )
            }
            3 => Note::Request((bits >> 32) as u32),
            4 => Note::Close((bits >> 64) as u64),
            _ => return None,
        })
    }
}

/// Returns the records of a batch without their notes, and the notes. A batch that is not well formed stays as it is.
pub fn split(batch: Bytes) -> (Bytes, Bytes) {
    if !records_in(&batch).any(|record| record.is_ok_and(|record| record.note.is_some())) {
        return (batch, Bytes::new());
    }
    let mut bare = BytesMut::with_capacity(batch.len());
    let mut notes = BytesMut::new();
    for (position, record) in (0_u32..).zip(records_in(&batch)) {
        let Ok(record) = record else { return (batch, Bytes::new()) };
        RecordRef { note: None, ..record }.push_to(&mut bare);
        if let Some(note) = record.note {
            notes.extend_from_slice(&position.to_le_bytes());
            notes.extend_from_slice(note);
        }
    }
    (bare.freeze(), notes.freeze())
}

/// Undoes [`split`]. Returns `None` unless each note has its record.
pub fn join(batch: Bytes, mut notes: &[u8]) -> Option<Bytes> {
    if notes.is_empty() {
        return Some(batch);
    }
    let mut joined = BytesMut::with_capacity(batch.len() + notes.len());
    for (position, record) in (0_u32..).zip(records_in(&batch)) {
        let mut record = record.ok()?;
        if notes.starts_with(&position.to_le_bytes()) {
            record.note = notes.split_off(..POSITION_BYTES + NOTE_BYTES)?.last_chunk();
        }
        record.push_to(&mut joined);
    }
    notes.is_empty().then(|| joined.freeze())
}

/// An entry as its subscribers get it.
pub(crate) fn without_notes(entry: Entry) -> Entry {
    let (body, notes) = split(entry.body.clone());
    if notes.is_empty() { entry } else { with_body(entry.header, body) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::record::{Number, push_record};

    #[test]
    fn each_note_keeps_its_bytes_and_travels_apart_from_a_record_of_release_0_2_4() {
        let key = KeyNote { more_hash: 0x0b0a, stamp: 0x0f0e_0d0c };
        let item = Item { place: 0x1110, keeps_replies: true, name_prefix: 0x1514_1312 };
        let notes = [
            (Note::Key(key), [1, 0, 10, 11, 12, 13, 14, 15, 0, 0, 0, 0, 0, 0, 0, 0]),
            (Note::Item(key, item), [2, 1, 10, 11, 12, 13, 14, 15, 16, 17, 0, 0, 18, 19, 20, 21]),
            (Note::Request(7), [3, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
            (Note::Close(9), [4, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]),
        ];
        let mut noted = BytesMut::new();
        let mut plain = BytesMut::new();
        for (note, bytes) in &notes {
            assert_eq!(note.encode(), *bytes);
            RecordRef { number: Number::NONE, note: Some(bytes), payload: b"with" }.push_to(&mut noted);
            push_record(&mut noted, Number::NONE, b"without");
            push_record(&mut plain, Number::NONE, b"with");
            push_record(&mut plain, Number::NONE, b"without");
        }
        let read: Vec<Note> = records_in(&noted).filter_map(|record| Note::of(record.unwrap())).collect();
        assert_eq!(read, notes.map(|(note, _)| note));

        let (bare, apart) = split(noted.clone().freeze());
        assert_eq!(bare, plain);
        assert_eq!(join(bare.clone(), &apart), Some(noted.freeze()));
        assert_eq!(join(bare.clone(), &apart[..apart.len() - 1]), None);
        assert_eq!(join(bare, &[apart.clone(), apart].concat()), None);
    }
}
