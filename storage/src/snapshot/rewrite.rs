//! Reads and replaces the state in an exported snapshot. The tool does this with the group of the feeds, and to unpack a store.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::ports::snapshot_store::SnapshotFile;
use lovebird_core::service::on_disk::{Contents, contents_of};

use super::inspect::{Depth, open_file};
use super::{SnapshotDirectory, SnapshotOptions};
use crate::MemoryDisk;
use crate::disk::Disk;

/// The state in a snapshot file, as its service has written it.
pub fn state(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = open_file(disk, path, Depth::Ends)?;
    let (mut content, mut state) = (file.open()?, Vec::new());
    io::copy(&mut (&mut content).take(file.meta().sessions_bytes), &mut io::sink())?;
    content.read_to_end(&mut state).map(|_| state)
}

/// The bytes of a file that differs from this snapshot only in its state.
pub fn with_state(disk: &dyn Disk, path: &Path, state: &[u8]) -> io::Result<Bytes> {
    let (old, memory) = (open_file(disk, path, Depth::Ends)?, Arc::new(MemoryDisk::new()));
    let store =
        SnapshotDirectory::open(memory, Path::new("/copy"), old.meta().group, SnapshotOptions::default())?;
    let mut writer = store.create(old.meta())?;
    io::copy(&mut old.open()?.take(old.meta().sessions_bytes).chain(state), &mut writer)?;
    let new = writer.finish()?;
    new.read_raw(0, new.id().length as usize)
}

/// What a snapshot file holds, and its log index.
pub fn contents(disk: &dyn Disk, path: &Path) -> io::Result<(Contents, u64)> {
    let file = open_file(disk, path, Depth::Ends)?;
    Ok((contents_of(&file)?, file.meta().numbering.last_index))
}
