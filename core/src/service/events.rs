//! Collects the events that a service emits while it applies one record.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use serde::Serialize;

use super::text::describe;
use crate::format::codec::{Bincode, Codec};
use crate::format::output::EVENT_BYTES_MAX;
use crate::format::reply::push_reply;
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
}

#[derive(Debug, Default)]
struct Batch {
    bytes: BytesMut,
    is_full: bool,
}

impl Events {
    /// Adds an event. An error text replaces an event that cannot be encoded, and all events beyond the limit.
    pub(super) fn push(&self, event: &impl Serialize) {
        let encoded = Bincode::encode(event).map_err(|error| format!("an event cannot be encoded: {error}"));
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
        batch.is_full = batch.bytes.len() + encoded.map_or_else(str::len, <[u8]>::len) > EVENT_BYTES_MAX;
        match batch.is_full {
            true => push_reply(
                &mut batch.bytes,
                Err(&format!("the events have more than {EVENT_BYTES_MAX} bytes")),
            ),
            false => push_reply(&mut batch.bytes, encoded),
        }
        self.has_any.store(true, Ordering::Relaxed);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::reply::{Reply, replies};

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
