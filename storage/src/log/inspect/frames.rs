//! The content of the stream: frames, operations, entries and records. Each item has its offset in the file.

use std::path::Path;

use bytes::Bytes;
use lovebird_core::format::entry::{Entry, EntryId, HEADER_BYTES};
use lovebird_core::format::identity::GroupId;
use lovebird_core::format::record::{Record, RecordError, records};
use lovebird_core::ports::log_store::Vote;

use crate::log::error::OpenError;
use crate::log::format::frame::{FRAME_HEADER_BYTES, Frame};
use crate::log::format::operation::{OPERATION_HEADER_BYTES, Operation, Point};
use crate::log::recovery::replay;

/// A valid frame. Each frame contains the operations of one write.
#[derive(Clone, Debug)]
pub struct FrameView {
    /// Offset in the file.
    pub offset: u64,
    /// Size of the frame in the file, with padding.
    pub bytes: u64,
    /// Number of the frame in the stream. The first frame has number 1.
    pub sequence: u64,
    /// Stream offset where the frame begins.
    pub stream: u64,
    /// Everything before this stream offset was already synced when the log wrote this frame.
    pub durable: u64,
    payload: Bytes,
}

/// An operation: one change to the log of one group.
#[derive(Clone, Debug)]
pub struct OperationView {
    /// Offset in the file.
    pub offset: u64,
    /// The group.
    pub group: GroupId,
    /// The change that the operation makes.
    pub change: Change,
}

/// The change that an operation makes.
#[derive(Clone, Debug)]
pub enum Change {
    /// Appends these entries.
    Append(Vec<EntryView>),
    /// Removes all entries after the given entry. `None` removes all entries.
    TruncateAfter(Option<EntryId>),
    /// Purges all entries up to `last`, including `last`.
    PurgeUpTo {
        /// The last entry to purge.
        last: EntryId,
        /// Highest log index in all entries up to `last`, including `last`. `None` if unknown.
        last_index: Option<u64>,
    },
    /// Saves this vote.
    Vote(Vote),
    /// Saves this commit index.
    Committed(Option<EntryId>),
    /// Makes the group empty, as if it had never existed.
    Erase,
    /// Repeats entries that the group already has, so that the log can remove the older segment with the originals.
    Forward(Vec<EntryView>),
    /// State of the group at the head of a segment.
    Checkpoint {
        /// The last purged entry.
        purged: Option<EntryId>,
        /// The last entry. If the log has no entries, `last` is the last purged entry.
        last: Option<EntryId>,
        /// Highest log index in all entries up to `last`, including `last`. `None` if unknown.
        last_index: Option<u64>,
        /// The vote.
        vote: Option<Vote>,
        /// The commit index.
        committed: Option<EntryId>,
    },
}

/// An entry.
#[derive(Clone, Debug)]
pub struct EntryView {
    /// Offset in the file.
    pub offset: u64,
    /// The entry.
    pub entry: Entry,
}

/// A record.
#[derive(Clone, Debug)]
pub struct RecordView {
    /// Offset in the file.
    pub offset: u64,
    /// Log index of the record. `None` if the record has no log index. [`lovebird_core::format::fence`] explains which records get a log
    /// index.
    pub log_index: Option<u64>,
    /// The record.
    pub record: Record,
}

impl FrameView {
    pub(super) fn new(offset: u64, frame: &Frame) -> FrameView {
        let header = frame.header;
        FrameView {
            offset,
            bytes: frame.bytes(),
            sequence: header.sequence,
            stream: header.stream,
            durable: header.durable,
            payload: frame.payload.clone(),
        }
    }

    /// If a node would refuse to open a log with this frame, returns the reason. If a node would accept the frame, returns `None`.
    pub(super) fn decode_error(&self, path: &Path) -> Option<OpenError> {
        let mut rest = self.payload.clone();
        while !rest.is_empty() {
            let at = self.end() - rest.len() as u64;
            if let Err(why) = Operation::decode(&mut rest) {
                return Some(replay::decode_error(path, at, why));
            }
        }
        None
    }

    /// Offset in the file where the payload ends.
    fn end(&self) -> u64 {
        self.offset + (FRAME_HEADER_BYTES + self.payload.len()) as u64
    }

    /// Iterates over the operations of the frame. If an operation cannot be read, the iterator returns the operation's offset in the file
    /// as an error. Then the iteration ends. [`SegmentView::problems`](super::SegmentView::problems) says why the operation cannot be read.
    pub fn operations(&self) -> impl Iterator<Item = Result<OperationView, u64>> + use<> {
        let end = self.end();
        let mut rest = self.payload.clone();
        std::iter::from_fn(move || {
            let offset = end - rest.len() as u64;
            if rest.is_empty() {
                return None;
            }
            let operation = Operation::decode(&mut rest);
            if operation.is_err() {
                rest.clear();
            }
            Some(operation.map_err(|_| offset).map(|(group, operation)| OperationView {
                offset,
                group,
                change: change(operation, offset + OPERATION_HEADER_BYTES as u64),
            }))
        })
    }
}

fn change(operation: Operation, offset: u64) -> Change {
    let last_index = |point: Point| point.numbering.map(|numbering| numbering.last_index);
    let views = |mut offset: u64, entries: Vec<Entry>| {
        let views = entries.into_iter().map(|entry| {
            let view = EntryView { offset, entry };
            offset += view.entry.encoded_bytes() as u64;
            view
        });
        views.collect()
    };
    match operation {
        Operation::Append(entries) => Change::Append(views(offset, entries)),
        Operation::Forward(forward) => {
            Change::Forward(views(offset + forward.prefix_bytes(), forward.entries))
        }
        Operation::TruncateAfter(last) => Change::TruncateAfter(last.map(|point| point.id)),
        Operation::PurgeUpTo(point) => Change::PurgeUpTo { last: point.id, last_index: last_index(point) },
        Operation::Erase => Change::Erase,
        Operation::Vote(vote) => Change::Vote(vote),
        Operation::Committed(committed) => Change::Committed(committed),
        Operation::Checkpoint(checkpoint) => Change::Checkpoint {
            purged: checkpoint.purged.map(|point| point.id),
            last: checkpoint.last.map(|point| point.id),
            last_index: checkpoint.last.map_or(Some(0), last_index),
            vote: checkpoint.vote,
            committed: checkpoint.committed,
        },
    }
}

impl EntryView {
    /// Iterates over the records of the entry. Only batches of commands have records. The iteration ends after an error.
    pub fn records(&self) -> impl Iterator<Item = Result<RecordView, RecordError>> + use<> {
        let header = self.entry.header;
        let batch = if header.record_count > 0 { self.entry.body.clone() } else { Bytes::new() };
        let first = (header.first_index > 0).then_some(header.first_index);
        let mut offset = self.offset + HEADER_BYTES as u64;
        records(batch).zip(0..).map(move |(record, at)| {
            let record = record?;
            let view = RecordView { offset, log_index: first.map(|first| first + at), record };
            offset += view.record.as_ref().encoded_bytes() as u64;
            Ok(view)
        })
    }
}
