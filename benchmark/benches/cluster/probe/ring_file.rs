//! A file of fixed size. When the next write does not fit before the end of the file, writing continues at the start of the file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Size of the writes that fill the new file. The kernel caches each such write as one piece (measured on ext4, Linux 6.18). With pieces of
/// one page, syncing a large batch takes 1.5 to 2 times as long. With pieces larger than 16 KiB, a sync is hardly faster. Such pieces also
/// distort the statistics: if a few bytes of a piece change, the kernel counts the whole piece as written.
const PIECE_BYTES: usize = 16 << 10;

/// All blocks are allocated before the first append. So a sync writes only the appended data, and no metadata of the file.
pub(super) struct RingFile {
    file: File,
    bytes: u64,
    at: u64,
}

impl RingFile {
    /// Creates the file with `bytes` bytes, a multiple of the piece size. Fills the file with zeros. If only the length were set, the file
    /// would have holes.
    pub(super) fn create(path: &Path, bytes: u64) -> io::Result<RingFile> {
        let file = File::create(path)?;
        file.set_len(bytes)?;
        for piece in 0..bytes / PIECE_BYTES as u64 {
            file.write_all_at(&[0; PIECE_BYTES], piece * PIECE_BYTES as u64)?;
        }
        file.sync_all()?;
        Ok(RingFile { file, bytes, at: 0 })
    }

    /// Writes `bytes` after the previous write. If `bytes` do not fit before the end of the file, writes them at the start of the file.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = bytes.len() as u64;
        if self.at + length > self.bytes {
            self.at = 0;
        }
        self.file.write_all_at(bytes, self.at)?;
        self.at += length;
        Ok(())
    }

    /// Makes all appended bytes durable (`fdatasync`).
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}
