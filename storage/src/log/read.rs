//! Reads entries from the segments and verifies each of them.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::format::entry::{Entry, EntryId};

use super::error::OpenError;
use super::format::index::Piece;
use super::format::segment::Segment;
use crate::disk::read_exact_at;

/// If the gap between two pieces is smaller than this number of bytes, one call reads both pieces. A second call would take more time than
/// reading the bytes of the gap.
const GAP_BYTES: u64 = 4 << 10;

/// Maximum number of bytes to read at a time. With this limit, the bytes are still in the processor's cache when the log verifies them.
const READ_BYTES: u64 = 128 << 10;

/// Reason why entries cannot be read.
pub(super) enum Failure {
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

/// Reads all entries of the pieces, in order.
pub(super) fn pieces(pieces: &[Piece], entries: &mut Vec<Entry>) -> Result<(), Failure> {
    entries.reserve(pieces.iter().map(|piece| piece.entries).sum());
    let mut rest = pieces;
    while let Some(first) = rest.first() {
        let near = |next: &&Piece| {
            let end = next.offset + next.bytes as u64;
            Arc::ptr_eq(&next.segment, &first.segment) && end - first.offset <= READ_BYTES
        };
        let close = |pair: &[Piece]| pair[1].offset - (pair[0].offset + pair[0].bytes as u64) <= GAP_BYTES;
        let count = 1 + rest.windows(2).take_while(|pair| near(&&pair[1]) && close(pair)).count();
        let (together, behind) = rest.split_at(count);
        read_together(together, entries)?;
        rest = behind;
    }
    Ok(())
}

fn read_together(pieces: &[Piece], entries: &mut Vec<Entry>) -> Result<(), Failure> {
    let (Some(first), Some(last)) = (pieces.first(), pieces.last()) else { return Ok(()) };
    let mut buffer = vec![0; (last.offset - first.offset) as usize + last.bytes];
    read_exact_at(&*first.segment.file, first.offset, &mut buffer).map_err(|error| match error.kind() {
        // The file is now shorter than when the entries were written.
        io::ErrorKind::UnexpectedEof => Failure::Damaged {
            segment: first.segment.clone(),
            offset: first.offset,
            id: first.first,
            what: error.to_string(),
        },
        _ => Failure::Disk(error),
    })?;
    let buffer = Bytes::from(buffer);
    for piece in pieces {
        let from = (piece.offset - first.offset) as usize;
        let mut bytes = buffer.slice(from..from + piece.bytes);
        for at in 0..piece.entries as u64 {
            let id = EntryId::new(piece.first.term, piece.first.raft_index + at);
            let offset = piece.offset + (piece.bytes - bytes.len()) as u64;
            let damaged =
                |what: String| Failure::Damaged { segment: piece.segment.clone(), offset, id, what };
            let entry = Entry::decode(&mut bytes).map_err(|e| match e.unknown() {
                Some(what) => {
                    Failure::Unknown(OpenError::Version { path: piece.segment.path.clone(), offset, what })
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
