//! Reads the fields of a request. Texts borrow from the frame, and no length from the wire decides an allocation.

use std::collections::BTreeSet;

use super::Each;

/// Maximum number of topics and partitions in one request. It is enough for the commands and the events of all groups of a cluster.
pub(super) const ITEMS_MAX: usize = 10_000;

/// Names are compared for each partition, so they must be short. Valid ones are shorter still.
const TOPIC_BYTES_MAX: usize = 1024;

pub(super) struct Input<'a> {
    rest: &'a [u8],
    pub(super) version: i16,
    pub(super) is_flexible: bool,
    items_left: usize,
}

impl<'a> Input<'a> {
    pub(super) fn new(frame: &'a [u8]) -> Self {
        Input { rest: frame, version: 0, is_flexible: false, items_left: ITEMS_MAX }
    }

    pub(super) fn array<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.count()?).map(|_| read(self)).collect()
    }

    pub(super) fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.rest.split_off(..bytes)
    }

    /// Takes a field that exists from this version on.
    pub(super) fn since(&mut self, version: i16, bytes: usize) -> Option<&'a [u8]> {
        self.take(if self.version >= version { bytes } else { 0 })
    }

    pub(super) fn i16(&mut self) -> Option<i16> {
        self.take(2)?.try_into().ok().map(i16::from_be_bytes)
    }

    pub(super) fn i32(&mut self) -> Option<i32> {
        self.take(4)?.try_into().ok().map(i32::from_be_bytes)
    }

    pub(super) fn i64(&mut self) -> Option<i64> {
        self.take(8)?.try_into().ok().map(i64::from_be_bytes)
    }

    pub(super) fn epoch(&mut self, since: i16) -> Option<i32> {
        if self.version >= since { self.i32() } else { Some(-1) }
    }

    /// Four bytes are enough for any length within a request.
    fn varint(&mut self) -> Option<usize> {
        let last = self.rest.iter().take(4).position(|byte| *byte < 0x80)?;
        Some(self.take(last + 1)?.iter().rev().fold(0, |value, byte| value << 7 | usize::from(byte & 0x7f)))
    }

    /// A length in a flexible version. Null counts as 0.
    fn short_length(&mut self) -> Option<usize> {
        Some(self.varint()?.saturating_sub(1))
    }

    /// Passes the tagged fields at the end of a structure.
    pub(super) fn skip_tags(&mut self) -> Option<()> {
        if self.is_flexible {
            for _ in 0..self.varint()? {
                let _tag = self.varint()?;
                let length = self.varint()?;
                self.take(length)?;
            }
        }
        Some(())
    }

    /// A negative number counts as 0.
    pub(super) fn size(&mut self) -> Option<usize> {
        Some(self.i32()?.max(0) as usize)
    }

    /// Null counts as empty.
    pub(super) fn short_bytes(&mut self) -> Option<&'a [u8]> {
        let length = if self.is_flexible { self.short_length()? } else { self.i16()?.max(0) as usize };
        self.take(length)
    }

    pub(super) fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.short_bytes()?).ok()
    }

    /// Whether the next array is null.
    pub(super) fn is_null(&self) -> bool {
        self.rest.starts_with(if self.is_flexible { &[0] } else { &[0xff; 4] })
    }

    pub(super) fn count(&mut self) -> Option<usize> {
        let count = if self.is_flexible { self.short_length()? } else { self.size()? };
        self.items_left = self.items_left.checked_sub(count)?;
        Some(count)
    }

    pub(super) fn texts(&mut self) -> Option<BTreeSet<&'a str>> {
        (0..self.count()?).map(|_| self.text().and_then(|text| self.skip_tags().map(|()| text))).collect()
    }

    /// Reads an array of topics with their partitions. A repeated partition counts once, so that it cannot inflate the response.
    pub(super) fn each<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Each<'a, T>> {
        let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
        for _ in 0..self.count()? {
            let topic = self.text().filter(|topic| topic.len() <= TOPIC_BYTES_MAX)?;
            for _ in 0..self.count()? {
                let (number, value) = (self.i32()?, read(self)?);
                if seen.insert((number, topic)) {
                    all.push(((topic, number), value));
                }
            }
        }
        Some(all)
    }
}
