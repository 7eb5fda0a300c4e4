//! Finds the end of a closed log, without changing it.

use std::path::{Path, PathBuf};

use super::format::segment::{self, HeaderVerdict, SEGMENT_HEADER_BYTES, Segment};
use super::recovery::scan::{SegmentBounds, Tail, later_frames, scan};
use crate::disk::Disk;

/// The last segment in `dir`, and the stream offset up to which its data reaches. `None` if its header cannot be read.
pub(crate) fn end_of_log(disk: &dyn Disk, dir: &Path) -> Option<(PathBuf, u64)> {
    let number = disk.list(dir).ok()?.iter().filter_map(|name| segment::number_of(name)).max()?;
    let path = segment::path(dir, number);
    let last = Segment { number, file: disk.open(&path).ok()?, path };
    let HeaderVerdict::Good(header) = segment::verdict(&last).ok()? else { return None };
    let content = segment::content(&last).ok()?;
    let scanned = scan(&content.bytes, SegmentBounds::new(&header, &content, None));
    let end = header.stream.saturating_add(scanned.end - SEGMENT_HEADER_BYTES as u64);
    let end = match scanned.tail {
        Tail::Clean | Tail::Torn { .. } => end,
        Tail::Later { .. } => return None,
        // The log finds a hole by itself, and a repair may fill it.
        Tail::Damaged { .. } => {
            let frame = later_frames(&content.bytes, scanned.end, end, header.log).pop()?;
            frame.header.stream + if frame.is_mark() { 0 } else { frame.bytes() }
        }
    };
    Some((last.path, end))
}
