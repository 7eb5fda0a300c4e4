//! One connection's place in one partition. Between two fetches it keeps its reader, and the batches for the next response.
//!
//! ```text
//!   sent to the client   |   in `batches`, or gaps   |   still in the log   |
//!                      `sent`                    `scanned`                `end`
//! ```

use std::collections::VecDeque;

use lovebird_core::client::subscription::reader::{Item, RawRecord, Reader};
use lovebird_core::error::{Cause, SubscribeError};

use crate::broker::{Partition, unavailable};
use crate::compaction::{Rows, Scan};
use crate::epochs;
use crate::topic::{Items, Message};
use crate::wire::batch::Batch;
use crate::wire::{Code, Epoch};

/// Responses consist of whole batches, so small batches fill them better.
const BATCH_BYTES_MAX: usize = 32 << 10;

const TOO_MANY_EVENTS: &str = "its record has more events than offsets: see `offsets_per_record`";

pub(crate) struct Cursor {
    pub(crate) partition: Partition,
    pub(crate) sent: i64,
    scanned: i64,
    /// The high watermark.
    pub(crate) end: i64,
    /// The epoch in which the offsets of the batches are valid.
    pub(crate) epoch: Epoch,
    /// The cursor stops when its batches have this size. At least 1.
    pub(crate) bytes_max: usize,
    pub(crate) bytes: usize,
    batches: VecDeque<Batch>,
    reader: Option<Box<Reader>>,
    /// The number of records in the reader's latest delivery, and in its largest. The reader keeps room for the largest.
    arrivals: (usize, usize),
    /// The record that is being encoded: its further items, and its further offsets.
    record: Option<(Items, std::ops::Range<i64>)>,
    time_ms: i64,
    /// The error at `scanned`. The client first gets the messages before it.
    failure: Option<Code>,
    /// In a compacted topic, the rows stand in for the records before this log index.
    purged_before: u64,
    scan: Option<Scan>,
}

impl Cursor {
    pub(crate) fn new(partition: Partition, offset: i64) -> Cursor {
        let (batches, reader, arrivals, record, failure) = Default::default();
        // No log has a record 0, but many clients begin there.
        let scanned = offset.max(partition.topic.offset_of(1));
        Cursor {
            partition,
            sent: offset,
            scanned,
            end: 0,
            epoch: 0,
            bytes_max: 1,
            bytes: 0,
            batches,
            reader,
            arrivals,
            record,
            time_ms: 0,
            purged_before: 0,
            scan: None,
            failure,
        }
    }

    /// Frees all buffers. The cursor reads again what it has not sent.
    pub(crate) fn rewind(&mut self) {
        (self.batches, self.bytes, self.reader, self.arrivals, self.record, self.failure) =
            Default::default();
        self.scan = None;
        self.scanned = self.sent.max(self.partition.topic.offset_of(1));
    }

    /// The memory that the reader keeps even at the end of the log.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.arrivals.1 * size_of::<RawRecord>()
    }

    /// Whether the cursor can add nothing more to the next response.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max || self.failure.is_some()
    }

    /// Whether the log already has more for the next response.
    pub(crate) fn is_behind(&self) -> bool {
        !self.is_full() && self.scanned < self.end
    }

    /// Waits for a record, and encodes those that have arrived. Dropping the future loses nothing.
    pub(crate) async fn advance(&mut self) {
        if self.record.is_none() {
            self.arrivals.0 = 0;
            let index = self.partition.topic.index_of(self.scanned);
            if index < self.purged_before {
                return self.advance_in_rows(index).await;
            }
            match self.reader.get_or_insert_with(|| Box::new(self.partition.reader(index))).next().await {
                Ok(Item::Record(record)) => self.begin(record),
                Err(SubscribeError::Purged { first, .. }) if self.partition.topic.is_compacted => {
                    self.purged_before = first;
                    self.reader = None;
                }
                Ok(Item::State { .. }) | Err(SubscribeError::Purged { .. }) => {
                    self.failure = Some(Code::OffsetOutOfRange)
                }
                Err(error @ SubscribeError::Ended { cause: Cause::Refused, .. }) => {
                    self.fail(&error.to_string())
                }
                Err(error) => self.failure = Some(unavailable(error)),
            }
        }
        let mut message = Message::default();
        while let Some((items, offsets)) = &mut self.record
            && self.bytes < self.bytes_max
            && self.failure.is_none()
        {
            match (items.next(), offsets.next()) {
                (None, _) => {
                    (self.scanned, self.record) = (offsets.end, None);
                    if let Some(record) = self.reader.as_mut().and_then(|reader| reader.next_arrived()) {
                        self.begin(record);
                    }
                }
                // The client has begun within this record.
                (_, Some(offset)) if offset < self.scanned => {}
                // The client must stop within this record. At its end, it would miss the further events without an error.
                (_, Some(_)) if offsets.is_empty() && items.next().is_some() => self.fail(TOO_MANY_EVENTS),
                (Some(item), Some(offset)) => match (self.partition.topic.render)(item, &mut message) {
                    Ok(()) => self.push(offset, &message),
                    Err(error) => self.fail(&error.0),
                },
                (_, None) => self.fail("the offsets are used up"),
            }
        }
    }

    async fn advance_in_rows(&mut self, index: u64) {
        let begin = || Scan::of(self.partition.clone(), index, self.purged_before - 1);
        if let Scan::Reading(reading) = self.scan.get_or_insert_with(begin) {
            let read = reading.await;
            self.failure = read.as_ref().err().copied();
            self.scan = read.ok().map(Scan::Read);
        }
        if let Some(Scan::Read(rows)) = self.scan.take() {
            self.scan = self.push_rows(rows).map(Scan::Read);
        }
    }

    /// Returns the rows that have not fitted.
    fn push_rows(&mut self, mut rows: Rows) -> Option<Rows> {
        let topic = self.partition.topic.clone();
        let mut message = Message::default();
        self.time_ms = rows.time_ms;
        while let Some((index, number, event)) = rows.events.pop_front() {
            let offset = topic.offset_of(index) + i64::from(number).min(topic.stride - 1);
            if offset < self.scanned {
                continue;
            }
            self.scanned = offset;
            // As in the log, the client must stop at the record's last offset, not after it.
            let has_further = rows.events.front().is_some_and(|(next, ..)| *next == index);
            match (topic.render)(event, &mut message) {
                Ok(()) if has_further && offset + 1 == topic.offset_of(index + 1) => {
                    self.fail(TOO_MANY_EVENTS)
                }
                Ok(()) => self.push(offset, &message),
                Err(error) => self.fail(&error.0),
            }
            if self.is_full() && (self.failure.is_some() || !rows.events.is_empty()) {
                return Some(rows);
            }
        }
        self.scanned = topic.offset_of(rows.through + 1);
        None
    }

    fn begin(&mut self, record: RawRecord) {
        let (topic, (latest, largest)) = (&self.partition.topic, self.arrivals);
        self.arrivals = (latest + 1, largest.max(latest + 1));
        let offsets = topic.offset_of(record.index)..topic.offset_of(record.index + 1);
        (self.time_ms, self.end) = (millis(record.time_ns), self.end.max(offsets.end));
        self.epoch = self.epoch.max(epochs::of_term(record.term));
        self.record = Some((topic.items(record), offsets));
    }

    fn push(&mut self, offset: i64, message: &Message) {
        let (time_ms, bytes_max) = (self.time_ms, self.bytes_max.min(BATCH_BYTES_MAX));
        match self.batches.back_mut().filter(|batch| batch.takes(offset, time_ms, message, bytes_max)) {
            Some(batch) => self.bytes += batch.push(offset, message),
            None => {
                let batch = Batch::new(offset, time_ms, message);
                self.bytes += batch.len();
                self.batches.push_back(batch);
            }
        }
        self.scanned = offset + 1;
    }

    fn fail(&mut self, reason: &str) {
        let (topic, partition, offset) = (&self.partition.topic.name, self.partition.number, self.scanned);
        lovebird_core::throttled!(
            warn,
            topic,
            partition,
            offset,
            "Kafka's clients cannot read a message, and must seek past it: {reason}"
        );
        self.failure = Some(Code::CorruptMessage);
    }

    /// Takes the batches that fit into `room` bytes. The first batch of a response always fits, or a large message would stop its client.
    pub(crate) fn take(&mut self, room: usize, is_first: bool) -> Result<Vec<Vec<u8>>, Code> {
        let (room, mut taken, mut bytes) = (room.min(self.bytes_max), Vec::new(), 0);
        let fits = |batch: &Batch, bytes| bytes + batch.len() <= room || (is_first && bytes == 0);
        while let Some(batch) = self.batches.pop_front_if(|batch| fits(batch, bytes)) {
            (self.sent, bytes) = (batch.last + 1, bytes + batch.len());
            taken.push(batch.finish(self.epoch));
        }
        self.bytes -= bytes;
        if self.batches.is_empty() {
            // The client's own offset must name a message that cannot be read. So it first passes the gap before that message.
            let has_gap =
                self.sent < self.scanned && self.failure.is_none_or(|code| code == Code::CorruptMessage);
            let gap = has_gap.then(|| Batch::gap(self.scanned - 1, self.time_ms));
            match (gap, self.failure) {
                (Some(gap), _) if fits(&gap, bytes) => {
                    self.sent = self.scanned;
                    taken.push(gap.finish(self.epoch));
                }
                (None, Some(code)) if bytes == 0 => return Err(code),
                _ => {}
            }
        }
        Ok(taken)
    }
}

pub(crate) fn millis(time_ns: u64) -> i64 {
    (time_ns / 1_000_000) as i64
}
