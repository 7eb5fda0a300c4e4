//! Keeps the latest outputs of a replica while a subscriber follows them, and for a short time afterwards.
//!
//! A tap opens empty. One replay can *backfill* it with the outputs just before that moment. Older outputs need a replay of their own.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::lock;
use crate::format::output::RawOutput;
use crate::ports::runtime::{self, Instant};

/// Size of the outputs that stay. The simulator keeps few, so that subscribers often change between the replica and a replay.
const BYTES_MAX: usize = if cfg!(madsim) { 2 << 10 } else { 8 << 20 };

/// The taps of one node keep about this many bytes together, plus the last batch of each.
const NODE_BYTES_MAX: usize = 8 * BYTES_MAX;

/// A batch is complete at this size.
pub(crate) const BATCH_BYTES: usize = 32 << 10;

/// A tap stays open for this long after a subscriber has left. So one that reconnects or polls needs no replay.
const LINGER_TIME: Duration = Duration::from_secs(30);

/// The outputs of consecutive records, and their log indexes.
pub(crate) type Batch = (RangeInclusive<u64>, Bytes);

/// Whether further backfills are useless, because one has failed or has not fitted. It is locked during a backfill.
pub(crate) type Backfill = Arc<tokio::sync::Mutex<bool>>;

/// The latest outputs.
#[derive(Debug, Default)]
pub(crate) struct Tap {
    subscribers: AtomicUsize,
    recent: Mutex<Recent>,
}

#[derive(Debug, Default)]
struct Recent {
    /// In the order of the log. A snapshot or a backfill may leave a gap between two of them.
    batches: VecDeque<Batch>,
    bytes: usize,
    /// The taps of the node, while this one is open.
    all: Option<Arc<Taps>>,
    backfill: Backfill,
    clearings: u64,
    /// Set while a former subscriber keeps the tap open.
    lingers_until: Option<Instant>,
}

impl Recent {
    /// Drops the oldest batches until the rest has at most `bytes_max` bytes. The last batch always stays.
    fn trim(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.batches.len() > 1 {
            self.bytes -= self.batches.pop_front().map_or(0, |(_, oldest)| oldest.len());
        }
    }
}

/// The open taps of one node.
#[derive(Debug, Default)]
pub(crate) struct Taps {
    open: Mutex<Vec<Arc<Tap>>>,
    /// The bytes that all taps have added since the last check of their sum.
    added: AtomicUsize,
}

impl Taps {
    /// Makes a replica keep its outputs until the result is dropped.
    pub(crate) fn open(self: &Arc<Self>, tap: &Arc<Tap>) -> OpenTap {
        let mut open = lock(&self.open);
        if tap.subscribers.fetch_add(1, Ordering::SeqCst) == 0 {
            open.push(tap.clone());
            lock(&tap.recent).all = Some(self.clone());
        }
        OpenTap { tap: tap.clone(), all: self.clone() }
    }

    /// Counts the bytes of new outputs. After every [`BYTES_MAX`] bytes, trims the largest taps until [`BYTES_MAX`] bytes are free.
    fn add(&self, bytes: usize) {
        if self.added.fetch_add(bytes, Ordering::Relaxed) + bytes < BYTES_MAX {
            return;
        }
        self.added.store(0, Ordering::Relaxed);
        let open = lock(&self.open);
        let sizes: Vec<usize> = open.iter().map(|tap| lock(&tap.recent).bytes).collect();
        let mut bytes_max = BYTES_MAX;
        while sizes.iter().map(|size| bytes_max.min(*size)).sum::<usize>() > NODE_BYTES_MAX - BYTES_MAX {
            bytes_max = bytes_max * 3 / 4;
        }
        open.iter().for_each(|tap| lock(&tap.recent).trim(bytes_max));
    }
}

impl Tap {
    /// Drops the outputs, because they may be wrong.
    pub(super) fn clear(&self) {
        let mut recent = lock(&self.recent);
        (recent.batches, recent.bytes) = (VecDeque::new(), 0);
        recent.backfill = Backfill::default();
        recent.clearings += 1;
    }

    /// Returns a writer for the outputs from the log index `first` on. `None` if nobody follows them.
    pub(super) fn writer(&self, first: u64) -> Option<TapWriter<'_>> {
        let is_open = self.subscribers.load(Ordering::SeqCst) > 0;
        is_open.then(|| TapWriter { tap: self, first, next: first, batch: BytesMut::new() })
    }
}

/// Adds consecutive outputs. Subscribers see them only after [`TapWriter::flush`].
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
    }

    pub(super) fn is_full(&self) -> bool {
        self.batch.len() >= BATCH_BYTES
    }

    /// Shows the outputs to the subscribers.
    pub(super) fn flush(&mut self) {
        let (first, batch) = (std::mem::replace(&mut self.first, self.next), std::mem::take(&mut self.batch));
        let mut recent = lock(&self.tap.recent);
        if batch.is_empty() || self.tap.subscribers.load(Ordering::SeqCst) == 0 {
            return;
        }
        // A replica that has gone back applies records again.
        if recent.batches.back().is_some_and(|(indexes, _)| *indexes.end() >= first) {
            (recent.batches, recent.bytes) = (VecDeque::new(), 0);
        }
        let bytes = batch.len();
        recent.bytes += bytes;
        recent.batches.push_back((first..=self.next - 1, batch.freeze()));
        recent.trim(BYTES_MAX);
        let all = recent.all.clone();
        drop(recent);
        all.inspect(|all| all.add(bytes));
    }
}

/// One subscriber's access to the latest outputs.
pub(crate) struct OpenTap {
    tap: Arc<Tap>,
    all: Arc<Taps>,
}

impl OpenTap {
    /// Returns outputs that include the record `index`, and the log index after them. They have at most `bytes_max` bytes, unless one
    /// batch is larger. `None` if that record is not among the latest ones.
    pub(crate) fn read(&self, index: u64, bytes_max: usize) -> Option<(Bytes, u64)> {
        let recent = lock(&self.tap.recent);
        let mut batches =
            recent.batches.range(recent.batches.partition_point(|(indexes, _)| *indexes.end() < index)..);
        let (indexes, first) = batches.next().filter(|(indexes, _)| indexes.contains(&index))?;
        let (mut parts, mut bytes, mut last) = (vec![first.clone()], first.len(), *indexes.end());
        for (indexes, batch) in batches {
            bytes += batch.len();
            if bytes > bytes_max || *indexes.start() != last + 1 {
                break;
            }
            parts.push(batch.clone());
            last = *indexes.end();
        }
        drop(recent);
        Some((parts.concat().into(), last + 1))
    }

    /// The log index of the oldest output.
    pub(crate) fn first(&self) -> Option<u64> {
        lock(&self.tap.recent).batches.front().map(|(indexes, _)| *indexes.start())
    }

    /// Grows each time that the outputs are dropped because they may be wrong.
    pub(crate) fn clearings(&self) -> u64 {
        lock(&self.tap.recent).clearings
    }

    /// The room for older outputs. A quarter of the tap is left for those that the replica adds while subscribers catch up.
    pub(crate) fn spare_bytes(&self) -> usize {
        (BYTES_MAX / 4 * 3).saturating_sub(lock(&self.tap.recent).bytes)
    }

    pub(crate) fn backfill(&self) -> Backfill {
        lock(&self.tap.recent).backfill.clone()
    }

    /// Adds older outputs, unless the tap was cleared since `backfill` began.
    pub(crate) fn prepend(&self, backfill: &Backfill, batches: VecDeque<Batch>) {
        let mut recent = lock(&self.tap.recent);
        if !Arc::ptr_eq(backfill, &recent.backfill) {
            return;
        }
        let mut added = 0;
        for (indexes, batch) in batches.into_iter().rev() {
            if recent.batches.front().is_none_or(|(first, _)| indexes.end() < first.start()) {
                added += batch.len();
                recent.batches.push_front((indexes, batch));
            }
        }
        recent.bytes += added;
        recent.trim(BYTES_MAX);
        drop(recent);
        self.all.add(added);
    }

    /// Keeps the tap open for [`LINGER_TIME`]. If another caller does so already, extends that one's time and returns.
    pub(crate) async fn linger(self) {
        let mut until = Instant::now() + LINGER_TIME;
        if lock(&self.tap.recent).lingers_until.replace(until).is_some() {
            return;
        }
        loop {
            runtime::sleep(Instant::now().until(until)).await;
            match lock(&self.tap.recent).lingers_until {
                Some(later) if later > until => until = later,
                ref mut ended => return *ended = None,
            }
        }
    }
}

impl Drop for OpenTap {
    fn drop(&mut self) {
        let (mut open, mut recent) = (lock(&self.all.open), lock(&self.tap.recent));
        if self.tap.subscribers.fetch_sub(1, Ordering::SeqCst) == 1 {
            *recent = Recent::default();
            open.retain(|other| !Arc::ptr_eq(other, &self.tap));
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    /// Opens a tap, and gives it more outputs than any tap keeps.
    fn filled(taps: &Arc<Taps>) -> OpenTap {
        let (open, batch) = (taps.open(&Arc::default()), vec![0; BATCH_BYTES]);
        for index in 1..=(BYTES_MAX / BATCH_BYTES) as u64 + 1 {
            let mut writer = open.tap.writer(index).unwrap();
            (writer.next, writer.batch) = (index + 1, batch[..].into());
            writer.flush();
        }
        open
    }

    #[test]
    fn the_taps_of_a_node_share_their_memory() {
        let taps = Arc::<Taps>::default();
        let bytes = |open: &OpenTap| lock(&open.tap.recent).bytes;
        let _idle: Vec<OpenTap> = (0..200).map(|_| taps.open(&Arc::default())).collect();
        let mut busy = vec![filled(&taps)];
        assert_eq!(bytes(&busy[0]), BYTES_MAX, "idle taps take no memory");
        for count in 2..=40 {
            busy.push(filled(&taps));
            assert!(busy.iter().map(bytes).sum::<usize>() <= NODE_BYTES_MAX, "{count} taps");
            assert!(busy.iter().all(|tap| bytes(tap) >= BYTES_MAX.min(NODE_BYTES_MAX / count / 2)));
        }
    }
}
