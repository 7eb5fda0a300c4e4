//! Finds a node's store or snapshot, and copies it. A plain copy shows what the disk can do.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::system::Outcome;

const PIECE_BYTES: u64 = 1 << 20;

/// A slow copy syncs this often. Otherwise only the page cache would see its rate, and the disk would get everything at the end.
const PIECES_PER_SYNC: u64 = 8;

#[derive(Clone, Debug)]
pub(crate) struct LargeFile {
    path: PathBuf,
    pub(crate) bytes: u64,
}

/// The largest file below `dir`. Skips what a node deletes meanwhile.
pub(crate) fn largest_file(dir: &Path) -> Outcome<LargeFile> {
    let files = fs::read_dir(dir)?.flatten().filter_map(|entry| match entry.metadata().ok()? {
        folder if folder.is_dir() => largest_file(&entry.path()).ok(),
        file => Some(LargeFile { path: entry.path(), bytes: file.len() }),
    });
    Ok(files.max_by_key(|file| file.bytes).ok_or_else(|| format!("{} has no file", dir.display()))?)
}

impl LargeFile {
    /// Copies and syncs the first `bytes`, at full speed or spread over the time `spread`. Returns the time that this has taken.
    pub(crate) async fn copy(
        &self,
        target: &Path,
        bytes: u64,
        spread: Option<Duration>,
    ) -> Outcome<Duration> {
        let mut source = File::open(&self.path)?;
        let mut target = File::create_new(target)?;
        // `fs::copy` may share the blocks instead of writing them.
        let copy = move || {
            let begun = Instant::now();
            let pieces = bytes.div_ceil(PIECE_BYTES);
            let mut buffer = vec![0; PIECE_BYTES as usize];
            for piece in 1..=pieces {
                let length = source.read(&mut buffer)?;
                target.write_all(&buffer[..length])?;
                let Some(spread) = spread else { continue };
                if piece.is_multiple_of(PIECES_PER_SYNC) {
                    target.sync_data()?;
                }
                std::thread::sleep(
                    spread.mul_f64(piece as f64 / pieces as f64).saturating_sub(begun.elapsed()),
                );
            }
            target.sync_data()?;
            Ok(begun.elapsed())
        };
        tokio::task::spawn_blocking(copy).await?
    }
}

/// Removes a file or a folder, and waits for the file system's journal. So freeing the blocks does not disturb the next measurement.
pub(crate) fn remove(path: &Path) -> Outcome<()> {
    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    Ok(File::open(path.parent().ok_or("the path has no parent")?)?.sync_all()?)
}
