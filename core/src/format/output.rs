//! Outputs: a record together with its reply and its events. Nodes send them to subscribers. Only a state on disk stores them, because
//! no replay can compute them again.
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
//!
//! A record's events may not fit into one message. The record then travels as several *pieces*: outputs with the same log index, each with
//! some of the events. The events of all pieces but the last end with a mark, which release 0.2.0 takes for an error.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::reply::{MESSAGE_REPLY_BYTES_MAX, end_of_reply, first_reply, push_reply};
use super::skip::{PLACEHOLDER, SKIPPED_REPLY};

/// Maximum size of an encoded event: 8 MiB.
pub const EVENT_BYTES_MAX: usize = 8 << 20;

/// Maximum size of all encoded events of one record.
pub(crate) const RECORD_EVENT_BYTES_MAX: usize = 1 << 30;

/// The text of the error that marks a piece. Subscribers compare it, so never change it.
const MORE_EVENTS: &str = "the events of this record come in several messages: upgrade this subscriber";

/// A piece is complete when its events have this size.
const PIECE_BYTES: usize = 1 << 20;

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
    /// Appends this output to a batch. An error text replaces a reply that no message could hold. A placeholder
    /// replaces a skipped command.
    pub fn push(&self, batch: &mut BytesMut) {
        if matches!(first_reply(self.reply), Some(Err(text)) if text == SKIPPED_REPLY) {
            return RawOutput { command: PLACEHOLDER, reply: &[], ..*self }.push_whole(batch);
        }
        let mut replacement = BytesMut::new();
        if self.reply.len() > MESSAGE_REPLY_BYTES_MAX {
            push_reply(&mut replacement, Err("the reply is too large for a message"));
        }
        let reply = if replacement.is_empty() { self.reply } else { &replacement };
        RawOutput { reply, ..*self }.push_whole(batch);
    }

    /// Appends this output as it is.
    pub(crate) fn push_whole(&self, batch: &mut BytesMut) {
        [self.index, self.term, self.time].into_iter().for_each(|number| batch.put_u64_le(number));
        for field in [self.command, self.reply, self.events] {
            batch.put_u32_le(field.len() as u32);
            batch.put_slice(field);
        }
    }
}

impl RawOutput<Bytes> {
    /// Whether more pieces of this record follow. If so, removes the mark from the events.
    pub(crate) fn take_mark(&mut self) -> bool {
        // The bytes of an event may look like the mark, so only a walk from the first event can tell.
        if !self.events.ends_with(MORE_EVENTS.as_bytes()) {
            return false;
        }
        let mut start = 0;
        while let Some(end) = end_of_reply(&self.events, start).filter(|end| *end < self.events.len()) {
            start = end;
        }
        let is_marked = matches!(first_reply(&self.events[start..]), Some(Err(text)) if text == MORE_EVENTS);
        if is_marked {
            self.events.truncate(start);
        }
        is_marked
    }

    /// Splits this output into batches of one piece each. Only the last piece has the command and the reply.
    fn pieces(self) -> impl Iterator<Item = Bytes> {
        // A piece that another node has sent has the right size already.
        let is_piece = self.clone().take_mark();
        let mut rest = Some(self);
        std::iter::from_fn(move || {
            let RawOutput { index, term, time, command, reply, events } = rest.as_mut()?;
            let (mut end, mut batch) = (0, BytesMut::new());
            while let Some(next) = end_of_reply(events, end).filter(|_| end < PIECE_BYTES) {
                end = next;
            }
            let whole =
                RawOutput::<&[u8]> { index: *index, term: *term, time: *time, command, reply, events };
            if is_piece || end >= events.len() || end == 0 {
                whole.push(&mut batch);
                rest = None;
            } else {
                let mut some = BytesMut::from(&events[..end]);
                push_reply(&mut some, Err(MORE_EVENTS));
                RawOutput::<&[u8]> { command: &[], reply: &[], events: &some, ..whole }.push(&mut batch);
                events.advance(end);
            }
            Some(batch.freeze())
        })
    }
}

/// Splits a batch into batches that fit into messages. Most batches stay as they are.
pub(crate) fn messages(batch: Bytes) -> Box<dyn Iterator<Item = Bytes> + Send> {
    // Release 0.2.0 can read every record whose events have at most this size.
    let is_large = |output: &RawOutput<Bytes>| output.events.len() > EVENT_BYTES_MAX + (1 << 10);
    let mut rest = batch.clone();
    while batch.len() > EVENT_BYTES_MAX
        && let (start, Some(output)) = (batch.len() - rest.len(), take_output(&mut rest))
    {
        if is_large(&output) {
            let parts = [batch.slice(..start)].into_iter().chain(output.pieces()).chain(messages(rest));
            return Box::new(parts.filter(|part| !part.is_empty()));
        }
    }
    Box::new([batch].into_iter())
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
    fn an_event_that_looks_like_the_mark_is_none() {
        let (mut mark, mut events) = (BytesMut::new(), BytesMut::new());
        push_reply(&mut mark, Err(MORE_EVENTS));
        push_reply(&mut events, Ok(&mark));
        let output = |events| RawOutput {
            index: 1,
            term: 1,
            time: 1,
            command: Bytes::new(),
            reply: Bytes::new(),
            events,
        };
        assert!(!output(events.clone().freeze()).take_mark());
        let mut piece = output([&events[..], &mark].concat().into());
        assert!(piece.take_mark() && piece.events == events);
    }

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
