//! Receives a snapshot file from another node. The node uses the file only after it has verified the whole file.

use std::io;
use std::sync::Arc;

use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotId, SnapshotReceiver};

use super::file::OpenSnapshot;
use super::format::invalid;
use super::partial::PartialFile;
use super::{Files, file_name};
use crate::sync::lock;

/// The part of a snapshot file that was received so far. If a transfer stops, this part stays in the directory, and the next transfer of
/// the same file continues after it. When the process ends, the part is lost.
pub(super) struct PartialTransfer {
    pub(super) id: SnapshotId,
    pub(super) partial: PartialFile,
}

/// One transfer of a snapshot file. If this value is dropped, the next transfer can continue with the received part.
pub(super) struct FileReceiver {
    files: Arc<Files>,
    transfer: Option<PartialTransfer>,
    /// Whether the whole file was read and found sound. A large file must not be read twice for that.
    is_verified: bool,
}

impl FileReceiver {
    pub(super) fn start(files: Arc<Files>, id: SnapshotId) -> io::Result<FileReceiver> {
        let interrupted = lock(&files.transfer).take();
        lovebird_core::sometimes!(
            interrupted.as_ref().is_some_and(|transfer| transfer.id != id),
            "a partly received snapshot is discarded for another snapshot"
        );
        let transfer = match interrupted.filter(|transfer| transfer.id == id) {
            Some(transfer) => transfer,
            None => PartialTransfer { id, partial: files.begin()? },
        };
        Ok(FileReceiver { files, transfer: Some(transfer), is_verified: false })
    }

    /// Takes the transfer out of this receiver, and verifies its file. After an error, the received bytes are dropped.
    fn take_verified(&mut self) -> io::Result<(PartialTransfer, OpenSnapshot)> {
        let Some(PartialTransfer { id, partial }) = self.transfer.take() else {
            return Err(io::Error::other("this transfer has failed; begin it again"));
        };
        if partial.bytes() != id.length {
            return Err(invalid(format!(
                "received {} bytes of a snapshot that should have {}",
                partial.bytes(),
                id.length
            )));
        }
        let received = OpenSnapshot::open(partial.path(), partial.file().clone())?;
        let (theirs, ours) = (received.meta().group, self.files.group);
        if theirs != ours {
            return Err(invalid(format!("a snapshot of group {theirs} was sent to group {ours}")));
        }
        if !self.is_verified {
            received.verify()?;
            self.is_verified = true;
        }
        if received.id() != id {
            return Err(invalid(format!("received the snapshot {:?}, expected {id:?}", received.id())));
        }
        Ok((PartialTransfer { id, partial }, received))
    }
}

impl SnapshotReceiver for FileReceiver {
    fn offset(&self) -> u64 {
        self.transfer.as_ref().map_or(0, |transfer| transfer.partial.bytes())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(transfer) = &mut self.transfer else {
            return Err(io::Error::other("this transfer has failed; begin it again"));
        };
        let end = transfer.partial.bytes() + bytes.len() as u64;
        if end > transfer.id.length {
            let length = transfer.id.length;
            self.transfer = None;
            return Err(invalid(format!("received {end} bytes of a snapshot that should have {length}")));
        }
        let written = transfer.partial.append(bytes);
        if written.is_err() {
            // After a failed write, it is unknown which data is in the file. So discard the file.
            self.transfer = None;
        }
        written
    }

    fn read_back(&mut self) -> io::Result<Arc<dyn SnapshotFile>> {
        let (transfer, received) = self.take_verified()?;
        self.transfer = Some(transfer);
        Ok(Arc::new(received))
    }

    fn discard(&mut self) {
        self.transfer = None;
    }

    fn finish(mut self: Box<Self>) -> io::Result<Arc<dyn SnapshotFile>> {
        let (PartialTransfer { id, mut partial }, _) = self.take_verified()?;
        self.files.publish(&mut partial, &file_name(id.last))
    }
}

impl Drop for FileReceiver {
    fn drop(&mut self) {
        // After the snapshots are closed, no transfer can continue, so do not keep the received part.
        let Ok(_permit) = self.files.gate.permit() else { return };
        let mut interrupted = lock(&self.files.transfer);
        // A newer transfer may already have stored its received part. In that case, keep the newer part.
        if interrupted.is_none() {
            *interrupted = self.transfer.take();
        }
    }
}
