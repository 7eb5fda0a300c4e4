//! The file with the names and positions in the types of a node's services.
//!
//! It is in the folder of the snapshots. Older builds ignore it there, and move or delete it with that folder.

use std::io;
use std::path::{Path, PathBuf};

use lovebird_core::format::codec::layout::KnownLayouts;

use super::{SNAPSHOTS, text_file};
use crate::disk::{Disk, read_exact_at};

const TYPES: &str = "types";

/// The file in the data directory `data`.
pub fn path(data: &Path) -> PathBuf {
    data.join(SNAPSHOTS).join(TYPES)
}

/// Reads the file. If it is missing, the result has no layouts.
///
/// # Errors
/// If the file cannot be read, or is damaged.
pub fn read(disk: &dyn Disk, data: &Path) -> io::Result<KnownLayouts> {
    if !disk.exists(&path(data))? {
        return Ok(KnownLayouts::default());
    }
    let file = disk.open(&path(data))?;
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    read_exact_at(&*file, 0, &mut bytes)?;
    KnownLayouts::decode(&bytes)
}

/// Replaces the file atomically.
///
/// # Errors
/// If the disk fails.
pub fn write(disk: &dyn Disk, data: &Path, known: &KnownLayouts) -> io::Result<()> {
    text_file::replace_bytes(disk, &data.join(SNAPSHOTS), TYPES, &known.encode())
}
