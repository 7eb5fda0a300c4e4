//! Makes each snapshot file of a group reserve its [room](crate::ports::room), whether the node writes or receives it.

use std::io::{self, Read, Write};
use std::sync::Arc;

use crate::format::entry::EntryId;
use crate::ports::past::Base;
use crate::ports::room::{Metered, Purpose, Room};
use crate::ports::snapshot_store::{
    SnapshotFile, SnapshotId, SnapshotMeta, SnapshotReceiver, SnapshotStore, SnapshotWriter,
};
use crate::ports::store_folders::StoreFolders;

/// The writer of a snapshot collects a chunk of this size in memory.
const CHUNK_BYTES: u64 = 1 << 20;

/// See the module.
pub(crate) struct MeteredSnapshots {
    pub(crate) inner: Arc<dyn SnapshotStore>,
    pub(crate) room: Room,
    /// Whether a received file is an image, from which the replica then builds a store.
    pub(crate) has_store: bool,
}

impl SnapshotStore for MeteredSnapshots {
    fn create(&self, meta: &SnapshotMeta) -> io::Result<Box<dyn SnapshotWriter>> {
        // The checkpoint of a store is small, and its image has a reservation of its own.
        let previous = self.inner.list().pop().filter(|_| !self.has_store);
        let expected = previous.map_or(0, |previous| previous.file_bytes);
        let purpose = if self.has_store { Purpose::Checkpoint } else { Purpose::Upkeep };
        let reservation = match self.room.reserve_for(purpose, expected) {
            // Waiting helps only while other jobs hold room. The state may have shrunk, and only an attempt shows that.
            Err(_) if self.room.job_bytes() == 0 => {
                // The attempt will probably fail. So it must not cost commands while the node has room for them.
                self.room.reserve(0).or_else(|_| self.room.reserve_for(purpose, 0))?
            }
            reserved => reserved?,
        };
        Ok(Box::new(Writer(reservation.with_buffer(CHUNK_BYTES).meter(self.inner.create(meta)?))))
    }

    fn receive(&self, id: SnapshotId) -> io::Result<Box<dyn SnapshotReceiver>> {
        let receiver = self.inner.receive(id)?;
        let copies = if self.has_store { 2 } else { 1 };
        let bytes = id.length.saturating_mul(copies).saturating_sub(receiver.offset());
        let file = self.room.reserve_for(Purpose::Upkeep, bytes)?.meter(receiver);
        Ok(Box::new(Receiver { file, is_image: self.has_store }))
    }

    fn discard_interrupted(&self) {
        self.inner.discard_interrupted();
    }

    fn latest(&self) -> io::Result<Option<Arc<dyn SnapshotFile>>> {
        self.inner.latest()
    }

    fn list(&self) -> Vec<Base> {
        self.inner.list()
    }

    fn open(&self, last: EntryId) -> io::Result<Arc<dyn SnapshotFile>> {
        self.inner.open(last)
    }

    fn open_from_disk(&self, last: EntryId) -> io::Result<Arc<dyn SnapshotFile>> {
        self.inner.open_from_disk(last)
    }

    fn keep_from(&self, raft_index: u64) {
        self.inner.keep_from(raft_index);
    }

    fn discard(&self, last: EntryId) {
        self.inner.discard(last);
    }

    fn set_aside(&self, last: EntryId) -> io::Result<()> {
        self.inner.set_aside(last)
    }

    fn store_folders(&self) -> Option<Arc<dyn StoreFolders>> {
        self.inner.store_folders()
    }

    fn close(&self) {
        self.inner.close();
    }
}

struct Writer(Metered<Box<dyn SnapshotWriter>>);

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A state may have millions of empty strings. They must not each cost a look at the disk.
        if bytes.is_empty() { Ok(0) } else { self.0.write(bytes) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl SnapshotWriter for Writer {
    fn read_back(&mut self) -> io::Result<Box<dyn Read + Send>> {
        self.0.inner.read_back()
    }

    fn finish(self: Box<Self>) -> io::Result<Arc<dyn SnapshotFile>> {
        self.0.inner.finish()
    }

    fn finish_unlisted(self: Box<Self>) -> io::Result<Arc<dyn SnapshotFile>> {
        self.0.inner.finish_unlisted()
    }
}

struct Receiver {
    file: Metered<Box<dyn SnapshotReceiver>>,
    is_image: bool,
}

impl SnapshotReceiver for Receiver {
    fn offset(&self) -> u64 {
        self.file.inner.offset()
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.reservation.spend(bytes.len() as u64)?;
        self.file.inner.write(bytes)
    }

    fn read_back(&mut self) -> io::Result<Arc<dyn SnapshotFile>> {
        let received = self.file.inner.read_back()?;
        if self.is_image {
            // The file is compressed, so only its end tells how large the store will be.
            // This is the last moment to refuse it: the replica must import a file that is finished.
            if let Err(error) = self.file.reservation.spend(received.content_bytes()) {
                // A streamed image may still fit, but only without this file.
                self.file.inner.discard();
                return Err(error);
            }
        }
        Ok(received)
    }

    fn finish(self: Box<Self>) -> io::Result<Arc<dyn SnapshotFile>> {
        self.file.inner.finish()
    }
}
