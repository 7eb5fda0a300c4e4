//! Packs the entries of many groups into few objects. **`Piece` and `Section` are a data format.**

use std::io;

use bytes::Bytes;
use lovebird_core::format::entry::{BODY_BYTES_MAX, Entry, decode_entries};
use lovebird_core::format::identity::GroupId;
use lovebird_core::format::skip::Verdicts;
use lovebird_core::ports::transport::backups::{Entries, Life};
use serde::{Deserialize, Serialize};

use super::layout::numbered;
use super::shelf::Shelf;

/// A piece ends with the section that reaches this size.
const PIECE_BYTES: usize = 4 << 20;

/// A node sends about 1 MiB of entries at a time, and one more entry.
const SECTION_BYTES_MAX: u64 = 2 * BODY_BYTES_MAX as u64;

pub(super) type Piece = Vec<Section>;

/// Entries of one group, without a gap.
#[derive(Serialize, Deserialize)]
pub(super) struct Section {
    pub(super) group: GroupId,
    pub(super) life: Life,
    pub(super) verdicts: Verdicts,
    /// Size of the encoded entries.
    bytes: u64,
    /// The encoded entries, as an LZ4 block.
    compressed: Bytes,
}

impl Section {
    pub(super) fn entries(&self) -> io::Result<Vec<Entry>> {
        let damaged = |reason: String| {
            io::Error::new(io::ErrorKind::InvalidData, format!("a piece has damaged entries: {reason}"))
        };
        let bytes = lz4_flex::block::decompress(&self.compressed, self.bytes.min(SECTION_BYTES_MAX) as usize);
        let bytes = bytes.map_err(|error| damaged(error.to_string()))?;
        decode_entries(bytes.into()).map_err(|error| damaged(error.to_string()))
    }
}

/// Adds pieces to one stream.
pub(super) struct Packer<'a> {
    shelf: &'a Shelf,
    pub(super) stream: &'a str,
    /// The next entries go into this piece, or into a later one.
    pub(super) next: u64,
    open: Piece,
    open_bytes: usize,
    /// Size of the pieces so far.
    pub(super) stored_bytes: u64,
}

impl<'a> Packer<'a> {
    pub(super) fn new(shelf: &'a Shelf, stream: &'a str, next: u64) -> Packer<'a> {
        Packer { shelf, stream, next, open: Vec::new(), open_bytes: 0, stored_bytes: 0 }
    }

    pub(super) async fn add(&mut self, group: GroupId, life: Life, entries: Entries) -> io::Result<()> {
        let mut compressed = lz4_flex::block::compress(&entries.bytes);
        compressed.shrink_to_fit();
        let bytes = entries.bytes.len() as u64;
        self.open_bytes += compressed.len();
        self.open.push(Section {
            group,
            life,
            verdicts: entries.verdicts,
            bytes,
            compressed: compressed.into(),
        });
        if self.open_bytes >= PIECE_BYTES { self.flush().await } else { Ok(()) }
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        while !self.open.is_empty() {
            match self.shelf.create(self.stream, &numbered(self.next), &self.open).await {
                Ok(bytes) => {
                    self.stored_bytes += bytes;
                    self.open.clear();
                    self.open_bytes = 0;
                }
                // Another writer has taken this number.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
            self.next += 1;
        }
        Ok(())
    }
}
