//! Encodes and reads the chunks of a snapshot file. `format` describes their bytes.

use std::fmt;
use std::io;

use bytes::{Buf, BufMut};

use super::compression::decompress;
use super::format::{CHUNK_BYTES, FOOTER_BYTES, Footer, Header, Version, invalid};
use crate::disk::{DiskFile, read_exact_at};

const HEADER_BYTES_MAX: usize = 16;
const CRC_BYTES: usize = 4;

impl Version {
    /// Size of a chunk's header in bytes. The stored bytes follow the header.
    fn chunk_header_bytes(self) -> usize {
        match self {
            Version::Plain => 8,
            Version::Compressed => 16,
        }
    }
}

/// Encodes the header of a chunk. The caller writes this header first, and then the bytes in `stored`.
pub(super) fn encode_chunk_header(version: Version, number: u64, content: &[u8], stored: &[u8]) -> Vec<u8> {
    let mut header = Vec::with_capacity(HEADER_BYTES_MAX);
    header.put_u32_le(content.len() as u32);
    if version == Version::Compressed {
        header.put_u32_le(stored.len() as u32);
        header.put_u32_le(crc32c::crc32c(content));
    }
    let crc = chunk_crc(version, number, &header, stored);
    header.put_u32_le(crc);
    header
}

/// Computes the checksum of a chunk. The checksum also covers the chunk's number, so that a reader detects swapped chunks.
fn chunk_crc(version: Version, number: u64, fields: &[u8], stored: &[u8]) -> u32 {
    let mut crc = crc32c::crc32c(&number.to_le_bytes());
    if version == Version::Compressed {
        crc = crc32c::crc32c_append(crc, fields);
    }
    crc32c::crc32c_append(crc, stored)
}

/// The fields of a chunk's header.
struct ChunkHeader {
    content_bytes: usize,
    stored_bytes: usize,
    /// Checksum of the content before compression. `None` in version 1, which never compresses the content.
    content_crc: Option<u32>,
    crc: u32,
}

impl ChunkHeader {
    fn decode(version: Version, mut bytes: &[u8]) -> ChunkHeader {
        let content_bytes = bytes.get_u32_le() as usize;
        let (stored_bytes, content_crc) = match version {
            Version::Plain => (content_bytes, None),
            Version::Compressed => (bytes.get_u32_le() as usize, Some(bytes.get_u32_le())),
        };
        ChunkHeader { content_bytes, stored_bytes, content_crc, crc: bytes.get_u32_le() }
    }

    /// Whether the lengths in this header are possible. `room` is the number of bytes in the file after the header. A reader checks this
    /// before it allocates memory for the chunk.
    fn is_possible(&self, room: u64) -> bool {
        let stored = 1..=self.content_bytes;
        self.content_bytes <= CHUNK_BYTES
            && stored.contains(&self.stored_bytes)
            && self.stored_bytes as u64 <= room
    }

    fn is_compressed(&self) -> bool {
        self.stored_bytes < self.content_bytes
    }
}

impl fmt::Display for ChunkHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.content_bytes)?;
        if self.stored_bytes != self.content_bytes {
            write!(f, " in {}", self.stored_bytes)?;
        }
        Ok(())
    }
}

/// Reads the chunks of a file one after another and verifies each of them.
pub(super) struct ChunkReader {
    version: Version,
    footer: Footer,
    /// Offsets of the next chunk and of the footer.
    at: u64,
    end: u64,
    number: u64,
    content_bytes: u64,
    /// Checksum of all bytes of the file before the next chunk.
    crc: u32,
    /// Buffer for the stored bytes of a compressed chunk.
    stored: Vec<u8>,
}

impl ChunkReader {
    /// Begins to read at the first chunk. `length` is the size of the file in bytes.
    pub(super) fn new(header: &Header, footer: Footer, length: u64) -> Self {
        ChunkReader {
            version: header.version,
            footer,
            at: header.bytes,
            end: length - FOOTER_BYTES as u64,
            number: 0,
            content_bytes: 0,
            crc: header.crc,
            stored: Vec::new(),
        }
    }

    /// Replaces `content` with the content of the next chunk. If there are no more chunks, `content` is empty, and the whole file has been
    /// verified.
    pub(super) fn next(&mut self, file: &dyn DiskFile, content: &mut Vec<u8>) -> io::Result<()> {
        let read = self.read_next(file, content);
        if read.is_err() {
            // The check has failed, so the caller must not get this content.
            content.clear();
        }
        read
    }

    fn read_next(&mut self, file: &dyn DiskFile, content: &mut Vec<u8>) -> io::Result<()> {
        if self.at == self.end {
            content.clear();
            return self.check_end();
        }
        let header_bytes = self.version.chunk_header_bytes();
        if self.end - self.at < header_bytes as u64 {
            return Err(invalid(format!("its last chunk, at byte {}, is cut short", self.at)));
        }
        let mut header = [0; HEADER_BYTES_MAX];
        let header = &mut header[..header_bytes];
        read_exact_at(file, self.at, header)?;
        let fields = ChunkHeader::decode(self.version, header);
        if !fields.is_possible(self.end - self.at - header_bytes as u64) {
            return Err(self.wrong(&format!("has an invalid length of {fields}")));
        }
        // Do not clear the buffers first, because the read overwrites every byte.
        content.resize(fields.content_bytes, 0);
        if fields.is_compressed() {
            self.stored.resize(fields.stored_bytes, 0);
        }
        let stored = if fields.is_compressed() { &mut self.stored } else { &mut *content };
        read_exact_at(file, self.at + header_bytes as u64, stored)?;
        if chunk_crc(self.version, self.number, &header[..header_bytes - CRC_BYTES], stored) != fields.crc {
            return Err(self.wrong("does not match its checksum"));
        }
        let crc = crc32c::crc32c_append(crc32c::crc32c_append(self.crc, header), stored);
        if fields.is_compressed() {
            decompress(&self.stored, content)
                .map_err(|e| self.wrong(&format!("cannot be decompressed: {e}")))?;
        }
        if fields.content_crc.is_some_and(|crc| crc != crc32c::crc32c(content)) {
            return Err(self.wrong("fails the content checksum"));
        }
        self.crc = crc;
        self.at += (header_bytes + fields.stored_bytes) as u64;
        self.number += 1;
        self.content_bytes += fields.content_bytes as u64;
        Ok(())
    }

    fn wrong(&self, what: &str) -> io::Error {
        lovebird_core::sometimes!("a read finds a damaged snapshot chunk");
        invalid(format!("its chunk at byte {} {what}", self.at))
    }

    fn check_end(&self) -> io::Result<()> {
        let found = Footer { content_bytes: self.content_bytes, chunks: self.number, checksum: self.crc };
        if found != self.footer {
            return Err(invalid(format!(
                "its footer expects {:?}, but the file contains {found:?}",
                self.footer
            )));
        }
        Ok(())
    }
}
