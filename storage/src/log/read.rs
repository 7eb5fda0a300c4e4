//! Reads entries from the segments and verifies each of them.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::format::entry::{Entry, EntryId};

use super::error::OpenError;
use super::format::index::Extent;
use super::format::segment::Segment;
use crate::disk::read_exact_at;

/// If the gap between two extents is smaller than this number of bytes, one call reads both extents. A second call would take more time
/// than reading the bytes of the gap.
const GAP_BYTES: u64 = 4 << 10;

/// Maximum number of bytes to read at a time. With this limit, the bytes are still in the processor's cache when the log verifies them.
const READ_BYTES: u64 = 128 << 10;

/// Reason why entries cannot be read.
pub(super) enum ReadError {
    Disk(io::Error),
    /// A later version wrote an entry.
    Unknown(OpenError),
    /// An entry is damaged, or the file has other data at the entry's position.
    Damaged {
        segment: Arc<Segment>,
        offset: u64,
        id: EntryId,
        what: String,
    },
}

/// Reads all entries of the extents, in order.
pub(super) fn extents(extents: &[Extent], entries: &mut Vec<Entry>) -> Result<(), ReadError> {
    entries.reserve(extents.iter().map(|extent| extent.entries).sum());
    let mut rest = extents;
    while let Some(first) = rest.first() {
        let near = |next: &&Extent| {
            let end = next.offset + next.bytes as u64;
            Arc::ptr_eq(&next.segment, &first.segment) && end <= first.offset + READ_BYTES
        };
        // If entries were written forward, the next extent may lie earlier in the file.
        let gap = |pair: &[Extent]| pair[1].offset.checked_sub(pair[0].offset + pair[0].bytes as u64);
        let close = |pair: &[Extent]| gap(pair).is_some_and(|gap| gap <= GAP_BYTES);
        let count = 1 + rest.windows(2).take_while(|pair| near(&&pair[1]) && close(pair)).count();
        let (together, later) = rest.split_at(count);
        read_together(together, entries)?;
        rest = later;
    }
    Ok(())
}

fn read_together(extents: &[Extent], entries: &mut Vec<Entry>) -> Result<(), ReadError> {
    let (Some(first), Some(last)) = (extents.first(), extents.last()) else { return Ok(()) };
    let mut buffer = vec![0; (last.offset - first.offset) as usize + last.bytes];
    read_exact_at(&*first.segment.file, first.offset, &mut buffer).map_err(|error| match error.kind() {
        // The file is now shorter than when the entries were written.
        io::ErrorKind::UnexpectedEof => ReadError::Damaged {
            segment: first.segment.clone(),
            offset: first.offset,
            id: first.first,
            what: error.to_string(),
        },
        _ => ReadError::Disk(error),
    })?;
    let buffer = Bytes::from(buffer);
    for extent in extents {
        let from = (extent.offset - first.offset) as usize;
        let mut bytes = buffer.slice(from..from + extent.bytes);
        for at in 0..extent.entries as u64 {
            let id = EntryId::new(extent.first.term, extent.first.raft_index + at);
            let offset = extent.offset + (extent.bytes - bytes.len()) as u64;
            let damaged =
                |what: String| ReadError::Damaged { segment: extent.segment.clone(), offset, id, what };
            let entry = Entry::decode(&mut bytes).map_err(|e| match e.unknown() {
                Some(what) => {
                    ReadError::Unknown(OpenError::Version { path: extent.segment.path.clone(), offset, what })
                }
                None => damaged(e.to_string()),
            })?;
            if entry.id() != id {
                return Err(damaged(format!("found entry {}", entry.id())));
            }
            entries.push(entry);
        }
    }
    Ok(())
}
