//! Compression of the chunks in snapshot files.
//!
//! Each chunk is a separate LZ4 block. So a reader or a writer keeps only one chunk and its compressed form in memory, even for a large
//! file. A chunk that does not get smaller is stored uncompressed.
//!
//! # Why LZ4
//!
//! The LZ4 library is written in safe Rust, while zstd needs a C compiler and slows a clean build. zstd makes smaller files. But a node has
//! only a few cores, and it needs them to execute commands. A replica must also decompress a snapshot before it can continue, for example
//! after a start, and LZ4 decompresses several times as fast.
//!
//! # Why it is the default
//!
//! A node writes snapshots in the background, so compression may take some time. But a snapshot must not delay the log, and a smaller file
//! delays the log less. A smaller file is also sent faster. For data that cannot be compressed, the attempt costs almost no time. Use
//! [`Compression::Off`] in two cases: the state is already compressed or encrypted, or the disk and the network are both faster than the
//! compression.

use std::fmt;
use std::io;

pub use lovebird_core::ports::snapshot_store::Compression;
use lz4_flex::block::{CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size};

use super::format::{CHUNK_BYTES, invalid};

/// Compresses chunks one after another. Uses the same buffers for all chunks.
pub(super) struct Compressor {
    table: CompressTable,
    compressed: Vec<u8>,
}

impl Compressor {
    pub(super) fn new() -> Compressor {
        let compressed = vec![0; get_maximum_output_size(CHUNK_BYTES)];
        Compressor { table: CompressTable::large(), compressed }
    }

    /// Returns the compressed form of `content`, or `None` if compression does not make it smaller.
    pub(super) fn compress(&mut self, content: &[u8]) -> Option<&[u8]> {
        // This call fails only if the compressed chunk does not fit into the buffer. Such a chunk would not be smaller than the content.
        let bytes = compress_into_with_table(content, &mut self.compressed, &mut self.table).ok()?;
        (bytes < content.len()).then(|| &self.compressed[..bytes])
    }
}

impl fmt::Debug for Compressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Compressor")
    }
}

/// Decompresses `stored` into `content`. Fails if the result does not have exactly the length of `content`.
pub(super) fn decompress(stored: &[u8], content: &mut [u8]) -> io::Result<()> {
    let bytes = decompress_into(stored, content).map_err(|e| invalid(e.to_string()))?;
    if bytes != content.len() {
        return Err(invalid(format!("the result has {bytes} bytes instead of {}", content.len())));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn random(bytes: usize) -> Vec<u8> {
        let mut state = 0x9e37_79b9_7f4a_7c15_u64;
        let step = |_| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state as u8
        };
        (0..bytes).map(step).collect()
    }

    #[test]
    fn compressible_content_round_trips() {
        let mut compressor = Compressor::new();
        let words = b"the state of a service repeats itself ".repeat(CHUNK_BYTES / 38 + 1);
        for bytes in [100, 70_000, CHUNK_BYTES] {
            let content = &words[..bytes];
            let stored = compressor.compress(content).unwrap().to_vec();
            assert!(stored.len() < bytes, "{} of {bytes} bytes", stored.len());
            let mut back = vec![0; bytes];
            decompress(&stored, &mut back).unwrap();
            assert!(back == content);
        }
    }

    #[test]
    fn incompressible_content_is_not_compressed() {
        let mut compressor = Compressor::new();
        for bytes in [1, 12, 13, 1000, CHUNK_BYTES] {
            assert_eq!(compressor.compress(&random(bytes)), None, "{bytes} bytes");
        }
    }

    #[test]
    fn wrong_content_length_is_refused() {
        let content = vec![7; 5000];
        let mut compressor = Compressor::new();
        let stored = compressor.compress(&content).unwrap();
        for claimed in [0, 1, 4999, 5001, CHUNK_BYTES] {
            assert!(decompress(stored, &mut vec![0; claimed]).is_err(), "{claimed} bytes were claimed");
        }
    }
}
