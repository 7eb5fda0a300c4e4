//! Checks whether another node belongs to this cluster.
//!
//! A cluster's id is computed from its name and its initial members. So two clusters may have the same id. If an operator then enters a
//! wrong address, nodes of different clusters could work together. To prevent that, the first leader draws a random number, the *cluster
//! key*, and writes it into the log ([`crate::format::versions::VersionEntry`]). Nodes send their key to each other, and refuse nodes with
//! another key. They accept a node that does not know a key yet.

use std::sync::Arc;

use crate::format::identity::ClusterId;
use crate::peers::metadata::NodeMetadata;
use crate::replica::Replica;

/// The cluster of this node.
#[derive(Clone)]
pub(crate) struct Cluster {
    id: ClusterId,
    replica: Arc<Replica>,
    metadata: Arc<NodeMetadata>,
}

impl Cluster {
    pub(crate) fn new(id: ClusterId, replica: Arc<Replica>, metadata: Arc<NodeMetadata>) -> Self {
        Cluster { id, replica, metadata }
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

    /// Whether a node with this cluster id and this key belongs to another cluster.
    pub(crate) fn excludes(&self, id: ClusterId, key: u64) -> bool {
        let ours = self.key();
        id != self.id || (ours != 0 && key != 0 && key != ours)
    }
}
