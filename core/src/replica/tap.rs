//! Keeps the latest outputs of a replica, as long as a subscriber follows them. Older outputs come from a replay.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};

use super::lock;
use crate::format::output::RawOutput;

/// Size of the outputs that stay. The simulator keeps few, so that subscribers often change between the replica and a replay.
const BYTES_MAX: usize = if cfg!(madsim) { 2 << 10 } else { 8 << 20 };

/// A batch is complete at this size.
const BATCH_BYTES: usize = 32 << 10;

/// The latest outputs.
#[derive(Debug, Default)]
pub(crate) struct Tap {
    subscribers: AtomicUsize,
    recent: Mutex<Recent>,
}

#[derive(Debug, Default)]
struct Recent {
    /// Batches of consecutive records, each with its log indexes.
    batches: VecDeque<(RangeInclusive<u64>, Bytes)>,
    bytes: usize,
}

impl Tap {
    /// Makes the replica keep its outputs until the result is dropped.
    pub(crate) fn open(self: &Arc<Self>) -> OpenTap {
        self.subscribers.fetch_add(1, Ordering::SeqCst);
        OpenTap(self.clone())
    }

    /// Returns a writer for the outputs from the log index `first` on. `None` if nobody follows them.
    pub(super) fn writer(&self, first: u64) -> Option<TapWriter<'_>> {
        let is_open = self.subscribers.load(Ordering::SeqCst) > 0;
        is_open.then(|| TapWriter { tap: self, first, next: first, batch: BytesMut::new() })
    }
}

/// Adds consecutive outputs. Dropping it adds the last batch.
pub(super) struct TapWriter<'a> {
    tap: &'a Tap,
    first: u64,
    next: u64,
    batch: BytesMut,
}

impl TapWriter<'_> {
    pub(super) fn push(&mut self, output: &RawOutput<&[u8]>) {
        output.push(&mut self.batch);
        self.next = output.index + 1;
        if self.batch.len() >= BATCH_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let (first, batch) = (std::mem::replace(&mut self.first, self.next), std::mem::take(&mut self.batch));
        let mut recent = lock(&self.tap.recent);
        if batch.is_empty() || self.tap.subscribers.load(Ordering::SeqCst) == 0 {
            return;
        }
        // A snapshot leaves a gap.
        if recent.batches.back().is_some_and(|(indexes, _)| indexes.end() + 1 != first) {
            *recent = Recent::default();
        }
        while recent.bytes + batch.len() > BYTES_MAX
            && let Some((_, oldest)) = recent.batches.pop_front()
        {
            recent.bytes -= oldest.len();
        }
        recent.bytes += batch.len();
        recent.batches.push_back((first..=self.next - 1, batch.freeze()));
    }
}

impl Drop for TapWriter<'_> {
    fn drop(&mut self) {
        self.flush();
    }
}

/// One subscriber's access to the latest outputs.
pub(crate) struct OpenTap(Arc<Tap>);

impl OpenTap {
    /// Returns outputs that include the record `index`, and the log index after them. They have at most `bytes_max` bytes, unless one
    /// batch is larger. `None` if that record is not among the latest ones.
    pub(crate) fn read(&self, index: u64, bytes_max: usize) -> Option<(Bytes, u64)> {
        let recent = lock(&self.0.recent);
        let mut batches =
            recent.batches.range(recent.batches.partition_point(|(indexes, _)| *indexes.end() < index)..);
        let (indexes, first) = batches.next().filter(|(indexes, _)| indexes.contains(&index))?;
        let (mut parts, mut bytes, mut last) = (vec![first.clone()], first.len(), *indexes.end());
        for (indexes, batch) in batches {
            bytes += batch.len();
            if bytes > bytes_max {
                break;
            }
            parts.push(batch.clone());
            last = *indexes.end();
        }
        drop(recent);
        Some((parts.concat().into(), last + 1))
    }
}

impl Drop for OpenTap {
    fn drop(&mut self) {
        let mut recent = lock(&self.0.recent);
        if self.0.subscribers.fetch_sub(1, Ordering::SeqCst) == 1 {
            *recent = Recent::default();
        }
    }
}
