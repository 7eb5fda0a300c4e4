//! Outputs: a record together with its reply and its events. Nodes send them to subscribers. They are never stored, because a replay can
//! compute them again.
//!
//! A batch is several outputs, one after the other. An output is little-endian:
//!
//! | bytes | field |
//! |---:|---|
//! | 8 | log index |
//! | 8 | term |
//! | 8 | log time, in nanoseconds since the Unix epoch |
//! | 4 + … | length and bytes of the command |
//! | 4 + … | length and bytes of the reply, as a [batch of replies](super::reply) with one reply. Empty for a wake |
//! | 4 + … | length and bytes of the events, as a batch of replies |

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::reply::{MESSAGE_REPLY_BYTES_MAX, push_reply};

/// Maximum size of the encoded events of one record: 8 MiB.
pub const EVENT_BYTES_MAX: usize = 8 << 20;

/// A record with its reply and its events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawOutput<B> {
    /// The log index of the record.
    pub index: u64,
    /// The term of the leader that proposed it.
    pub term: u64,
    /// Its log time, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// The encoded command. Empty for a wake.
    pub command: B,
    /// A batch with the reply. Empty for a wake.
    pub reply: B,
    /// A batch with the events.
    pub events: B,
}

impl RawOutput<&[u8]> {
    /// Appends this output to a batch. An error text replaces a reply that no message could hold.
    pub fn push(&self, batch: &mut BytesMut) {
        let mut replacement = BytesMut::new();
        if self.reply.len() > MESSAGE_REPLY_BYTES_MAX {
            push_reply(&mut replacement, Err("the reply is too large for a message"));
        }
        let reply = if replacement.is_empty() { self.reply } else { &replacement };
        [self.index, self.term, self.time].into_iter().for_each(|number| batch.put_u64_le(number));
        for field in [self.command, reply, self.events] {
            batch.put_u32_le(field.len() as u32);
            batch.put_slice(field);
        }
    }
}

/// Takes the first output of a batch. Returns `None` if the bytes are damaged.
pub fn take_output(batch: &mut Bytes) -> Option<RawOutput<Bytes>> {
    let mut number = || batch.try_get_u64_le().ok();
    let (index, term, time) = (number()?, number()?, number()?);
    let mut field = || {
        let length = batch.try_get_u32_le().ok()? as usize;
        (length <= batch.len()).then(|| batch.split_to(length))
    };
    Some(RawOutput { index, term, time, command: field()?, reply: field()?, events: field()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_output_keeps_its_bytes_and_no_part_of_it_is_taken_for_one() {
        let mut batch = BytesMut::new();
        RawOutput::<&[u8]> { index: 1, term: 2, time: 3, command: b"ab", reply: b"", events: b"c" }
            .push(&mut batch);
        let frozen = b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x02\0\0\0ab\0\0\0\0\x01\0\0\0c";
        assert_eq!(&batch[..], frozen);
        let batch = batch.freeze();
        assert!((0..batch.len()).all(|length| take_output(&mut batch.slice(..length)).is_none()));
        let output = take_output(&mut batch.clone()).unwrap();
        assert_eq!((output.index, &output.command[..], &output.events[..]), (1, &b"ab"[..], &b"c"[..]));
    }
}
