//! A snapshot file that is not complete yet. It has a temporary name.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::planted::{self, Bug};

use super::close_gate::CloseGate;
use crate::disk::{Disk, DiskFile};

/// Number of bytes to write between two syncs. A single sync at the end of a large file would delay the log's own syncs for a
/// long time.
///
/// The table shows the time in milliseconds for an append of 4 KiB to the log, including its sync. Meanwhile, a snapshot of 512 MiB was
/// written at full speed. The machine had two cores and a local disk of 1 GB/s. There were two runs, with 22 snapshots for each column.
/// After every snapshot, the test continued with the next column. Without a snapshot, the p99 of the append was between 0.3 and 1.4 ms.
///
/// | synced every | 1 MiB | 2 MiB | 4 MiB | 8 MiB | at the end |
/// |---|---:|---:|---:|---:|---:|
/// | p99 of the append, first run | 4.0 | 4.0 | 4.3 | 8.1 | 4.2 |
/// | p99 of the append, second run | 1.1 | 1.8 | 3.5 | 6.1 | |
/// | p99.9 of the append, first run | 20 | 24 | 29 | 38 | 48 |
/// | the snapshot | 650 | 565 | 550 | 545 | 470 |
///
/// With a sync every 1 MiB instead of 2 MiB, writing a snapshot takes 15 % more time, and even more on a disk with slow syncs. With a sync
/// every 4 MiB, the log is delayed more, and snapshots do not become faster. With compression, snapshots are written at about 400 MB/s. At
/// this speed, every p99 stays below 4 ms.
const SYNC_BYTES: u64 = 2 << 20;

/// Appends to a file and syncs it regularly. Dropping this value removes an unfinished file.
pub(super) struct PartialFile {
    disk: Arc<dyn Disk>,
    gate: Arc<CloseGate>,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    bytes: u64,
    synced: u64,
    crc: u32,
    /// Whether a write or a sync has failed. After a failure, it is unknown which data is in the file, and a later sync would not report
    /// the error.
    failed: bool,
    /// Whether the file has its final name. If it has, dropping this value does not remove the file.
    is_renamed: bool,
}

impl PartialFile {
    pub(super) fn create(
        disk: Arc<dyn Disk>,
        gate: Arc<CloseGate>,
        path: PathBuf,
    ) -> io::Result<PartialFile> {
        let file = {
            let _permit = gate.permit()?;
            disk.create(&path)?
        };
        Ok(PartialFile {
            disk,
            gate,
            path,
            file,
            bytes: 0,
            synced: 0,
            crc: 0,
            failed: false,
            is_renamed: false,
        })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Checksum of all bytes that were appended so far.
    pub(super) fn crc(&self) -> u32 {
        self.crc
    }

    pub(super) fn file(&self) -> &Arc<dyn DiskFile> {
        &self.file
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Appends bytes. After a failure, all later calls fail, too. Otherwise the file could have a gap.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.unless_failed(|partial| {
            let _permit = partial.gate.permit()?;
            partial.file.write_at(partial.bytes, bytes)?;
            partial.crc = crc32c::crc32c_append(partial.crc, bytes);
            partial.bytes += bytes.len() as u64;
            Ok(())
        })?;
        if self.bytes - self.synced >= SYNC_BYTES { self.sync() } else { Ok(()) }
    }

    /// Syncs the bytes that were appended since the last sync, if there are any.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.unless_failed(|partial| {
            if partial.synced < partial.bytes {
                let _permit = partial.gate.permit()?;
                partial.file.sync_data()?;
                partial.synced = partial.bytes;
            }
            Ok(())
        })
    }

    /// Syncs the file, gives it its final name, and syncs the directory. The caller must hold a [`Permit`](super::close_gate::Permit) of
    /// the gate.
    pub(super) fn rename(&mut self, name: &Path) -> io::Result<()> {
        self.unless_failed(|partial| {
            partial.sync_content()?;
            partial.disk.rename(&partial.path, name)?;
            partial.is_renamed = true;
            partial.sync_name(name)
        })
    }

    fn sync_content(&self) -> io::Result<()> {
        if planted::is(Bug::NameSnapshotBeforeSync) {
            return Ok(());
        }
        self.file.sync_data()
    }

    fn sync_name(&self, name: &Path) -> io::Result<()> {
        if planted::is(Bug::PurgeBeforeSnapshot) {
            return Ok(());
        }
        self.disk.sync_dir(name.parent().unwrap_or(Path::new("")))
    }

    fn unless_failed(&mut self, act: impl FnOnce(&mut PartialFile) -> io::Result<()>) -> io::Result<()> {
        if self.failed {
            return Err(io::Error::other("an earlier write of this snapshot has failed; begin it again"));
        }
        let done = act(self);
        self.failed = done.is_err();
        done
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // Remove the file only if the gate is open. The thread that closes the gate removes all unfinished files.
        if !self.is_renamed
            && let Ok(_permit) = self.gate.permit()
            && let Err(error) = self.disk.remove(&self.path)
        {
            // The file is harmless, because it has a temporary name. It is removed the next time the directory is opened.
            tracing::warn!(path = %self.path.display(), %error, "could not remove an unfinished snapshot");
        }
    }
}
