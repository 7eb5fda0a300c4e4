//! Shortens a large message while it arrives, because PostgreSQL sends values of up to 1 GB.
//!
//! The result has the form of the original. A value that the source does not need, or that exceeds the size limit, becomes an empty text.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use lovebird_feeds::sources::SourceError;

/// Extra capacity for the small parts that follow a value, so that each of them does not reallocate the buffer.
const SPARE_BYTES: usize = 4 << 10;

/// What a source needs of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// The value is part of the primary key, so it is always kept. PostgreSQL's index bounds its size.
    Key,
    Read,
    Nothing,
}

/// What to keep of the rows of one message.
#[derive(Clone, Default)]
pub(crate) struct Selection {
    /// What the source needs of each column.
    pub(crate) needs: Arc<[Need]>,
    /// The limit on the total size of the values with `Need::Read`.
    pub(crate) bytes_max: usize,
}

/// The size of one value of a row, and the index of its column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ValueSize {
    pub(crate) place: usize,
    pub(crate) bytes: usize,
}

/// The body of a message, perhaps shortened.
pub(crate) struct Body {
    pub(crate) bytes: Bytes,
    /// The largest value with `Need::Read`, if these values together exceed `bytes_max`.
    pub(crate) oversized: Option<ValueSize>,
}

/// How a message lays out its rows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// The number of values, and a length before each. NULL has the length -1.
    Query,
    /// A letter before each row and before each value. Only a value with the letter `t` has a length.
    Stream,
}

/// Some bytes of the message, which are kept or dropped together.
#[derive(Clone, Copy)]
struct Part {
    bytes: usize,
    is_kept: bool,
}

pub(crate) struct Trimmer {
    form: Form,
    selection: Selection,
    kept: Vec<u8>,
    /// The bytes of the message that have not been taken yet.
    unseen: usize,
    /// What is left of the present part.
    part: Part,
    /// The column indexes of the values that are still to come in the present row.
    places: Range<usize>,
    /// The total size of the values with `Need::Read`, including those that were dropped for exceeding the limit.
    read_bytes: usize,
    largest: ValueSize,
}

impl Trimmer {
    /// For the row of a query, in a body of this length.
    pub(crate) fn of_query(length: usize, selection: Selection) -> Trimmer {
        Trimmer::new(Form::Query, length, Part { bytes: 0, is_kept: true }, selection)
    }

    /// For a change in the stream, whose rows follow the first `head` bytes.
    pub(crate) fn of_change(length: usize, head: usize, selection: Selection) -> Trimmer {
        Trimmer::new(Form::Stream, length, Part { bytes: head, is_kept: true }, selection)
    }

    /// Keeps nothing.
    pub(crate) fn discarding(length: usize) -> Trimmer {
        Trimmer::new(Form::Stream, length, Part { bytes: length, is_kept: false }, Selection::default())
    }

    fn new(form: Form, unseen: usize, part: Part, selection: Selection) -> Trimmer {
        let largest = ValueSize::default();
        Trimmer { form, selection, kept: Vec::new(), unseen, part, places: 0..0, read_bytes: 0, largest }
    }

    /// Consumes what has arrived of the message. Returns the result once the message is complete.
    pub(super) fn take(&mut self, input: &mut BytesMut) -> Result<Option<Body>, SourceError> {
        loop {
            let arrived = self.part.bytes.min(input.len());
            if self.part.is_kept {
                self.kept.extend_from_slice(&input[..arrived]);
            }
            input.advance(arrived);
            self.part.bytes -= arrived;
            self.unseen -= arrived;
            if self.unseen == 0 {
                let oversized = (self.read_bytes > self.selection.bytes_max).then_some(self.largest);
                return Ok(Some(Body { bytes: std::mem::take(&mut self.kept).into(), oversized }));
            }
            if self.part.bytes > 0 {
                return Ok(None);
            }
            self.part = match self.next_part(&input[..input.len().min(self.unseen)]) {
                Some(part) if part.bytes <= self.unseen => part,
                None if input.len() < self.unseen => return Ok(None),
                _ => return Err("PostgreSQL has sent a row that ends early".into()),
            };
            if self.part.is_kept && self.part.bytes > self.kept.capacity() - self.kept.len() {
                self.kept.reserve_exact(self.part.bytes + SPARE_BYTES);
            }
        }
    }

    /// Returns `None`, and changes nothing, if `input` lacks some of the part's header.
    fn next_part(&mut self, input: &[u8]) -> Option<Part> {
        let letters = usize::from(self.form == Form::Stream);
        let mut after_letter = input.get(letters..)?;
        if self.places.is_empty() {
            self.places = 0..after_letter.try_get_u16().ok()?.into();
            return Some(Part { bytes: letters + size_of::<u16>(), is_kept: true });
        }
        if self.form == Form::Stream && input[0] != b't' {
            self.places.next();
            return Some(Part { bytes: letters, is_kept: true });
        }
        let bytes = after_letter.try_get_i32().ok()?.try_into().unwrap_or(0);
        let place = self.places.next()?;
        let is_kept = self.admits(ValueSize { place, bytes }) || bytes == 0;
        if !is_kept {
            self.kept.extend_from_slice(&input[..letters]);
            self.kept.extend_from_slice(&0_i32.to_be_bytes());
        }
        Some(Part { bytes: letters + size_of::<i32>() + bytes, is_kept })
    }

    fn admits(&mut self, value: ValueSize) -> bool {
        match self.selection.needs.get(value.place) {
            Some(Need::Key) => true,
            Some(Need::Read) => {
                self.read_bytes = self.read_bytes.saturating_add(value.bytes);
                if value.bytes > self.largest.bytes {
                    self.largest = value;
                }
                self.read_bytes <= self.selection.bytes_max
            }
            Some(Need::Nothing) | None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selection(bytes_max: usize) -> Selection {
        Selection { needs: [Need::Nothing, Need::Read, Need::Key].into(), bytes_max }
    }

    /// The result must not depend on how the bytes arrive, and the next message must stay in the buffer.
    fn assert_trims(make: impl Fn() -> Trimmer, message: &[u8], kept: &[u8], oversized: Option<ValueSize>) {
        let arriving = [message, b"next"].concat();
        for size in 1..=arriving.len() {
            let mut trimmer = make();
            let mut input = BytesMut::new();
            let mut pieces = arriving.chunks(size);
            let body = pieces.find_map(|piece| {
                input.extend_from_slice(piece);
                trimmer.take(&mut input).unwrap()
            });
            assert_eq!(
                body.map(|body| (body.bytes.to_vec(), body.oversized)),
                Some((kept.to_vec(), oversized))
            );
            input.extend(pieces.flatten());
            assert_eq!(&input[..], b"next");
        }
    }

    #[test]
    fn a_change_keeps_its_key_and_the_read_values_that_have_room() {
        let update = b"UO\0\x03t\0\0\0\x02..t\0\0\0\x03oldt\0\0\0\x01kN\0\x03ut\0\0\0\x05newern";
        let within = |bytes_max| move || Trimmer::of_change(update.len(), 1, selection(bytes_max));
        let whole = b"UO\0\x03t\0\0\0\0t\0\0\0\x03oldt\0\0\0\x01kN\0\x03ut\0\0\0\x05newern";
        assert_trims(within(8), update, whole, None);
        let only_key = b"UO\0\x03t\0\0\0\0t\0\0\0\0t\0\0\0\x01kN\0\x03ut\0\0\0\0n";
        assert_trims(within(2), update, only_key, Some(ValueSize { place: 1, bytes: 5 }));
        assert_trims(|| Trimmer::discarding(update.len()), update, b"", None);
    }

    #[test]
    fn the_row_of_a_query_keeps_its_nulls() {
        let row = b"\0\x03\xff\xff\xff\xff\0\0\0\x05large\0\0\0\x01k";
        let kept = b"\0\x03\xff\xff\xff\xff\0\0\0\0\0\0\0\x01k";
        let oversized = Some(ValueSize { place: 1, bytes: 5 });
        assert_trims(|| Trimmer::of_query(row.len(), selection(4)), row, kept, oversized);
    }

    #[test]
    fn a_value_cannot_reach_into_the_next_message() {
        for row in [&b"\0\x01\0\0\0\x05ab"[..], b"\0\x01\0\0"] {
            let mut input = BytesMut::from(&[row, b"next"].concat()[..]);
            assert!(Trimmer::of_query(row.len(), selection(9)).take(&mut input).is_err());
        }
    }
}
