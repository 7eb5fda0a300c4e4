//! The identities of clusters, nodes, incarnations and groups.
//!
//! An operator chooses the id of a node. The node keeps this id when it gets a new disk. But if a node loses its disk, it also loses its
//! votes and its log entries. So it must not come back as the same voter. Therefore, each new data directory gets a random number, the
//! *incarnation*. Consensus identifies a node by its id and its incarnation, as a [`RaftId`]. After a disk is lost, the `RaftId` of its
//! data directory is never used again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::Hasher;

use serde::{Deserialize, Serialize};

use crate::format::codec::{Bincode, Codec, CodecError};
use crate::format::entry::{Entry, EntryKind};
use crate::format::model::Model;

/// The id of a node: a number from 1, chosen by its operator, unique in its cluster.
pub type NodeId = u64;

/// The number of a consensus group on a node. A cluster with one log uses group 0.
pub type GroupId = u32;

/// The id of a cluster: a hash of its name and of its initial members' ids. Every node that was given the same name and ids computes the
/// same hash.
///
/// Addresses are not part of the hash, because they may change. An operator can also create a new cluster from the disk of a surviving
/// node, or from an exported snapshot. The new cluster then gets a random id, so that no node of the old cluster can join it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
pub struct ClusterId(pub u64);

impl ClusterId {
    /// Computes the id of the cluster `name` with the initial members `members`.
    ///
    /// The hash is FNV-1a with 64 bits. Its input is the length of the name, the name, and then the ids in ascending order. The numbers are
    /// little-endian.
    pub fn of(name: &str, members: &BTreeSet<NodeId>) -> Self {
        let mut hash = fnv::FnvHasher::default();
        hash.write(&(name.len() as u64).to_le_bytes());
        hash.write(name.as_bytes());
        for id in members {
            hash.write(&id.to_le_bytes());
        }
        ClusterId(hash.finish())
    }
}

/// The cluster that a client wants to reach: the hash of the cluster's name, or 0 for any cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ClusterName(pub u64);

impl ClusterName {
    /// The hash of the cluster name `name`. FNV-1a, 64 bits.
    pub fn of(name: &str) -> Self {
        let mut hash = fnv::FnvHasher::default();
        hash.write(name.as_bytes());
        ClusterName(hash.finish())
    }

    /// Whether a node of the cluster `name` may serve the client.
    pub(crate) fn includes(self, name: &str) -> bool {
        self == ClusterName::default() || self == ClusterName::of(name)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// One incarnation of one node. For consensus, each incarnation is a separate member with its own vote.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct RaftId {
    /// The node.
    pub node: NodeId,
    /// The incarnation of the node's data directory: a random number, drawn when the directory is created.
    pub incarnation: u64,
}

impl RaftId {
    /// Creates the id from a node and its incarnation.
    pub fn new(node: NodeId, incarnation: u64) -> Self {
        RaftId { node, incarnation }
    }
}

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{:x}", self.node, self.incarnation)
    }
}

impl fmt::Debug for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Used by openraft's test suites, which identify nodes by number.
impl From<u64> for RaftId {
    fn from(node: u64) -> Self {
        RaftId { node, incarnation: 0 }
    }
}

/// The members of a group, as a membership entry lists them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The sets of voters. Usually there is one set. During a change there are two sets, and each decision needs a majority of each set
    /// (joint consensus, Ongaro's thesis, section 4.3).
    pub voters: Vec<BTreeSet<RaftId>>,
    /// All voters and learners, each with the address at which the other nodes can reach it.
    pub members: BTreeMap<RaftId, String>,
    /// A member may replace earlier incarnations of the same node. For each such member, this map lists the incarnations that it replaces.
    /// A node gets a new incarnation when it becomes a member again with a new disk. A replaced incarnation never asks to become a member
    /// again. A member's list of replaced incarnations never changes while it is a member.
    #[serde(skip)]
    pub replaces: BTreeMap<RaftId, BTreeSet<RaftId>>,
}

impl Membership {
    /// The membership in `entry`; `None` if the entry is of another kind.
    ///
    /// # Panics
    /// Panics if the entry cannot be decoded. The checksum is correct, so the entry was already wrong when a node wrote it.
    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        (entry.header.kind == EntryKind::Membership).then(|| match Membership::decode(&entry.body) {
            Ok(membership) => membership,
            Err(error) => panic!("entry {} holds no valid membership: {error}", entry.id()),
        })
    }

    /// Encodes the body of a membership entry. [`Membership::replaces`] comes last, and is left out if it is empty, because release 0.1
    /// does not know this field.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let mut bytes = Bincode::encode(self)?;
        if !self.replaces.is_empty() {
            bytes.extend(Bincode::encode(&self.replaces)?);
        }
        Ok(bytes)
    }

    /// Decodes the result of [`Membership::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        // First try to decode the bytes with `replaces`, then without `replaces`. Only one of these attempts can succeed, because an
        // attempt fails if bytes are missing or left over.
        Bincode::decode(bytes)
            .map(|(membership, replaces)| Membership { replaces, ..membership })
            .or_else(|_| Bincode::decode(bytes))
    }

    /// Returns the member that is an incarnation of `node`, if there is one.
    pub fn find(&self, node: NodeId) -> Option<RaftId> {
        self.members.keys().find(|id| id.node == node).copied()
    }

    /// Returns `id` if it is a member. Otherwise, returns the member that is another incarnation of the same node, if any.
    pub fn find_incarnation(&self, id: RaftId) -> Option<RaftId> {
        self.members.contains_key(&id).then_some(id).or_else(|| self.find(id.node))
    }

    /// The member that replaces `id`. This member is a later incarnation of the same node.
    pub fn replacement(&self, id: RaftId) -> Option<RaftId> {
        self.replaces.iter().find(|(_, earlier)| earlier.contains(&id)).map(|(later, _)| *later)
    }

    /// Whether `id` is in any set of voters.
    pub fn is_voter(&self, id: RaftId) -> bool {
        self.voters.iter().any(|set| set.contains(&id))
    }

    /// Whether the voters for which `agrees` returns `true` are a majority of each set of voters. `false` if there are no voters.
    pub fn is_majority(&self, agrees: impl Fn(RaftId) -> bool) -> bool {
        let has_majority =
            |set: &BTreeSet<RaftId>| 2 * set.iter().filter(|id| agrees(**id)).count() > set.len();
        !self.voters.is_empty() && self.voters.iter().all(has_majority)
    }

    /// Whether a change of the voters is in progress.
    pub fn is_joint(&self) -> bool {
        self.voters.len() > 1
    }

    /// The rights of the member `id`.
    pub fn standing(&self, id: RaftId) -> Standing {
        let votes_in = |set: Option<&BTreeSet<RaftId>>| set.is_some_and(|set| set.contains(&id));
        match (votes_in(self.voters.first()), votes_in(self.voters.last())) {
            (true, true) => Standing::Voter,
            (false, true) => Standing::Joining,
            (true, false) => Standing::Leaving,
            (false, false) => Standing::Learner,
        }
    }
}

/// The identity of a data directory. It is written before anything else in the directory. Afterwards, only `starts` changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster that the directory belongs to.
    pub cluster: ClusterId,
    /// The cluster's name, for messages.
    pub cluster_name: String,
    /// The initial members of the cluster.
    pub initial_members: BTreeSet<NodeId>,
    /// The node, and the incarnation of this directory.
    pub id: RaftId,
    /// The model of the log in the directory.
    pub model: Model,
    /// Number of times that a node has opened the directory, including this time. Release 0.2.0 makes its tokens from this number.
    pub starts: u32,
}

impl Identity {
    /// The first id of the cluster. If an operator rescues the cluster, the cluster gets a new id, but the first id stays the same. The
    /// random numbers of state machines depend on the first id ([`crate::service::context`]). So a replay gives the same state as before
    /// the rescue.
    pub fn origin(&self) -> ClusterId {
        ClusterId::of(&self.cluster_name, &self.initial_members)
    }
}

/// The rights of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Standing {
    /// The member votes and may lead.
    Voter,
    /// The current membership change makes the member a voter. During this change, the member votes only in the new set of voters.
    Joining,
    /// The current membership change removes the member from the voters. During this change, the member votes only in the old set of
    /// voters.
    Leaving,
    /// The member receives the log and answers reads, but does not vote.
    Learner,
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_more_than_half_of_each_set_of_voters() {
        let is_majority = |voters: &[&[u64]], agreeing: &[u64]| {
            let voters = voters.iter().map(|set| set.iter().copied().map(RaftId::from).collect()).collect();
            Membership { voters, ..Membership::default() }.is_majority(|id| agreeing.contains(&id.node))
        };
        assert!(is_majority(&[&[1, 2, 3]], &[1, 3]));
        assert!(!is_majority(&[&[1, 2, 3]], &[1, 4]), "node 4 does not vote");
        assert!(!is_majority(&[&[1, 2, 3, 4]], &[1, 2]));
        assert!(!is_majority(&[], &[1]));
        let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 4, 5]];
        assert!(is_majority(joint, &[1, 2, 4]));
        assert!(!is_majority(joint, &[1, 2, 3]) && !is_majority(joint, &[1, 4, 5]));
    }
}
