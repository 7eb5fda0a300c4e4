//! The message formats, and the buffers that collect bytes for the next message.
//!
//! All numbers are little-endian. A client sends `WRITES` or `READS`, followed by its requests. A write is a slot (`u32`), a key (`u32`), a
//! length (`u32`) and the value. A read is a slot and a key. A reply is a slot, a length and the value; the length `NO_VALUE` means that
//! there is no value. A batch begins with a checksum (`u32`), which covers all later bytes of the batch. Then come the end position of the
//! batch in the log (`u64`) and the writes. To acknowledge a batch, a follower sends the end position back.

use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BufMut, Bytes};
use futures_util::Stream;
use futures_util::stream::poll_fn;
use lovebird_benchmark::lock;

pub(super) const WRITES: u8 = 1;
pub(super) const READS: u8 = 2;
pub(super) const NO_VALUE: u32 = u32::MAX;

/// Space for the header of a new batch.
pub(super) const BATCH_HEADER: [u8; 12] = [0; 12];

/// Reads the next write, and removes it from `bytes`. Returns `None` at the end.
pub(super) fn next_write<'a>(bytes: &mut &'a [u8]) -> Option<(u32, u32, &'a [u8])> {
    let (slot, key, length) =
        (bytes.try_get_u32_le().ok()?, bytes.try_get_u32_le().ok()?, bytes.try_get_u32_le().ok()?);
    let (value, rest) = bytes.split_at_checked(length as usize)?;
    *bytes = rest;
    Some((slot, key, value))
}

/// Appends a reply.
pub(super) fn put_reply(into: &mut Vec<u8>, slot: u32, value: Option<&[u8]>) {
    into.put_u32_le(slot);
    into.put_u32_le(value.map_or(NO_VALUE, |value| value.len() as u32));
    into.put_slice(value.unwrap_or_default());
}

/// Fills in the header of a batch that ends at position `end`.
pub(super) fn seal(batch: &mut [u8], end: u64) {
    batch[4..12].copy_from_slice(&end.to_le_bytes());
    let checksum = crc32c::crc32c(&batch[4..]);
    batch[..4].copy_from_slice(&checksum.to_le_bytes());
}

/// Checks a batch. Returns the end position of the batch, or `None` if the checksum is wrong.
pub(super) fn check(mut batch: &[u8]) -> Option<u64> {
    let checksum = batch.try_get_u32_le().ok()?;
    (crc32c::crc32c(batch) == checksum).then(|| batch.try_get_u64_le().ok())?
}

/// Collects bytes from many callers for the next message.
#[derive(Debug, Default)]
pub(super) struct SendBuffer {
    pub(super) bytes: Vec<u8>,
    sender: Option<Waker>,
    has_yielded: bool,
}

impl SendBuffer {
    /// Returns the waker of the task that sends the messages. The caller must wake this task after it has added bytes.
    pub(super) fn sender(&mut self) -> Option<Waker> {
        self.sender.take()
    }

    /// Lets other tasks run once, so that they can add more bytes. Then returns the collected bytes.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Bytes> {
        if self.bytes.is_empty() {
            self.sender = Some(context.waker().clone());
            return Poll::Pending;
        }
        self.has_yielded = !self.has_yielded;
        if self.has_yielded {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        // Reserves as much space as this message needed, because the next message will probably have a similar size.
        let next = Vec::with_capacity(self.bytes.len());
        Poll::Ready(std::mem::replace(&mut self.bytes, next).into())
    }
}

/// The replies on a stream. They go back to the process that opened the stream.
#[derive(Debug, Default)]
pub(super) struct Outbox(Mutex<SendBuffer>);

impl Outbox {
    /// Calls the function `add`, which appends bytes to the next message. Returns the waker of the task that sends the messages. The caller
    /// must wake this task afterwards.
    #[must_use]
    pub(super) fn add(&self, add: impl FnOnce(&mut Vec<u8>)) -> Option<Waker> {
        let mut send_buffer = self.lock();
        add(&mut send_buffer.bytes);
        send_buffer.sender()
    }

    fn lock(&self) -> MutexGuard<'_, SendBuffer> {
        lock(&self.0)
    }

    /// The stream of messages to send.
    pub(super) fn messages<E>(self: std::sync::Arc<Self>) -> impl Stream<Item = Result<Bytes, E>> {
        poll_fn(move |context| self.lock().poll(context).map(|message| Some(Ok(message))))
    }
}
