//! Messages about the many groups of a cluster ([`crate::format::directory`]).

use super::Role;
use crate::format::directory::Directory;
use crate::format::identity::{ClusterName, GroupId, NodeId};

/// A node's sign of life. It replaces the heartbeats of all quiet groups of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pulse {
    /// The token of the node's current [`Run`](crate::ports::metadata_store::Run). After a restart, the node no longer leads any group.
    pub run: u64,
    /// The node's term in group 0.
    pub term: u64,
    /// The raft index of the node's latest membership of group 0.
    pub members_at: u64,
    /// Whether the node's replica of the directory has an entry, or is about to get its first one.
    pub has_directory: bool,
    /// Whether the node has started its groups, hears a majority of the nodes, and is not shutting down.
    pub takes_leaders: bool,
    /// The names under which the node's program has registered state machines.
    pub machines: Vec<String>,
    /// The groups that the node holds, but that have stopped or have not started yet.
    pub stopped: Vec<GroupId>,
    /// The groups that the node does not want to lead now, because their service has been stuck here.
    pub declined: Vec<GroupId>,
    /// The stopped groups that have failed on this node.
    pub failed: Vec<GroupId>,
    /// Whether the node knows that the cluster's directory has committed a record. A node that hears this never forgets it.
    pub knows_directory: bool,
}

/// Asks a node about its groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupsRequest {
    /// The name of the caller's cluster.
    pub cluster: ClusterName,
    /// The reply contains the directory only if its index is higher than this.
    pub newer_than: u64,
    /// Whether the reply lists the node's replicas.
    pub with_replicas: bool,
}

/// A node's view of the groups. It may be out of date.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupsReport {
    /// The node.
    pub node: NodeId,
    /// The names under which the node's program has registered state machines. Empty if the program has no groups.
    pub machines: Vec<String>,
    /// The node's replica of the directory.
    pub directory: Option<Directory>,
    /// The node's replicas, by group id. The directory's own replica comes first.
    pub replicas: Vec<ReplicaStatus>,
}

/// The state of one group on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The group.
    pub group: GroupId,
    /// The node's role in this group.
    pub role: Role,
    /// Its term.
    pub term: u64,
    /// The leader, if the node knows it, and if this leader and a majority of the voters seem to run.
    pub leader: Option<NodeId>,
    /// The log index of the last applied record.
    pub applied: u64,
    /// Whether the replica runs.
    pub activity: ReplicaActivity,
}

/// Says whether a replica runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaActivity {
    /// The replica has work, or its group needs a leader.
    Awake,
    /// The replica sends no messages and has no timers. The next request wakes it.
    Asleep,
    /// The replica has not failed, but does not run yet.
    Starting,
    /// The replica does not run, for this reason. The other groups of its node continue.
    Stopped(String),
}

impl ReplicaActivity {
    /// Why the replica does not run: it has failed, or is still starting. `None` if it runs.
    pub fn why_not_running(&self) -> Option<&str> {
        if *self == ReplicaActivity::Starting { Some(super::refusal_wire::STARTING) } else { self.failure() }
    }

    /// Why the replica has failed. `None` if it runs, or is still starting.
    pub fn failure(&self) -> Option<&str> {
        match self {
            ReplicaActivity::Stopped(reason) => Some(reason),
            _ => None,
        }
    }
}

/// The result of an [`Arrangement`](crate::format::directory::Arrangement).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArrangeReply {
    /// The change is durable.
    Done {
        /// The directory's [index](Directory::index) after the change.
        index: u64,
    },
    /// The change was refused, or its outcome is unknown.
    Refused {
        /// The reason, as a sentence.
        reason: String,
        /// Whether a retry may help. Always true if the outcome is unknown.
        retry: bool,
    },
}
