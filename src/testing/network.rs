//! Cuts and heals the links between the nodes.

use lovebird_core::format::identity::NodeId;
use lovebird_core::service::Service;

use super::Cluster;

impl<S: Service> Cluster<S> {
    /// Drops all messages from node `from` to node `to`.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.untyped.cut(from, to);
    }

    /// Lets messages from node `from` to node `to` pass again.
    pub fn heal(&self, from: NodeId, to: NodeId) {
        self.untyped.heal(from, to);
    }

    /// Lets all messages pass again.
    pub fn heal_all(&self) {
        for id in self.ids() {
            self.rejoin(id);
        }
    }

    /// Cuts all links between `id` and the other nodes, in both directions. Clients can still reach node `id`.
    pub fn isolate(&self, id: NodeId) {
        self.partition(&[id]);
    }

    /// Restores all links between `id` and the other nodes.
    pub fn rejoin(&self, id: NodeId) {
        for other in self.others(id) {
            self.heal(id, other);
            self.heal(other, id);
        }
    }

    /// Cuts all links between the nodes in `side` and all others, in both directions.
    pub fn partition(&self, side: &[NodeId]) {
        self.untyped.partition(side);
    }
}
