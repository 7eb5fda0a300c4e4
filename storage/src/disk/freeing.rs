//! Gives the room of a large, removed file back in small steps.
//!
//! The last close of such a file frees all its blocks at once. That blocks the closing thread, and on a disk that
//! discards freed blocks it also holds up the syncs of the log.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::thread;
use std::time::Instant;

/// A shorter file is freed at once.
const LARGE_BYTES: u64 = 32 << 20;
const STEP_BYTES: u64 = 2 << 20;

/// Empties the file on a thread of its own, unless it still has a name. Nobody may read it any more.
pub(super) fn free_in_steps(file: &File) -> io::Result<Option<thread::JoinHandle<()>>> {
    let metadata = file.metadata()?;
    if metadata.nlink() > 0 || metadata.len() < LARGE_BYTES {
        return Ok(None);
    }
    let file = file.try_clone()?;
    let shrink = move || {
        for step in (0..metadata.len() / STEP_BYTES).rev() {
            let begun = Instant::now();
            if file.set_len(step * STEP_BYTES).is_err() {
                return;
            }
            thread::sleep(begun.elapsed());
        }
    };
    thread::Builder::new().name("lovebird-free".to_owned()).spawn(shrink).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_without_a_name_is_emptied() {
        let (file, name) = tempfile::NamedTempFile::new().unwrap().into_parts();
        file.set_len(LARGE_BYTES + 1).unwrap();
        assert!(free_in_steps(&file).unwrap().is_none());
        drop(name);
        free_in_steps(&file).unwrap().unwrap().join().unwrap();
        assert_eq!(file.metadata().unwrap().len(), 0);
    }
}
