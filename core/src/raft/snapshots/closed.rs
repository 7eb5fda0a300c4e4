//! A snapshot that waits for its turn to be sent. It keeps no file open, because thousands may wait.

use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;

use crate::ports::snapshot_store::{SnapshotFile, SnapshotId, SnapshotMeta, SnapshotStore};

struct Closed {
    store: Arc<dyn SnapshotStore>,
    meta: SnapshotMeta,
    id: SnapshotId,
    content_bytes: u64,
}

pub(in crate::raft) fn close(
    store: Arc<dyn SnapshotStore>,
    file: &dyn SnapshotFile,
) -> Arc<dyn SnapshotFile> {
    Arc::new(Closed { store, meta: file.meta().clone(), id: file.id(), content_bytes: file.content_bytes() })
}

/// A program's own store may be able to open only its newest snapshot.
pub(in crate::raft) fn reopen(
    store: &dyn SnapshotStore,
    id: SnapshotId,
) -> io::Result<Arc<dyn SnapshotFile>> {
    store
        .open(id.last)
        .or_else(|error| store.latest()?.filter(|newest| newest.id().last == id.last).ok_or(error))
}

impl SnapshotFile for Closed {
    fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    fn id(&self) -> SnapshotId {
        self.id
    }

    fn content_bytes(&self) -> u64 {
        self.content_bytes
    }

    fn read_raw(&self, offset: u64, bytes: usize) -> io::Result<Bytes> {
        reopen(&*self.store, self.id)?.read_raw(offset, bytes)
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        reopen(&*self.store, self.id)?.open()
    }
}
