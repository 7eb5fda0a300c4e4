//! Checks whether another node belongs to this cluster.
//!
//! A cluster's id is computed from its name and its initial members. So two clusters may have the same id. If an operator then enters a
//! wrong address, nodes of different clusters could work together. To prevent that, the first leader draws a random number, the *cluster
//! key*, and writes it into the log ([`crate::format::versions::VersionEntry`]). Nodes send their key to each other, and refuse nodes with
//! another key. They accept a node that does not know a key yet.

use std::sync::{Arc, OnceLock};

use crate::format::identity::ClusterId;
use crate::peers::metadata::NodeMetadata;
use crate::replica::Replica;

/// The cluster of this node.
#[derive(Clone)]
pub(crate) struct Cluster {
    id: ClusterId,
    replica: Arc<Replica>,
    metadata: Arc<NodeMetadata>,
    clock: Arc<OnceLock<ReadClock>>,
}

/// Returns the present log time, if the node knows it.
type ReadClock = Box<dyn Fn() -> Option<u64> + Send + Sync>;

impl Cluster {
    pub(crate) fn new(id: ClusterId, replica: Arc<Replica>, metadata: Arc<NodeMetadata>) -> Self {
        Cluster { id, replica, metadata, clock: Arc::default() }
    }

    pub(crate) fn id(&self) -> ClusterId {
        self.id
    }

    /// The cluster key from the log. If the log has no key yet, this is the key that this node received when it joined. If the node
    /// received no key, the result is 0.
    pub(crate) fn key(&self) -> u64 {
        match self.replica.version_entry().cluster_key {
            0 => self.metadata.get().cluster_key,
            key => key,
        }
    }

    /// The log time of the last entry that this node has applied in its first group.
    pub(crate) fn last_time(&self) -> u64 {
        self.replica.position().numbering.time
    }

    /// Each group offers its clock when it starts. Returns `true` to the first group, whose clock is the cluster's.
    pub(crate) fn offer_clock(&self, clock: ReadClock) -> bool {
        self.clock.set(clock).is_ok()
    }

    /// The present log time of the first group, if this node knows it.
    pub(crate) fn time(&self) -> Option<u64> {
        self.clock.get()?()
    }

    /// Whether a node with this cluster id and this key belongs to another cluster.
    pub(crate) fn excludes(&self, id: ClusterId, key: u64) -> bool {
        let ours = self.key();
        id != self.id || (ours != 0 && key != 0 && key != ours)
    }
}
