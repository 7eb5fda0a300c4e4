//! Messages between operators and nodes, about the members and their changes.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

use crate::format::identity::{ClusterId, GroupId, NodeId, Standing};
use crate::format::model::Model;

/// Version of a membership. Each change of the members increases the version. Use the version only to compare memberships.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MembershipVersion {
    /// The term in which the change was proposed.
    pub term: u64,
    /// The raft index of the entry that holds the change.
    pub raft_index: u64,
}

impl fmt::Display for MembershipVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.raft_index)
    }
}

impl FromStr for MembershipVersion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts =
            text.split_once('.').and_then(|(term, number)| Some((term.parse().ok()?, number.parse().ok()?)));
        let (term, number) =
            parts.ok_or_else(|| format!("invalid version {text:?}: expected two numbers, such as 3.17"))?;
        Ok(MembershipVersion { term, raft_index: number })
    }
}

/// A member's progress, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerProgress {
    /// The last record that the leader knows to be durable on the member.
    pub held: u64,
    /// Milliseconds since the leader last heard from the member; `None` if the leader has never heard from the member.
    pub silent_ms: Option<u64>,
    /// The snapshot that the leader is sending to the member, if any.
    pub snapshot: Option<SnapshotProgress>,
}

/// A snapshot that is being sent to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// Number of bytes that have arrived.
    pub sent: u64,
    /// The file's length in bytes.
    pub length: u64,
}

/// A member of the cluster: one incarnation of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node.
    pub id: NodeId,
    /// The incarnation of the node. A node with a new disk has a new incarnation. While the new incarnation replaces the old one, both
    /// incarnations are members.
    pub incarnation: u64,
    /// The address at which the other members reach this member.
    pub address: String,
    /// Whether the member votes.
    pub standing: Standing,
    /// The member's progress. Only the leader knows the progress of the other members.
    pub following: Option<FollowerProgress>,
}

/// Describes a node's cluster. Contains everything that another node must know to join this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterInfo {
    /// The cluster's id.
    pub id: ClusterId,
    /// The cluster's key ([`crate::format::versions::VersionEntry::cluster_key`]); 0 if it is unknown. Groups other than group 0 show
    /// their own key, which changes if an operator creates the group again.
    pub key: u64,
    /// Its name.
    pub name: String,
    /// The members with which the cluster was formed.
    pub initial_members: BTreeSet<NodeId>,
    /// The model of the cluster's service.
    pub model: Model,
}

/// A change of the members, or of the hold on versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds the node at an address. The new node is a learner until it has caught up with the log.
    Add {
        /// The id of the new node.
        node: NodeId,
        /// The address at which the other members reach the new node.
        address: String,
        /// With [`Standing::Voter`], the node becomes a voter as soon as it has caught up. With [`Standing::Learner`], it stays a learner.
        standing: Standing,
    },
    /// Makes a learner a voter as soon as the learner has caught up with the log.
    Promote {
        /// The learner.
        node: NodeId,
    },
    /// Removes a node from the members.
    Remove {
        /// The node.
        node: NodeId,
    },
    /// Replaces one node by another in one step. If the old node was a voter, the new node becomes a voter, too. If a node has a new disk,
    /// `old` and `node` may be the same node.
    Replace {
        /// The node that leaves.
        old: NodeId,
        /// The node that joins.
        node: NodeId,
        /// The address at which the other members reach the new node.
        address: String,
    },
    /// Changes the address at which the other members reach a member.
    Move {
        /// The member.
        node: NodeId,
        /// The new address.
        address: String,
    },
    /// Makes exactly these members the voters, in one step. All other voters are removed from the cluster.
    Voters {
        /// The members.
        nodes: BTreeSet<NodeId>,
    },
    /// Keeps the service's version from rising above `version`, and the library's version from rising at all. So you can go back to the
    /// old build even after all nodes have run the new one. The hold is in the log: it survives restarts and changes of the members.
    Hold {
        /// The highest allowed version of the service. At least the version in force.
        version: u32,
    },
    /// Ends a hold. The newest versions that all members support then come into force.
    Release,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::Add { node, address, standing: Standing::Learner } => {
                write!(f, "add node {node} at {address} as a learner")
            }
            Change::Add { node, address, .. } => write!(f, "add node {node} at {address}"),
            Change::Promote { node } => write!(f, "promote node {node}"),
            Change::Remove { node } => write!(f, "remove node {node}"),
            Change::Replace { old, node, address } if old == node => {
                write!(f, "replace node {node} by itself with a new disk, at {address}")
            }
            Change::Replace { old, node, address } => {
                write!(f, "replace node {old} by node {node} at {address}")
            }
            Change::Move { node, address } => write!(f, "move node {node} to {address}"),
            Change::Voters { nodes } => write!(f, "let {nodes:?} vote"),
            Change::Hold { version } => write!(f, "hold the service at version {version}"),
            Change::Release => f.write_str("release the hold on versions"),
        }
    }
}

/// Asks for a change of the members. The stream of replies lasts until the change ends. If the caller drops the stream while a node is
/// still catching up, the change is cancelled, and this node stays a learner. It is safe to ask for the same change again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeRequest {
    /// The group.
    pub group: GroupId,
    /// The change.
    pub change: Change,
    /// The version of the membership on which the change is based. If the membership has another version by now, the leader refuses the
    /// change.
    pub expected: Option<MembershipVersion>,
    /// Whether another node has forwarded this request. Only the leader accepts a forwarded request.
    pub forwarded: bool,
    /// The incarnation that this message is meant for; 0 if any node may handle the message. A node that forwards a request sets this
    /// field, because the receiver's address may belong to a different node by now.
    pub incarnation: u64,
}

/// Progress or result of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeReply {
    /// The change waits for a node to catch up.
    CatchingUp {
        /// The node.
        node: NodeId,
        /// Its progress.
        following: FollowerProgress,
        /// The last record of the leader's log.
        last: u64,
        /// Estimated remaining time in milliseconds, if there is an estimate.
        remaining_ms: Option<u64>,
        /// If this is not 0, the change waits until so many groups have moved to or from the node. Of the other fields, only
        /// [`FollowerProgress::silent_ms`] is then set: the time since the last group has moved.
        groups_left: u32,
    },
    /// The change is complete and cannot be lost. This is the last reply.
    Done {
        /// The version of the new membership.
        version: MembershipVersion,
    },
    /// The change may have taken effect, or may take effect later. This is the last reply.
    Unknown {
        /// The reason, as a sentence.
        reason: String,
    },
    /// The change was refused. This is the last reply.
    Refused {
        /// The reason, as a sentence.
        reason: String,
        /// Whether a retry may help, for example because another node will lead soon.
        retry: bool,
    },
}

/// Asks the leader to hand over its leadership to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandOverRequest {
    /// The group.
    pub group: GroupId,
    /// The next leader; `None` lets the current leader choose.
    pub to: Option<NodeId>,
    /// Whether another node has forwarded this request. Only the leader accepts a forwarded request.
    pub forwarded: bool,
    /// The incarnation that this message is meant for; 0 if any node may handle the message. A node that forwards a request sets this
    /// field, because the receiver's address may belong to a different node by now.
    pub incarnation: u64,
}

/// The result of a [`HandOverRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandOverReply {
    /// The requested node is the leader now. It may already have been the leader before the request. If no node was requested, another node
    /// leads now.
    Done {
        /// The new leader.
        leader: NodeId,
    },
    /// The requested node did not become the leader, or the outcome is unknown. The old leader or another node may lead now, or there may
    /// be no leader yet.
    Refused {
        /// The reason, as a sentence.
        reason: String,
        /// Whether a retry may help, for example because another node will lead soon.
        retry: bool,
    },
}

/// A piece of a snapshot file, with the same bytes as on the node's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportPiece {
    /// The last log index that the snapshot covers.
    pub index: u64,
    /// The file's length in bytes.
    pub length: u64,
    /// The next bytes.
    pub bytes: Bytes,
}
