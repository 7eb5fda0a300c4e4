//! Files on Unix.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
pub use std::os::unix::fs::FileExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

/// Options with which only its owner can read a new file.
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// Creates a directory that only its owner can read.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(dir)
}

/// Opens a directory in order to sync it.
pub fn open_dir(dir: &Path) -> io::Result<File> {
    File::open(dir)
}
