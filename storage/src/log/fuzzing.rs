//! Gives the fuzz targets access to the log's private functions. This module has its own types. So the fuzz targets do not change when the
//! log's types change.
//!
//! Each function that decodes bytes also encodes the result again. A fuzz target can then compare the new bytes with the original ones.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use lovebird_core::format::identity::GroupId;

use super::format::footer::{self, FooterState};
use super::format::frame::{self, FrameHeader};
use super::format::index::Index;
use super::format::operation::Operation;
use super::format::segment::Segment;
use super::recovery::scan::{self, SegmentBounds, Tail};
use crate::disk::{Disk, MemoryDisk};

/// The fields of a frame's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameFields {
    /// Random number of the log to which the frame belongs.
    pub log: u64,
    /// Number of the frame in the stream.
    pub sequence: u64,
    /// Stream offset where the frame begins.
    pub stream: u64,
    /// Everything before this stream offset was already synced when the log wrote this frame.
    pub durable: u64,
}

/// A frame that a scan accepted as valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidFrame {
    /// Offset in the file.
    pub offset: u64,
    /// The fields of the frame's header.
    pub fields: FrameFields,
    /// The frame's payload.
    pub payload: Bytes,
}

/// Describes the bytes after the last accepted frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There are only zeros.
    Clean,
    /// There is an unfinished write, which ends at this offset.
    Torn(u64),
    /// A frame of a later version is at this offset.
    Later(u64),
    /// Acknowledged data is damaged. If the value is an offset, the frame at this offset proves that the damaged data had been synced. If
    /// the value is `None`, the next segment is the proof. In this case, the argument `end` of `scan` was the position of the next
    /// segment.
    Damaged(Option<u64>),
}

/// Result of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scanned {
    /// The accepted frames, in order.
    pub taken: Vec<ValidFrame>,
    /// Offset in the file where the accepted frames end.
    pub end: u64,
    /// The highest `durable` offset in the headers of the accepted frames. If a mark follows these frames, this value includes the
    /// `durable` offset of the mark.
    pub durable: u64,
    /// Describes the bytes after the accepted frames.
    pub verdict: Verdict,
}

/// Scans the bytes of a segment. `first` describes the expected first frame. If there is a next segment, `end` is the stream offset where
/// the next segment begins.
pub fn scan(bytes: &Bytes, first: FrameFields, end: Option<u64>) -> Scanned {
    let FrameFields { log, sequence, stream, .. } = first;
    let scan = scan::scan(bytes, SegmentBounds { log, stream, sequence, end, reused: false });
    let taken = scan.frames.into_iter().map(|(offset, frame)| {
        let FrameHeader { log, sequence, stream, durable } = frame.header;
        ValidFrame { offset, fields: FrameFields { log, sequence, stream, durable }, payload: frame.payload }
    });
    let verdict = match scan.tail {
        Tail::Clean => Verdict::Clean,
        Tail::Torn { until } => Verdict::Torn(until),
        Tail::Damaged { proof } => Verdict::Damaged(proof),
        Tail::Later { at, .. } => Verdict::Later(at),
    };
    Scanned { taken: taken.collect(), end: scan.end, durable: scan.durable, verdict }
}

/// Encodes a frame as the writer does, with padding.
pub fn seal(payload: &[u8], fields: FrameFields) -> BytesMut {
    let FrameFields { log, sequence, stream, durable } = fields;
    let mut frame = BytesMut::new();
    frame::begin(&mut frame);
    frame.extend_from_slice(payload);
    frame::seal(&mut frame, FrameHeader { log, sequence, stream, durable });
    frame
}

/// Decodes the first operation of a payload. Returns the group of the operation, and the result of encoding the operation again.
pub fn operation(payload: &mut Bytes) -> Option<(GroupId, BytesMut)> {
    let (group, operation) = Operation::decode(payload).ok()?;
    let mut bytes = BytesMut::new();
    operation.encode(group, &mut bytes);
    Some((group, bytes))
}

/// Reads the footer of segment `number` from the bytes of its file, and encodes the footer again. Returns the new bytes, from the beginning
/// of the footer to the end of the file.
///
/// # Panics
/// Panics if the index of a group in the footer is inconsistent.
pub fn footer(file: &[u8], number: u64) -> Option<BytesMut> {
    let segment = segment(file, number);
    let FooterState::Valid(footer) = footer::read(&segment).expect("a disk in memory does not fail") else {
        return None;
    };
    let encoded = footer::encode(footer.sealed, footer.at, footer.version, &footer.groups);
    for part in footer.groups.into_iter().flat_map(|group| group.parts) {
        let mut index = Index::default();
        index.push_segment(part);
        check(&index);
    }
    Some(encoded)
}

fn segment(bytes: &[u8], number: u64) -> Arc<Segment> {
    let (disk, path) = (MemoryDisk::new(), Path::new("segment"));
    disk.create_dir(Path::new("")).expect("a disk in memory does not fail");
    let file = disk.create(path).expect("a disk in memory does not fail");
    file.write_at(0, bytes).expect("a disk in memory does not fail");
    Arc::new(Segment { number, path: PathBuf::from(path), file })
}

/// Checks that all lookups in a valid index work.
fn check(index: &Index) {
    let (Some(first), Some(end)) = (index.first(), index.end()) else { return };
    let mut extents = Vec::new();
    let (found_end, _) = index.extents(first..end, usize::MAX, &mut extents);
    assert_eq!(found_end, end, "the extents of entries {first}..{end} end early");
    for pair in extents.windows(2) {
        let end = pair[0].offset + pair[0].bytes as u64;
        assert!(end <= pair[1].offset, "an extent at byte {} begins before byte {end}", pair[1].offset);
    }
    let entries: usize = extents.iter().map(|extent| extent.entries).sum();
    assert_eq!(
        entries as u64,
        end - first,
        "the extents of entries {first}..{end} hold another number of them"
    );
    for raft_index in first..end {
        let point = index.point(raft_index).expect("an entry within the index");
        assert_eq!(point.id.raft_index, raft_index, "the index has another entry at raft index {raft_index}");
        if let Some(found) = point.numbering.and_then(|numbering| index.find(numbering.last_index)) {
            assert!((first..end).contains(&found), "entry {found} is not among {first}..{end}");
        }
    }
}
