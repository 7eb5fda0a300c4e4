//! Remembers that a replica has got its state from another one. The audit needs this fact, because a snapshot copies damage.

use std::sync::Arc;

use crate::format::identity::GroupId;
use crate::peers::metadata::NodeMetadata;
use crate::replica::Replica;

/// Tells the audit of one replica about the snapshots from other replicas, even after a restart.
pub(crate) struct Provenance {
    pub(crate) group: GroupId,
    pub(crate) incarnation: u64,
    pub(crate) replica: Arc<Replica>,
    pub(crate) metadata: Arc<NodeMetadata>,
}

impl Provenance {
    /// Called at the start. If a leader may fetch its snapshots, the one that the replica has loaded may come from a follower.
    pub(crate) fn recall(&self, may_have_fetched: Option<u64>) {
        let stored = self.metadata.get().received.get(&self.group).copied();
        let stored = stored.filter(|(incarnation, _)| *incarnation == self.incarnation);
        if let Some(index) = stored.map(|(_, index)| index).max(may_have_fetched) {
            self.replica.digests().inspect(|digests| digests.receive(index));
        }
    }

    /// Called before the replica installs a leader's snapshot that ends at the log index `index`.
    pub(super) async fn note_received(&self, index: u64) {
        let Some(digests) = self.replica.digests() else { return };
        digests.receive(index);
        let (group, received) = (self.group, (self.incarnation, digests.received_at()));
        let stored = self.metadata.change(move |metadata| metadata.received.insert(group, received)).await;
        // The replica needs the snapshot more than the audit needs this note.
        if let Err(error) = stored {
            crate::throttled!(error, %error, "cannot store that a snapshot came from the leader, so a restart would forget it");
        }
    }
}
