//! Writes a snapshot of the state of this replica.

use std::io::{self, Read, Write};
use std::sync::Arc;

use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotMeta, SnapshotWriter};

use super::chunk::encode_chunk_header;
use super::compression::{Compression, Compressor};
use super::file::OpenSnapshot;
use super::format::{CHUNK_BYTES, Footer, Version, encode_header};
use super::partial::PartialFile;
use super::{Files, file_name};

/// Writes a snapshot chunk by chunk. Keeps only one chunk and its compressed form in memory.
pub(super) struct ChunkWriter {
    files: Arc<Files>,
    partial: PartialFile,
    name: String,
    version: Version,
    compressor: Option<Compressor>,
    chunk: Vec<u8>,
    chunks: u64,
    content_bytes: u64,
    /// Whether the footer is written.
    is_complete: bool,
}

impl ChunkWriter {
    pub(super) fn create(files: Arc<Files>, meta: &SnapshotMeta) -> io::Result<ChunkWriter> {
        let version = Version::of(files.options.compression);
        let compressor = match files.options.compression {
            Compression::Off => None,
            Compression::Lz4 => Some(Compressor::new()),
        };
        let header = encode_header(version, meta)?;
        let mut partial = files.begin()?;
        partial.append(&header)?;
        let name = file_name(meta.last_entry());
        let chunk = Vec::with_capacity(CHUNK_BYTES);
        Ok(ChunkWriter {
            files,
            partial,
            name,
            version,
            compressor,
            chunk,
            chunks: 0,
            content_bytes: 0,
            is_complete: false,
        })
    }

    /// Writes the last chunk and the footer, unless they are already written.
    fn complete(&mut self) -> io::Result<()> {
        if self.is_complete {
            return Ok(());
        }
        if !self.chunk.is_empty() {
            self.write_chunk()?;
        }
        let footer =
            Footer { content_bytes: self.content_bytes, chunks: self.chunks, checksum: self.partial.crc() };
        self.partial.append(&footer.encode())?;
        self.is_complete = true;
        Ok(())
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        let compressed = self.compressor.as_mut().and_then(|compressor| compressor.compress(&self.chunk));
        let stored = compressed.unwrap_or(&self.chunk);
        self.partial.append(&encode_chunk_header(self.version, self.chunks, &self.chunk, stored))?;
        self.partial.append(stored)?;
        self.chunks += 1;
        self.content_bytes += self.chunk.len() as u64;
        self.chunk.clear();
        Ok(())
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_complete {
            return Err(io::Error::other("the content of the snapshot has ended"));
        }
        if self.chunk.len() == CHUNK_BYTES {
            self.write_chunk()?;
        }
        let part = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..part]);
        Ok(part)
    }

    /// Syncs the complete chunks. The current chunk stays in memory, because only the last chunk of a file may be smaller than
    /// [`CHUNK_BYTES`].
    fn flush(&mut self) -> io::Result<()> {
        self.partial.sync()
    }
}

impl SnapshotWriter for ChunkWriter {
    fn read_back(&mut self) -> io::Result<Box<dyn Read + Send>> {
        self.complete()?;
        OpenSnapshot::open(self.partial.path(), self.partial.file().clone())?.open()
    }

    fn finish_unlisted(mut self: Box<Self>) -> io::Result<Arc<dyn SnapshotFile>> {
        self.complete()?;
        // The name goes with `self`, and the content with the last handle.
        self.partial.file().mark_as_private();
        Ok(Arc::new(OpenSnapshot::open(self.partial.path(), self.partial.file().clone())?))
    }

    fn finish(mut self: Box<Self>) -> io::Result<Arc<dyn SnapshotFile>> {
        self.complete()?;
        self.files.publish(&mut self.partial, &self.name)
    }
}
