//! Collects the events that a service emits while it applies one record.

use std::borrow::Cow;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use serde::Serialize;

use super::outline::record_event;
use super::text::describe;
use crate::format::codec::{Bincode, Codec, CodecError, Data, Encoding, cbor};
use crate::format::output::{EVENT_BYTES_MAX, RECORD_EVENT_BYTES_MAX};
use crate::format::reply::{Reply, end_of_reply, push_reply, replies};
use crate::ports::runtime::lock;

/// The debugger shows this many events of a record.
const TEXTS_MAX: usize = 100;

/// The events of the current record.
#[derive(Debug, Default)]
pub(crate) struct Events {
    /// Most records have no events, and need no lock.
    has_any: AtomicBool,
    batch: Mutex<Batch>,
    /// If this is set, each event is also described here.
    texts: Mutex<Option<Vec<String>>>,
    is_self_describing: AtomicBool,
    /// Gets the same events in the other encoding. A unit test does not know the encoding of its service.
    twin: Option<Box<Events>>,
    /// Whether a unit test has met an event that only the twin can hold.
    needs_twin: AtomicBool,
}

#[derive(Debug, Default)]
struct Batch {
    bytes: BytesMut,
    is_full: bool,
}

/// How far the events of a record have come.
#[derive(Clone, Debug, Default)]
pub struct EventMark {
    bytes: usize,
    is_full: bool,
    texts: usize,
    twin: Option<Box<EventMark>>,
}

impl Events {
    pub(super) fn for_test() -> Self {
        let twin = Events { is_self_describing: true.into(), ..Events::default() };
        Events { twin: Some(Box::new(twin)), ..Events::default() }
    }

    /// Takes the events of a unit test.
    pub(super) fn take_decoded<E: Data>(&self) -> Result<Vec<E>, CodecError> {
        let take = |events: &Events,
                    decode: &dyn Fn(&[u8]) -> Result<E, CodecError>|
         -> Result<Vec<E>, CodecError> {
            replies(events.take().unwrap_or_default()).map(|event| event.decode(decode)).collect()
        };
        let described = |bytes: &[u8]| Ok(cbor::decode(&bytes[cbor::MARK.len()..], false)?.1);
        let twin = self.twin.as_ref().map(|twin| take(twin, &described));
        let own = take(self, &|bytes| {
            Bincode::decode_response(bytes).inspect_err(|_| {
                self.needs_twin.fetch_or(Bincode::cannot_read::<E>(bytes), Ordering::Relaxed);
            })
        });
        let needs_twin = self.needs_twin.swap(false, Ordering::Relaxed);
        own.or_else(|error| twin.filter(|_| needs_twin).unwrap_or(Err(error)))
    }

    pub(super) fn set_encoding(&self, encoding: Encoding) {
        self.is_self_describing.store(encoding == Encoding::SelfDescribing, Ordering::Relaxed);
    }

    /// Adds an event. An error text replaces an event that cannot be encoded, and all events beyond a limit.
    pub(super) fn push(&self, event: &impl Serialize) {
        if let Some(twin) = &self.twin {
            twin.push(event);
        }
        let encoded = if self.is_self_describing.load(Ordering::Relaxed) {
            let mut bytes = Vec::with_capacity(120);
            cbor::write(1, event, &mut bytes)
                .map(|()| bytes)
                .map_err(|error| CodecError::new(error.to_string()))
        } else {
            Bincode::encode(event)
        };
        if encoded.is_err() && self.twin.is_some() && Bincode::cannot_write(event) {
            self.needs_twin.store(true, Ordering::Relaxed);
        }
        let encoded = encoded.map_err(|error| format!("an event cannot be encoded: {error}"));
        if let Ok(bytes) = &encoded {
            record_event(bytes, event);
        }
        let described = lock(&self.texts).as_ref().map(Vec::len);
        if let Some(count @ ..=TEXTS_MAX) = described {
            let text =
                if count < TEXTS_MAX { describe(event) } else { "(more events are not shown)".to_owned() };
            lock(&self.texts).get_or_insert_default().push(text);
        }
        let mut batch = lock(&self.batch);
        if batch.is_full {
            return;
        }
        let encoded = encoded.as_deref().map_err(String::as_str);
        let bytes = encoded.map_or_else(str::len, <[u8]>::len);
        let passed = [(bytes, EVENT_BYTES_MAX), (batch.bytes.len() + bytes, RECORD_EVENT_BYTES_MAX)];
        let passed = passed.into_iter().find(|(bytes, limit)| bytes > limit);
        batch.is_full = passed.is_some();
        match passed {
            Some((_, limit)) => push_too_many(&mut batch.bytes, limit),
            None => push_reply(&mut batch.bytes, encoded),
        }
        self.has_any.store(true, Ordering::Relaxed);
    }

    pub(super) fn mark(&self) -> EventMark {
        if !self.has_any.load(Ordering::Relaxed) {
            return EventMark::default();
        }
        let texts = lock(&self.texts).as_ref().map_or(0, Vec::len);
        let twin = self.twin.as_ref().map(|twin| Box::new(twin.mark()));
        let batch = lock(&self.batch);
        EventMark { bytes: batch.bytes.len(), is_full: batch.is_full, texts, twin }
    }

    /// Drops the events that were added after `mark`.
    pub(super) fn undo_since(&self, mark: EventMark) {
        if let Some(twin) = &self.twin {
            twin.undo_since(*mark.twin.unwrap_or_default());
        }
        if let Some(texts) = &mut *lock(&self.texts) {
            texts.truncate(mark.texts);
        }
        let mut batch = lock(&self.batch);
        batch.bytes.truncate(mark.bytes);
        batch.is_full = mark.is_full;
        self.has_any.store(!batch.bytes.is_empty(), Ordering::Relaxed);
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut BytesMut)) {
        let Batch { bytes, is_full } = &mut *lock(&self.batch);
        change(bytes);
        *is_full &= !bytes.is_empty();
        self.has_any.store(!bytes.is_empty(), Ordering::Relaxed);
    }

    /// Takes the events since the last call, as a batch of replies.
    #[inline]
    pub(crate) fn take(&self) -> Option<Bytes> {
        if !self.has_any.load(Ordering::Relaxed) {
            return None;
        }
        self.has_any.store(false, Ordering::Relaxed);
        Some(std::mem::take(&mut *lock(&self.batch)).bytes.freeze())
    }

    /// Runs `apply`. Also returns the events that it emits, as text.
    pub(crate) fn describing<T>(&self, apply: impl FnOnce() -> T) -> (T, Vec<String>) {
        *lock(&self.texts) = Some(Vec::new());
        (apply(), lock(&self.texts).take().unwrap_or_default())
    }
}

/// Shows the beginning of a batch of events whose type is unknown.
pub(crate) fn first_bytes(batch: Bytes) -> impl Iterator<Item = String> {
    replies(batch).take(8).map(|event| match event {
        Reply::Reply(bytes) => format!("b\"{}\"", bytes[..bytes.len().min(64)].escape_ascii()),
        Reply::Undecodable(_) => "b\"?\"".to_owned(),
    })
}

fn push_too_many(batch: &mut BytesMut, limit: usize) {
    push_reply(batch, Err(&format!("the events have more than {limit} bytes")));
}

/// The events of a record as the audit compares them. Release 0.2.0 cuts them off after [`EVENT_BYTES_MAX`] bytes, and its nodes must come
/// to the same digest.
pub(crate) fn audited(events: &[u8]) -> Cow<'_, [u8]> {
    let mut start = 0;
    while let Some(end) = end_of_reply(events, start).filter(|_| events.len() > EVENT_BYTES_MAX) {
        // That release does not count the header of the last event.
        if end - 5 > EVENT_BYTES_MAX {
            let mut cut = BytesMut::from(&events[..start]);
            push_too_many(&mut cut, EVENT_BYTES_MAX);
            return Cow::Owned(cut.into());
        }
        start = end;
    }
    Cow::Borrowed(events)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::reply::Reply;

    #[test]
    fn the_audit_sees_many_events_as_release_0_2_0_has_them() {
        let (events, event) = (Events::default(), "x".repeat(1 << 20));
        (0..10).for_each(|_| events.push(&event));
        let all = events.take().unwrap();
        assert_eq!(replies(all.clone()).filter(|reply| matches!(reply, Reply::Reply(_))).count(), 10);
        let seen: Vec<Reply> = replies(audited(&all).into_owned().into()).collect();
        assert_eq!(seen[7..], [Reply::Undecodable("the events have more than 8388608 bytes".to_owned())]);
    }

    #[test]
    fn a_unit_test_reads_an_event_that_bincode_cannot_write_as_another_type() {
        #[derive(Serialize)]
        struct Emitted {
            #[serde(skip_serializing_if = "Option::is_none")]
            note: Option<u8>,
        }
        #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
        struct Read {
            note: Option<u8>,
        }
        let events = Events::for_test();
        events.push(&Emitted { note: None });
        assert_eq!(events.take_decoded(), Ok(vec![Read { note: None }]));
    }

    #[test]
    fn too_many_events_take_neither_memory_nor_texts() {
        let events = Events::default();
        let ((), texts) = events.describing(|| (0..1000).for_each(|number| events.push(&number)));
        assert_eq!(texts.len(), TEXTS_MAX + 1);
        events.push(&"x".repeat(2 * EVENT_BYTES_MAX));
        assert!(lock(&events.batch).bytes.capacity() < 1 << 20);
        assert!(matches!(replies(events.take().unwrap()).nth(1000), Some(Reply::Undecodable(_))));
    }
}
