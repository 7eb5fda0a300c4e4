//! Remembers that a replica has got its state from another one. The audit needs this fact, because a snapshot copies damage.
//!
//! The notes are written even if the audit is off, because it may be on after the next start.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};

use crate::format::identity::{GroupId, NodeId};
use crate::peers::metadata::NodeMetadata;
use crate::ports::metadata_store::Metadata;
use crate::replica::Replica;

/// For each group, the incarnation of this node's replica and a log index.
type Notes = BTreeMap<GroupId, (u64, u64)>;

type Outvoted = Box<dyn Fn() -> Vec<NodeId> + Send + Sync>;

/// Tells the audit of one replica about the snapshots from other replicas, even after a restart.
#[derive(Clone)]
pub(crate) struct Provenance {
    pub(crate) group: GroupId,
    pub(crate) incarnation: u64,
    pub(crate) replica: Arc<Replica>,
    pub(crate) metadata: Arc<NodeMetadata>,
    /// Names the nodes that the audit has outvoted. Empty until the replica runs.
    pub(crate) outvoted: Arc<OnceLock<Outvoted>>,
}

impl Provenance {
    /// Called at the start, with the log index of the snapshot that the replica will load, and that of the log's last record.
    pub(crate) async fn recall(&self, loaded: Option<u64>, last: u64) -> io::Result<()> {
        let fetched = self.read(&self.metadata.get().fetched);
        if let Some(loaded) = loaded.filter(|loaded| Some(*loaded) <= fetched) {
            crate::sometimes!("a replica starts from a snapshot that it has fetched");
            let this = self.clone();
            let note = move |metadata: &mut Metadata| {
                metadata.fetched.remove(&this.group);
                // The note covers the whole log, because the replica applies these records to the copy again. And the note must rise:
                // only that tells the others that the state with which they have agreed is gone.
                let earlier = this.read(&metadata.received).unwrap_or(0);
                this.raise(&mut metadata.received, loaded.max(last).max(earlier + 1));
            };
            self.metadata.change(note).await?;
        }
        let received = self.read(&self.metadata.get().received);
        self.replica.digests().inspect(|digests| digests.receive(received.unwrap_or(0)));
        Ok(())
    }

    /// Called before the node stores a leader's snapshot that ends at the log index `index`.
    pub(crate) async fn note_received(&self, index: u64) -> io::Result<()> {
        self.replica.digests().inspect(|digests| digests.receive(index));
        let this = self.clone();
        self.metadata.change(move |metadata| this.raise(&mut metadata.received, index)).await
    }

    /// Called before a leader stores a follower's snapshot. The leader keeps its own state, so the note matters only at a start.
    pub(super) async fn note_fetched(&self, index: u64) -> io::Result<()> {
        let this = self.clone();
        self.metadata.change(move |metadata| this.raise(&mut metadata.fetched, index)).await
    }

    fn read(&self, notes: &Notes) -> Option<u64> {
        notes.get(&self.group).filter(|(owner, _)| *owner == self.incarnation).map(|(_, index)| *index)
    }

    fn raise(&self, notes: &mut Notes, index: u64) {
        let earlier = self.read(notes).unwrap_or(0);
        notes.insert(self.group, (self.incarnation, index.max(earlier)));
    }
}
