//! Compression of the chunks in snapshot files.
//!
//! Each chunk is a separate LZ4 block. So a reader or a writer keeps only one chunk and its compressed form in memory, even for a large
//! file. A chunk that does not get smaller is stored uncompressed.
//!
//! # Why LZ4
//!
//! This table shows the speed of one thread in millions of bytes per second. Each chunk had a size of 1 MiB, and the machine had two cores.
//! Each value is the median of many rounds.
//!
//! | content | | ratio | compress | decompress |
//! |---|---|---:|---:|---:|
//! | 100,000 variables `v1`, `v2`, … as bincode | LZ4 | 1.38 | 330 | 2,600 |
//! | | zstd, level 1 | 1.63 | 255 | 820 |
//! | | zstd, level 3 | 1.75 | 120 | 690 |
//! | 100,000 variables `account-000001`, … as bincode | LZ4 | 2.31 | 530 | 4,700 |
//! | | zstd, level 1 | 2.92 | 335 | 1,080 |
//! | | zstd, level 3 | 2.77 | 180 | 930 |
//! | lines of JSON | LZ4 | 3.35 | 580 | 1,960 |
//! | | zstd, level 1 | 5.64 | 425 | 1,200 |
//! | | zstd, level 3 | 5.77 | 285 | 1,150 |
//! | random bytes | LZ4 | 1.00 | 7,000 to 9,000 | 12,000 |
//! | | zstd, level 1 | 1.00 | 3,500 to 4,000 | 10,000 |
//! | | zstd, level 3 | 1.00 | 3,000 to 3,500 | 10,000 |
//!
//! The LZ4 library is written in safe Rust and adds 0.3 s to a clean build. The zstd library is written in C and adds 8 s, or 16 s if the
//! build is optimized. With zstd, files are 20 to 40 % smaller than with LZ4. But a node has only a few cores, and it needs them to execute
//! commands. A replica must also decompress a snapshot before it can continue, for example after a start. LZ4 decompresses two to four
//! times as fast as zstd. Users need a C compiler for zstd, but not for LZ4.
//!
//! # Why it is the default
//!
//! This table shows snapshots of 512 MiB that were written and read with a [`SnapshotDirectory`](super::SnapshotDirectory). The machine had
//! two busy cores and a local disk of 1 GB/s. There were three runs of five or six snapshots. At the same time, another thread did the same
//! work as the log: it appended 4 KiB to a file, synced the file, and repeated this.
//!
//! | content | chunks | file, MiB | written in, s | read in, s | p99 of the append, ms |
//! |---|---|---:|---:|---:|---:|
//! | variables | uncompressed | 512 | 2.5 to 3.5 | 0.1 to 0.2 | 5.6 to 13.3 |
//! | | LZ4 | 299 | 3.4 to 5.1 | 0.2 to 0.6 | 4.7 to 5.6 |
//! | JSON | uncompressed | 512 | 1.3 to 3.1 | 0.1 to 0.3 | 6.1 to 12.0 |
//! | | LZ4 | 139 | 2.3 to 2.7 | 0.3 to 0.4 | 4.2 to 7.8 |
//! | random | uncompressed | 512 | 1.8 to 3.4 | 0.1 to 0.2 | 6.3 to 13.2 |
//! | | LZ4 | 512 | 1.2 to 3.1 | 0.2 | 4.3 to 12.0 |
//!
//! A node writes snapshots in the background, so compression may take some time. But a snapshot must not delay the log, and a smaller file
//! delays the log less. A smaller file is also sent faster. For example, at 125 MB/s a peer receives the snapshot with JSON in 1.2 s
//! instead of 4.3 s. For data that cannot be compressed, the attempt costs almost no time. Use [`Compression::Off`] in two cases: the state
//! is already compressed or encrypted, or the disk and the network are both faster than the compression.

use std::fmt;
use std::io;

use lz4_flex::block::{CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size};

use super::format::{CHUNK_BYTES, invalid};

/// Whether to compress the chunks of new snapshot files. A node can read all existing files with either setting.
///
/// The default is [`Compression::Lz4`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// Chunks are stored uncompressed. Every version of this library can read such files.
    Off,
    /// Chunks are compressed with LZ4 if that makes them smaller.
    #[default]
    Lz4,
}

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
