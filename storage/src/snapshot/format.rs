//! Format of a snapshot file. Integers are little-endian. There are two versions. Version 1 stores all chunks uncompressed. Version 2 may
//! compress them. This build reads both versions. It writes version 1 if compression is off, and version 2 otherwise.
//!
//! *Header*. Every version of the format, even a future one, begins with these fields and has the checksum in the same place. So an old
//! build can distinguish a file of a newer version from a damaged file.
//!
//! | offset | bytes | field |
//! |---:|---:|---|
//! | 0 | 8 | magic, `LBIRDSNP` |
//! | 8 | 4 | version, 1 or 2 |
//! | 12 | 4 | length of the metadata |
//! | 16 | … | metadata: [`SnapshotMeta`] in bincode 2 standard, without its last field if that is 0 |
//! | … | 4 | CRC-32C of everything before it |
//!
//! *Chunks*. Each chunk has [`CHUNK_BYTES`] of content. Only the last chunk may have less. An empty snapshot has no chunks.
//!
//! Version 1:
//!
//! | offset | bytes | field |
//! |---:|---:|---|
//! | 0 | 4 | length of the content |
//! | 4 | 4 | CRC-32C of the chunk's number (8 bytes, from 0) and of the content |
//! | 8 | … | content |
//!
//! Version 2:
//!
//! | offset | bytes | field |
//! |---:|---:|---|
//! | 0 | 4 | length of the content |
//! | 4 | 4 | length of the stored bytes: equal to the length of the content if uncompressed, smaller if compressed |
//! | 8 | 4 | CRC-32C of the content after decompression |
//! | 12 | 4 | CRC-32C of the chunk's number (8 bytes, from 0), of the twelve bytes before this field, and of the stored bytes |
//! | 16 | … | stored bytes: the content itself, or an LZ4 block without a length prefix |
//!
//! A reader checks the checksum at offset 12 before it decompresses the chunk. So the decompressor never gets damaged bytes. The checksum
//! at offset 8 detects bugs in the compressor and in the decompressor.
//!
//! *Footer*. The footer is the last [`FOOTER_BYTES`] of the file. Its format is the same in every version.
//!
//! | offset | bytes | field |
//! |---:|---:|---|
//! | 0 | 8 | magic, `LBIRDEND` |
//! | 8 | 8 | total length of the content |
//! | 16 | 8 | number of chunks |
//! | 24 | 4 | CRC-32C of the file before the footer; this checksum identifies the file |
//! | 28 | 4 | CRC-32C of the footer before this field |

use std::io;

use bytes::{Buf, BufMut};
use lovebird_core::ports::snapshot_store::SnapshotMeta;

use super::compression::Compression;
use crate::disk::{DiskFile, read_exact_at};

/// Size of the content of a full chunk in bytes.
pub(super) const CHUNK_BYTES: usize = 1 << 20;

/// Size of the footer in bytes.
pub(super) const FOOTER_BYTES: usize = 32;

const HEADER_FIXED_BYTES: usize = 16;
const HEADER_CRC_BYTES: usize = 4;
const HEADER_MAGIC: &[u8; 8] = b"LBIRDSNP";
const FOOTER_MAGIC: &[u8; 8] = b"LBIRDEND";

/// Maximum size of the metadata in bytes. Metadata is small, because it does not contain the state.
const META_BYTES_MAX: usize = 16 << 20;

/// Format version of a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    /// Version 1: uncompressed.
    Plain,
    /// Version 2: each chunk is compressed if that makes it smaller.
    Compressed,
}

impl Version {
    pub(super) fn of(compression: Compression) -> Version {
        match compression {
            Compression::Off => Version::Plain,
            Compression::Lz4 => Version::Compressed,
        }
    }

    fn number(self) -> u32 {
        match self {
            Version::Plain => 1,
            Version::Compressed => 2,
        }
    }

    fn from_number(number: u32) -> io::Result<Version> {
        match number {
            1 => Ok(Version::Plain),
            2 => Ok(Version::Compressed),
            _ => Err(newer(format!("it has format version {number}; this build knows 1 and 2"))),
        }
    }
}

/// Encodes the header of a file.
pub(super) fn encode_header(version: Version, meta: &SnapshotMeta) -> io::Result<Vec<u8>> {
    let meta = meta.encode().map_err(io::Error::other)?;
    if meta.len() > META_BYTES_MAX {
        // Nodes refuse a file if its metadata is larger than `META_BYTES_MAX`. So do not write such a file.
        let text =
            format!("the snapshot's metadata has {} bytes; at most {META_BYTES_MAX} are allowed", meta.len());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    let mut out = Vec::with_capacity(HEADER_FIXED_BYTES + meta.len() + HEADER_CRC_BYTES);
    out.put_slice(HEADER_MAGIC);
    out.put_u32_le(version.number());
    out.put_u32_le(meta.len() as u32);
    out.put_slice(&meta);
    out.put_u32_le(crc32c::crc32c(&out));
    Ok(out)
}

/// The header of a file.
#[derive(Clone, Debug)]
pub(super) struct Header {
    pub(super) version: Version,
    pub(super) meta: SnapshotMeta,
    /// Length of the header in bytes. This is also the offset of the first chunk.
    pub(super) bytes: u64,
    /// Checksum of all bytes of the header. The computation of the file's checksum starts with this value.
    pub(super) crc: u32,
}

impl Header {
    /// Reads the header of a file with `length` bytes.
    pub(super) fn read(file: &dyn DiskFile, length: u64) -> io::Result<Header> {
        let mut fixed = [0; HEADER_FIXED_BYTES];
        let read = file.read_at(0, &mut fixed)?;
        let magic = read.min(HEADER_MAGIC.len());
        if fixed[..magic] != HEADER_MAGIC[..magic] {
            return Err(invalid("it is not a snapshot file".to_owned()));
        }
        let mut fields = &fixed[HEADER_MAGIC.len()..];
        let (version, meta_bytes) = (fields.get_u32_le(), fields.get_u32_le() as usize);
        let bytes = HEADER_FIXED_BYTES + meta_bytes + HEADER_CRC_BYTES;
        if meta_bytes > META_BYTES_MAX || (bytes + FOOTER_BYTES) as u64 > length {
            // Perhaps the end of the file is missing. So check the footer first: the error about a missing footer is clearer than the error
            // about the header.
            Footer::read(file, length)?;
            return Err(invalid(format!("its header has an invalid metadata length of {meta_bytes} bytes")));
        }
        let mut header = vec![0; bytes];
        read_exact_at(file, 0, &mut header)?;
        let (covered, mut crc) = header.split_at(bytes - HEADER_CRC_BYTES);
        if crc32c::crc32c(covered) != crc.get_u32_le() {
            return Err(invalid("its header does not match its checksum".to_owned()));
        }
        let version = Version::from_number(version)?;
        let meta = SnapshotMeta::decode(&covered[HEADER_FIXED_BYTES..])
            .map_err(|e| newer(format!("this build cannot read its metadata ({e})")))?;
        Ok(Header { version, meta, bytes: bytes as u64, crc: crc32c::crc32c(&header) })
    }
}

/// The footer of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Footer {
    pub(super) content_bytes: u64,
    pub(super) chunks: u64,
    pub(super) checksum: u32,
}

impl Footer {
    pub(super) fn encode(&self) -> [u8; FOOTER_BYTES] {
        let mut footer = [0; FOOTER_BYTES];
        let mut out = &mut footer[..];
        out.put_slice(FOOTER_MAGIC);
        out.put_u64_le(self.content_bytes);
        out.put_u64_le(self.chunks);
        out.put_u32_le(self.checksum);
        let crc = crc32c::crc32c(&footer[..FOOTER_BYTES - 4]);
        footer[FOOTER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        footer
    }

    /// Reads the footer of a file with `length` bytes.
    pub(super) fn read(file: &dyn DiskFile, length: u64) -> io::Result<Footer> {
        let missing = || invalid("it has no footer, so it was never finished".to_owned());
        let at = length.checked_sub(FOOTER_BYTES as u64).ok_or_else(missing)?;
        let mut footer = [0; FOOTER_BYTES];
        read_exact_at(file, at, &mut footer)?;
        if !footer.starts_with(FOOTER_MAGIC) {
            return Err(missing());
        }
        let (covered, mut crc) = footer.split_at(FOOTER_BYTES - 4);
        if crc32c::crc32c(covered) != crc.get_u32_le() {
            return Err(invalid("its footer does not match its checksum".to_owned()));
        }
        let mut fields = &covered[8..];
        Ok(Footer {
            content_bytes: fields.get_u64_le(),
            chunks: fields.get_u64_le(),
            checksum: fields.get_u32_le(),
        })
    }
}

/// Returns the error for data of a newer version. Such data is not damaged.
fn newer(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, format!("{text}: upgrade this node"))
}

pub(super) fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
