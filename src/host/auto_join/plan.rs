//! Decides what an empty node does. These are pure functions.

use std::collections::BTreeSet;
use std::fmt;

use lovebird_core::format::identity::{ClusterId, NodeId, RaftId};
use lovebird_core::ports::transport::{Change, Standing};

use super::survey::Answer;
use crate::host::contacts::agree;

/// A node whose log has no entry.
pub(super) struct EmptyNode {
    pub(super) id: NodeId,
    /// The nodes that form a new cluster. The set is empty if this node is not among them.
    pub(super) initial_members: BTreeSet<NodeId>,
    /// The incarnation of the directory that an earlier attempt has created.
    pub(super) disk: Option<RaftId>,
    pub(super) is_init_requested: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Plan<'a> {
    /// The node takes part in forming a new cluster.
    Form,
    /// The node enters the cluster of the node that gave this answer.
    Join(&'a Answer),
    Wait(Obstacle),
}

/// The reason why a node cannot start yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    NoCluster,
    /// This node has data, but its cluster has no leader.
    NoLeader(NodeId),
    /// These nodes lead different clusters.
    TwoClusters(NodeId, NodeId),
    /// The tool has not finished its work in the data directory.
    Unfinished,
}

impl EmptyNode {
    pub(super) fn is_founder(&self) -> bool {
        self.initial_members.first() == Some(&self.id)
    }

    pub(super) fn plan<'a>(&self, answers: &'a [Answer]) -> Plan<'a> {
        let mut leaders = answers.iter().filter(|answer| answer.leads);
        if let Some(leader) = leaders.next() {
            return match leaders.find(|other| !agree(&other.cluster, &leader.cluster)) {
                Some(other) => Plan::Wait(Obstacle::TwoClusters(leader.node, other.node)),
                None => Plan::Join(leader),
            };
        }
        // A cluster that was just formed may need this node's vote for its first leader.
        let lists_disk = |answer: &&Answer| self.disk.is_some_and(|disk| answer.members.contains_key(&disk));
        if let Some(member) = answers.iter().find(lists_disk) {
            return Plan::Join(member);
        }
        // Any other cluster without a leader can admit nobody, and a rescue may soon give it another id.
        if let Some(survivor) = answers.iter().find(|answer| answer.has_data()) {
            return Plan::Wait(Obstacle::NoLeader(survivor.node));
        }
        let may_form = match self.is_founder() {
            true => self.is_init_requested,
            false => answers.iter().any(|answer| self.is_forming(answer)),
        };
        if may_form { Plan::Form } else { Plan::Wait(Obstacle::NoCluster) }
    }

    /// Whether this answer of an empty node comes from a founder that waits for the other initial members.
    fn is_forming(&self, Answer { node, cluster, .. }: &Answer) -> bool {
        self.initial_members.first() == Some(node)
            && cluster.id == ClusterId::of(&cluster.name, &self.initial_members)
            && cluster.key == 0
    }
}

/// The next change that brings `disk` closer to a vote in the cluster of `leader`. `None` if it has one.
pub(super) fn next_change(disk: RaftId, address: String, leader: &Answer) -> Option<Change> {
    let node = disk.node;
    if leader.members.get(&disk).is_some_and(|standing| *standing != Standing::Learner) {
        None
    } else if leader.members.keys().any(|member| member.node == node && *member != disk) {
        Some(Change::Replace { old: node, node, address })
    } else {
        Some(Change::Add { node, address, standing: Standing::Voter })
    }
}

/// Explains why a node stops when it finds that `leader` leads another cluster of the same name.
pub(super) fn rival_cluster(own: ClusterId, leader: &Answer) -> String {
    format!(
        "node {} at {} leads another cluster with the name {:?} (its id is {}, and this node's is {own}). After a \
         reshape, stop all old nodes first. After a restore or a rescue, only one node may keep its data: give \
         empty data directories to all nodes of the cluster that you do not want",
        leader.node, leader.address, leader.cluster.name, leader.cluster.id
    )
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::NoCluster => f.write_str(
                "it has no data, and no node with data answers. Start the other nodes, or restore a backup with \
                 `lovebird import`. To form a new, empty cluster, run `lovebird init --data DIRECTORY` on the \
                 first node (`operations::init_cluster`)",
            ),
            Obstacle::NoLeader(node) => write!(
                f,
                "node {node} has data, but its cluster has no leader. Start the other nodes. If most disks are lost, \
                 use `lovebird rescue`"
            ),
            Obstacle::TwoClusters(one, other) => write!(
                f,
                "the nodes {one} and {other} lead different clusters. Stop the cluster that you do not want"
            ),
            Obstacle::Unfinished => f.write_str(
                "an import or a rescue of its data directory has not finished. If it was interrupted, run it again",
            ),
        }
    }
}
