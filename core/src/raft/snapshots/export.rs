//! Streams a snapshot to an operator, or to another member.

use std::sync::Arc;

use futures_util::{StreamExt, stream};

use super::images::STREAMED;
use crate::format::entry::EntryId;
use crate::ports::budget::Reservation;
use crate::ports::runtime;
use crate::ports::snapshot_store::{SnapshotFile, SnapshotId};
use crate::ports::transport::{ExportPiece, Replies, SnapshotPiece, TransportError};
use crate::service::on_disk::streamed::Outgoing;

/// Maximum number of bytes of a snapshot file in one exported piece.
const PIECE_BYTES: usize = 1 << 20;

/// Memory that an export uses, in bytes. This is enough for two pieces, because an export sends one piece while it reads the next.
pub(crate) const EXPORT_BYTES: usize = 2 * PIECE_BYTES;

/// Streams the bytes of a snapshot, piece by piece. `held` is the memory that the export has reserved. This memory is released after the
/// last piece.
pub(crate) fn export(file: Arc<dyn SnapshotFile>, held: Reservation) -> Replies<ExportPiece> {
    stream::unfold(Some((file, 0, held)), async |going| {
        let (file, offset, held) = going?;
        let (reader, length) = (file.clone(), file.id().length);
        if offset >= length {
            return None;
        }
        Some(match runtime::blocking(move || reader.read_raw(offset, PIECE_BYTES)).await {
            Ok(bytes) if bytes.is_empty() => {
                let text = format!("the snapshot file ends at byte {offset} of {length}");
                (Err(TransportError::refusal(text)), None)
            }
            Ok(bytes) => {
                let next = offset + bytes.len() as u64;
                let index = file.meta().numbering.last_index;
                (Ok(ExportPiece { index, length, bytes }), Some((file, next, held)))
            }
            Err(error) => (Err(TransportError::refused("the snapshot cannot be read", &error)), None),
        })
    })
    .boxed()
}

/// Like [`export`], for a streamed image whose checkpoint ends with the entry `last`.
pub(super) fn export_stream(last: EntryId, outgoing: Outgoing, held: Reservation) -> Replies<SnapshotPiece> {
    let id = SnapshotId { last, length: STREAMED, checksum: 0 };
    stream::unfold(Some((outgoing, held)), move |going| async move {
        let (mut outgoing, held) = going?;
        if outgoing.has_ended() {
            return None;
        }
        let next = outgoing.next(PIECE_BYTES).await;
        Some(match next {
            Ok(bytes) => (Ok(SnapshotPiece { id, bytes }), Some((outgoing, held))),
            Err(error) => (Err(TransportError::refused("the store cannot be copied", &error)), None),
        })
    })
    .boxed()
}
