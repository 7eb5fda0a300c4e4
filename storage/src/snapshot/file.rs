//! A finished snapshot file, open for reading.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotId, SnapshotMeta};

use super::chunk::ChunkReader;
use super::format::{Footer, Header};
use crate::disk::DiskFile;

/// A finished snapshot file. This handle can still read the file after the file was removed from the directory.
pub(crate) struct OpenSnapshot {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    header: Header,
    footer: Footer,
    id: SnapshotId,
}

impl OpenSnapshot {
    /// Checks the header and the footer. The chunks are verified when they are read.
    pub(super) fn open(path: &Path, file: Arc<dyn DiskFile>) -> io::Result<OpenSnapshot> {
        let opened = || {
            let length = file.len()?;
            let header = Header::read(&*file, length)?;
            let footer = Footer::read(&*file, length)?;
            let id = SnapshotId { last: header.meta.last_entry(), length, checksum: footer.checksum };
            Ok((header, footer, id))
        };
        let (header, footer, id) = opened().map_err(|e| at(path, e))?;
        Ok(OpenSnapshot { path: path.into(), file, header, footer, id })
    }

    /// Reads and verifies every chunk, one at a time.
    pub(super) fn verify(&self) -> io::Result<()> {
        let mut content = self.content();
        while content.next_chunk()? {}
        Ok(())
    }

    fn content(&self) -> ContentReader {
        ContentReader {
            path: self.path.clone(),
            file: self.file.clone(),
            chunks: ChunkReader::new(&self.header, self.footer, self.id.length),
            chunk: Vec::new(),
            read: 0,
        }
    }
}

impl SnapshotFile for OpenSnapshot {
    fn meta(&self) -> &SnapshotMeta {
        &self.header.meta
    }

    fn id(&self) -> SnapshotId {
        self.id
    }

    fn content_bytes(&self) -> u64 {
        self.footer.content_bytes
    }

    fn read_raw(&self, offset: u64, bytes: usize) -> io::Result<Bytes> {
        let rest = self.id.length.saturating_sub(offset);
        let mut buffer = vec![0; bytes.min(usize::try_from(rest).unwrap_or(usize::MAX))];
        let read = self.file.read_at(offset, &mut buffer).map_err(|e| at(&self.path, e))?;
        buffer.truncate(read);
        Ok(buffer.into())
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(self.content()))
    }
}

/// Reads the state machine's data. Keeps only one chunk in memory.
struct ContentReader {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    chunks: ChunkReader,
    chunk: Vec<u8>,
    /// Number of bytes that the caller has already read from the current chunk.
    read: usize,
}

impl ContentReader {
    /// Reads the next chunk. Returns `false` at the end.
    fn next_chunk(&mut self) -> io::Result<bool> {
        self.read = 0;
        self.chunks.next(&*self.file, &mut self.chunk).map_err(|e| at(&self.path, e))?;
        Ok(!self.chunk.is_empty())
    }
}

impl Read for ContentReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.read == self.chunk.len() && !buffer.is_empty() {
            self.next_chunk()?;
        }
        let bytes = buffer.len().min(self.chunk.len() - self.read);
        buffer[..bytes].copy_from_slice(&self.chunk[self.read..self.read + bytes]);
        self.read += bytes;
        Ok(bytes)
    }
}

pub(super) fn at(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("the snapshot {}: {error}", path.display()))
}
