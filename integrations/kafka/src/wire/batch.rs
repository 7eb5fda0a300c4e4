//! Kafka's record batches, in the format with the magic number 2. With log times, all messages of a batch have the same millisecond.

use bytes::BufMut;

use super::{Epoch, put_unsigned};
use crate::topic::Message;

const HEADER_BYTES: usize = 61;

/// The checksum ends here, and covers all that follows.
const CHECKSUM_END: usize = 21;

/// The most that a message needs beside its key and its value.
const OVERHEAD_BYTES: usize = 23;

const LOG_APPEND_TIME: i16 = 1 << 3;
const TRANSACTIONAL_CONTROL: i16 = 0b11 << 4;

pub(crate) struct Batch {
    first: i64,
    /// The offset of the last message.
    pub(crate) last: i64,
    time_ms: i64,
    count: i32,
    attributes: i16,
    bytes: Vec<u8>,
}

impl Batch {
    pub(crate) fn new(offset: i64, time_ms: i64, message: &Message) -> Batch {
        let bytes = vec![0; HEADER_BYTES];
        let mut batch =
            Batch { first: offset, last: offset, time_ms, count: 0, attributes: LOG_APPEND_TIME, bytes };
        batch.push(offset, message);
        batch
    }

    /// Moves a client past a gap that ends with this offset. It is the marker of a commit, which clients hide from their programs. An
    /// empty batch would not do: librdkafka takes a response without any message for a sign that its size limit is too low.
    pub(crate) fn gap(offset: i64, time_ms: i64) -> Batch {
        let commit = Message { key: Some(vec![0, 0, 0, 1]), value: vec![0; 6] };
        Batch { attributes: TRANSACTIONAL_CONTROL, ..Batch::new(offset, time_ms, &commit) }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn takes(&self, offset: i64, time_ms: i64, message: &Message, bytes_max: usize) -> bool {
        let bytes = OVERHEAD_BYTES + message.key.as_ref().map_or(0, Vec::len) + message.value.len();
        time_ms == self.time_ms && offset - self.first <= i32::MAX.into() && self.len() + bytes <= bytes_max
    }

    /// Returns the number of new bytes.
    pub(crate) fn push(&mut self, offset: i64, Message { key, value }: &Message) -> usize {
        let (before, out) = (self.bytes.len(), &mut self.bytes);
        let numbers = [
            offset - self.first,
            key.as_ref().map_or(-1, |key| key.len() as i64),
            if value.is_empty() { -1 } else { value.len() as i64 },
        ];
        let ([delta, key_length, value_length], key) = (numbers, key.as_deref().unwrap_or_default());
        let length = 3 + numbers.into_iter().map(varint_bytes).sum::<usize>() + key.len() + value.len();
        out.reserve(length + 5);
        put_varint(out, length as i64);
        // No attributes, and the time of the batch.
        out.extend_from_slice(&[0, 0]);
        put_varint(out, delta);
        put_varint(out, key_length);
        out.extend_from_slice(key);
        put_varint(out, value_length);
        out.extend_from_slice(value);
        // No headers.
        out.push(0);
        (self.last, self.count) = (offset, self.count + 1);
        self.bytes.len() - before
    }

    pub(crate) fn finish(mut self, leader_epoch: Epoch) -> Vec<u8> {
        let length = self.bytes.len() - 12;
        let (mut front, checked) = self.bytes.split_at_mut(CHECKSUM_END);
        let mut header = &mut *checked;
        header.put_i16(self.attributes);
        header.put_i32((self.last - self.first) as i32);
        header.put_i64(self.time_ms);
        header.put_i64(self.time_ms);
        // The producer's id, its epoch and its sequence number are all -1.
        header.put_bytes(0xff, 14);
        header.put_i32(self.count);
        front.put_i64(self.first);
        front.put_i32(length as i32);
        let magic = 2;
        front.put_i32(leader_epoch);
        front.put_i8(magic);
        front.put_u32(crc32c::crc32c(checked));
        self.bytes
    }
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

fn varint_bytes(value: i64) -> usize {
    (zigzag(value) | 1).ilog2() as usize / 7 + 1
}

fn put_varint(out: &mut Vec<u8>, value: i64) {
    put_unsigned(out, zigzag(value));
}
