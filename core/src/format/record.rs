//! Records. A record holds one command. Its bytes are the same at the client, on the network, in the log and at subscribers.
//! The record of a wake has no command.
//!
//! A *batch* is several records, one after the other. A client sends a batch. The body of the log entry is the same batch. The replicas
//! decode the batch. A record is little-endian:
//!
//! | offset | bytes | field |
//! |---:|---:|---|
//! | 0 | 8 | session; 0 for none |
//! | 8 | 6 | sequence within the session, from 1; 0 without a session |
//! | 14 | 2 | window: number of earlier commands whose replies the client may still ask for; 0 without a session |
//! | 16 | 4 | length of the payload. The highest bit says that the record has a note |
//! | 20 | 0 or 16 | the [note](super::note) |
//! | | … | payload, in the entry's codec |
//!
//! From version 3 of the library on, the first 16 bytes may instead number the command of a link (`format/link.rs`). From version 4 on,
//! they may hold a key (`format/once.rs`).

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;

use super::link::LinkId;
use super::note::NOTE_BYTES;

/// Length of the header before a record's payload, in bytes.
pub const RECORD_HEADER_BYTES: usize = 20;

/// The bit of the length that marks a record with a note.
const HAS_NOTE: u32 = 1 << 31;

/// The largest payload of a new record, 16 MiB. Replicas also read larger payloads that are in the log already, so a later version can
/// lower this limit.
pub const PAYLOAD_BYTES_MAX: usize = 16 << 20;

/// The highest sequence number. Sequence numbers have 48 bits: enough for a million commands per second for nine years.
pub const SEQUENCE_MAX: u64 = (1 << 48) - 1;

/// Identifies a record by its session and sequence number; see [`crate::session`]. All fields are 0 for a record without a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Number {
    /// The session that the record belongs to; 0 for none.
    pub session: u64,
    /// The sequence number of the record in its session, starting at 1; 0 without a session.
    pub sequence: u64,
    /// Number of earlier commands whose replies the client may still ask for. The client already has the outcomes of all older commands.
    pub window: u16,
}

impl Number {
    /// The value for a record without a session.
    pub const NONE: Number = Number { session: 0, sequence: 0, window: 0 };

    /// The sequence number of the oldest command whose reply the client may still ask for.
    pub fn lowest(&self) -> u64 {
        self.sequence - u64::from(self.window)
    }

    /// Whether this command directly follows `earlier` in one session, and has the same lower limit. Such commands form a *range*.
    pub(crate) fn continues(&self, earlier: Number) -> bool {
        self.session == earlier.session
            && self.sequence == earlier.sequence + 1
            && LinkId::of(*self).is_none()
            && self.lowest() == earlier.lowest()
    }

    fn is_valid(&self) -> bool {
        match self.session {
            0 => *self == Number::NONE,
            _ if LinkId::of(*self).is_some() => (1..=SEQUENCE_MAX).contains(&self.sequence),
            _ => u64::from(self.window) < self.sequence && self.sequence <= SEQUENCE_MAX,
        }
    }
}

/// One command or one wake in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The session and the sequence number of the command.
    pub number: Number,
    /// What else the log says about the command's key.
    pub note: Option<[u8; NOTE_BYTES]>,
    /// The encoded command. A wake has none.
    pub payload: Bytes,
}

impl Record {
    /// The same record, borrowed.
    pub fn as_ref(&self) -> RecordRef<'_> {
        RecordRef { number: self.number, note: self.note.as_ref(), payload: &self.payload }
    }
}

/// The reason why bytes are not a valid batch of records.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    /// The bytes end within a record.
    #[error("the batch ends within record {record}: {missing} bytes are missing")]
    Short {
        /// Position of the record in the batch, from 0.
        record: u32,
        /// Number of bytes that are missing.
        missing: usize,
    },
    /// A payload is larger than [`PAYLOAD_BYTES_MAX`].
    #[error("record {record} claims a payload of {bytes} bytes; at most {PAYLOAD_BYTES_MAX} are allowed")]
    Large {
        /// Position of the record in the batch, from 0.
        record: u32,
        /// The length of the payload, as the record's header states it.
        bytes: usize,
    },
    /// The batch holds more or fewer records than expected.
    #[error("the batch holds {found} records, not {expected}")]
    Count {
        /// Expected number of records.
        expected: u32,
        /// Actual number of records.
        found: u32,
    },
    /// Session, sequence and window contradict each other.
    #[error(
        "record {record} of session {session} has sequence {sequence} and window {window}, which contradict each other"
    )]
    Number {
        /// Position of the record in the batch, from 0.
        record: u32,
        /// The session in the record's header.
        session: u64,
        /// The sequence in the record's header.
        sequence: u64,
        /// The window in the record's header.
        window: u16,
    },
}

/// Appends one record to a batch.
///
/// # Panics
/// Panics if the payload is larger than [`PAYLOAD_BYTES_MAX`], or if the sequence number is above [`SEQUENCE_MAX`]. Callers must check the
/// payload before this call.
pub fn push_record(batch: &mut BytesMut, number: Number, payload: &[u8]) {
    assert!(
        payload.len() <= PAYLOAD_BYTES_MAX,
        "a payload of {} bytes exceeds the limit of {PAYLOAD_BYTES_MAX}",
        payload.len()
    );
    RecordRef { number, note: None, payload }.push_to(batch);
}

/// Appends one record without a session. `encode` writes the payload directly into the batch. After an error, the batch is unchanged.
///
/// # Errors
/// Returns the errors of `encode`. If the payload is larger than [`PAYLOAD_BYTES_MAX`], returns `Ok` with the payload's length, and appends
/// nothing.
pub(crate) fn push_plain_record<E>(
    batch: &mut Vec<u8>,
    encode: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<usize, E> {
    let start = batch.len();
    let header = [0; RECORD_HEADER_BYTES];
    batch.extend_from_slice(&header);
    let encoded = encode(batch);
    let bytes = batch.len() - start - RECORD_HEADER_BYTES;
    if encoded.is_err() || bytes > PAYLOAD_BYTES_MAX {
        batch.truncate(start);
    } else {
        let length = start + RECORD_HEADER_BYTES - 4;
        batch[length..length + 4].copy_from_slice(&(bytes as u32).to_le_bytes());
    }
    encoded.map(|()| bytes)
}

/// The records of a batch, without copying. Each record keeps the whole batch in memory. The iterator ends after the first error.
pub fn records(batch: Bytes) -> Records {
    Records { rest: batch, next: 0 }
}

/// The records of a batch, as borrowed slices. The iterator ends after the first error.
pub fn records_in(batch: &[u8]) -> RecordRefs<'_> {
    RecordRefs { rest: batch, next: 0 }
}

/// One command, borrowed from its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordRef<'a> {
    /// The session and the sequence number of the command.
    pub number: Number,
    /// What else the log says about the command's key.
    pub note: Option<&'a [u8; NOTE_BYTES]>,
    /// The encoded command.
    pub payload: &'a [u8],
}

impl RecordRef<'_> {
    /// The length of the whole record in its batch.
    #[inline]
    pub fn encoded_bytes(&self) -> usize {
        RECORD_HEADER_BYTES + self.note.map_or(0, |_| NOTE_BYTES) + self.payload.len()
    }

    /// Appends this record to a batch.
    ///
    /// # Panics
    /// Panics if the sequence number is above [`SEQUENCE_MAX`].
    #[inline]
    pub fn push_to(&self, batch: &mut BytesMut) {
        let Number { session, sequence, window } = self.number;
        assert!(sequence <= SEQUENCE_MAX, "a sequence of {sequence} exceeds the limit of {SEQUENCE_MAX}");
        batch.reserve(self.encoded_bytes());
        let length = self.payload.len() as u32 | self.note.map_or(0, |_| HAS_NOTE);
        let mut header = [0; RECORD_HEADER_BYTES];
        header[..8].copy_from_slice(&session.to_le_bytes());
        header[8..16].copy_from_slice(&(sequence | u64::from(window) << 48).to_le_bytes());
        header[16..].copy_from_slice(&length.to_le_bytes());
        batch.extend_from_slice(&header);
        if let Some(note) = self.note {
            batch.extend_from_slice(note);
        }
        batch.extend_from_slice(self.payload);
    }
}

/// Iterates over a batch; see [`records_in`].
#[derive(Clone, Debug)]
pub struct RecordRefs<'a> {
    rest: &'a [u8],
    next: u32,
}

impl<'a> RecordRefs<'a> {
    /// Takes the next record. Must not be called if `rest` is empty.
    #[inline]
    fn take(&mut self) -> Result<RecordRef<'a>, RecordError> {
        let record = self.next;
        let Some((mut header, payload)) = self.rest.split_at_checked(RECORD_HEADER_BYTES) else {
            return Err(RecordError::Short { record, missing: RECORD_HEADER_BYTES - self.rest.len() });
        };
        let session = header.get_u64_le();
        let sequence = header.get_u64_le();
        let number = Number { session, sequence: sequence & SEQUENCE_MAX, window: (sequence >> 48) as u16 };
        let length = header.get_u32_le();
        let (note, payload) = match payload.split_first_chunk() {
            _ if length & HAS_NOTE == 0 => (None, payload),
            Some((note, payload)) => (Some(note), payload),
            None => return Err(RecordError::Short { record, missing: NOTE_BYTES - payload.len() }),
        };
        let bytes = (length & !HAS_NOTE) as usize;
        let Some((payload, rest)) = payload.split_at_checked(bytes) else {
            return Err(RecordError::Short { record, missing: bytes - payload.len() });
        };
        (self.rest, self.next) = (rest, record + 1);
        Ok(RecordRef { number, note, payload })
    }
}

impl<'a> Iterator for RecordRefs<'a> {
    type Item = Result<RecordRef<'a>, RecordError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let taken = self.take();
        if taken.is_err() {
            self.rest = &[];
        }
        Some(taken)
    }
}

/// Iterates over a batch; see [`records`].
#[derive(Clone, Debug)]
pub struct Records {
    rest: Bytes,
    next: u32,
}

impl Iterator for Records {
    type Item = Result<Record, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut within = RecordRefs { rest: &self.rest, next: self.next };
        let taken = within.next()?;
        let (left, next) = (within.rest.len(), within.next);
        let taken = taken.map(|record| (record.number, record.note.copied(), record.payload.len()));
        self.next = next;
        Some(match taken {
            Ok((number, note, bytes)) => {
                self.rest.advance(self.rest.len() - left - bytes);
                Ok(Record { number, note, payload: self.rest.split_to(bytes) })
            }
            Err(error) => {
                self.rest.clear();
                Err(error)
            }
        })
    }
}

/// Checks a batch that this node has received. The batch must be well formed and hold exactly `expected` records. Each record must have a
/// valid [`Number`].
pub fn check_batch(batch: &[u8], expected: u32) -> Result<(), RecordError> {
    let mut found = 0;
    for record in records_in(batch) {
        let record = record?;
        if record.payload.len() > PAYLOAD_BYTES_MAX {
            return Err(RecordError::Large { record: found, bytes: record.payload.len() });
        }
        let Number { session, sequence, window } = record.number;
        if !record.number.is_valid() {
            return Err(RecordError::Number { record: found, session, sequence, window });
        }
        found += 1;
    }
    if found != expected {
        return Err(RecordError::Count { expected, found });
    }
    Ok(())
}
