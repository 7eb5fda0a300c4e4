//! Remembers that a replica has got its state from another one. The audit needs this fact, because a snapshot copies damage.

use std::io;
use std::sync::Arc;

use crate::format::identity::GroupId;
use crate::peers::metadata::NodeMetadata;
use crate::ports::metadata_store::Metadata;
use crate::replica::Replica;

/// Tells the audit of one replica about the snapshots from other replicas, even after a restart.
#[derive(Clone)]
pub(crate) struct Provenance {
    pub(crate) group: GroupId,
    pub(crate) incarnation: u64,
    pub(crate) replica: Arc<Replica>,
    pub(crate) metadata: Arc<NodeMetadata>,
}

impl Provenance {
    /// Called at the start. Tells the audit the stored note.
    pub(crate) fn recall(&self) {
        if let Some(index) = stored(&self.metadata.get(), self.group, self.incarnation) {
            self.replica.digests().inspect(|digests| digests.receive(index));
        }
    }

    /// Called before the node stores a leader's snapshot that ends at the log index `index`.
    pub(super) async fn note_received(&self, index: u64) -> io::Result<()> {
        self.replica.digests().inspect(|digests| digests.receive(index));
        self.store(index).await
    }

    /// Called before a leader stores a follower's snapshot. The leader keeps its own state, so the note counts only after the next start.
    pub(super) async fn note_fetched(&self, index: u64) -> io::Result<()> {
        self.store(index).await
    }

    /// Writes the note even if the audit is off, because it may be on after the next start.
    async fn store(&self, index: u64) -> io::Result<()> {
        let (group, incarnation) = (self.group, self.incarnation);
        let note = move |metadata: &mut Metadata| {
            let earlier = stored(metadata, group, incarnation).unwrap_or(0);
            metadata.received.insert(group, (incarnation, index.max(earlier)));
        };
        self.metadata.change(note).await
    }
}

fn stored(metadata: &Metadata, group: GroupId, incarnation: u64) -> Option<u64> {
    metadata.received.get(&group).filter(|(owner, _)| *owner == incarnation).map(|(_, index)| *index)
}
