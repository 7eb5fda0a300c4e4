//! What a node is built from, beside its settings.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::format::fork::ForkRecord;
use crate::format::identity::{GroupId, Identity, NodeId};
use crate::formation::IfEmpty;
use crate::groups::Hosting;
use crate::history::MakeService;
use crate::ports::extension::Extension;
use crate::ports::log_store::LogStore;
use crate::ports::metadata_store::MetadataStore;
use crate::ports::snapshot_store::SnapshotStore;
use crate::ports::transport::Transport;
use crate::repair::Repairs;

/// The parts from which [`Node::open`](super::Node::open) builds a node. Programs use `lovebird::NodeBuilder` instead. Tests and simulators create these parts
/// themselves.
pub struct Parts {
    /// The node's identity.
    pub identity: Identity,
    /// The node's group.
    pub group: GroupId,
    /// The members and their addresses, as the operator gave them. Must contain at least this node.
    pub members: BTreeMap<NodeId, String>,
    /// Addresses of some nodes of the cluster, for a node that does not know the members yet.
    pub contacts: Vec<String>,
    /// Whether a node with an empty log forms the cluster, waits to be added, or replaces a lost disk.
    pub if_empty: IfEmpty,
    /// The node's log.
    pub log: Arc<dyn LogStore>,
    /// The node's snapshots.
    pub snapshots: Arc<dyn SnapshotStore>,
    /// Stores the node's metadata: facts that are not in its log.
    pub metadata: Arc<dyn MetadataStore>,
    /// Connects to the other nodes.
    pub transport: Arc<dyn Transport>,
    /// A value that must live as long as the node, such as the lock on its directory. The node drops this value last. Log and snapshots are
    /// closed by then, so the node cannot write any more.
    pub guard: Box<dyn Any + Send + Sync>,
    /// `None` if the node has only its first group.
    pub hosting: Option<Hosting>,
    /// Follows the node's logs.
    pub extension: Option<Arc<dyn Extension>>,
    /// Without this, the node cannot repair itself.
    pub repairs: Option<Repairs>,
    /// Creates the first group's service again, after a panic has spoilt it.
    pub make: Option<MakeService>,
    /// Set if a restore, a rescue or a reshape has made the cluster.
    pub fork: Option<ForkRecord>,
}
