//! The *directory*: the names, members, versions and limits of all groups of a cluster.
//!
//! A *name* is a service that is split into a fixed number of groups. [`group_of`] says to which group a key belongs. The directory is
//! itself the state of a group, which the library owns. Every node has a replica of it.
//!
//! | group id | content |
//! |---|---|
//! | 0 | the first state machine. Its members are the nodes of the cluster |
//! | 1 | the directory |
//! | from 2 | the groups of the names, in the order of their creation. The ids of a deleted name are never used again |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::Hasher;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::format::identity::{ClusterId, GroupId, NodeId, RaftId};
use crate::format::model::Model;
use crate::format::versions::Versions;

/// The group that holds the directory.
pub const DIRECTORY_GROUP: GroupId = 1;

/// The name of the library's own group for feeds.
#[doc(hidden)]
pub const FEEDS_NAME: &str = "lovebird.feeds";

/// The name of the library's own group for the offsets that Kafka's clients commit.
#[doc(hidden)]
pub const KAFKA_NAME: &str = "lovebird.kafka";

/// The name of the library's own group for the versions of jobs.
#[doc(hidden)]
pub const JOBS_NAME: &str = "lovebird.jobs";

/// Maximum number of groups of all names together.
pub const GROUPS_MAX: u32 = 4096;

/// Maximum number of names.
pub const NAMES_MAX: usize = 256;

/// Maximum length of a name, in bytes.
pub const GROUP_NAME_BYTES_MAX: usize = 64;

/// Ends the key of a tombstone in [`Directory::names`]. No valid name ends like this.
const DELETED: &str = " (deleted)";

/// The key of the tombstone of a name.
pub(crate) fn tombstone(name: &str) -> String {
    format!("{name}{DELETED}")
}

/// Default number of groups that change their members at the same time.
pub const MOVES_AT_ONCE: u32 = 8;

/// Returns the number of the group that owns `key`, from 0 to `count - 1`. This function never changes.
///
/// It hashes the key with FNV-1a (64 bits), and mixes the hash with the finalizer of MurmurHash3 (`fmix64`). The result is the mixed
/// hash modulo `count`.
///
/// ```
/// assert_eq!(lovebird_core::format::directory::group_of(b"order-17", 64), 31);
/// ```
///
/// # Panics
/// Panics if `count` is 0.
#[doc(alias("shard_of", "partitioner"))]
pub fn group_of(key: &[u8], count: u32) -> u32 {
    let mut hash = fnv::FnvHasher::default();
    hash.write(key);
    (mix(hash.finish()) % u64::from(count)) as u32
}

/// The low bits of FNV-1a depend only on the low bits of the input bytes. This step makes each bit depend on all others.
pub(crate) fn mix(mut hash: u64) -> u64 {
    for factor in [0xff51_afd7_ed55_8ccd, 0xc4ce_b9fe_1a85_ec53] {
        hash = (hash ^ (hash >> 33)).wrapping_mul(factor);
    }
    hash ^ (hash >> 33)
}

/// Returns the id of a replica on `disk`. `disk` is the id of a data directory.
///
/// A node erases a group that has moved away. If the group comes back, the node has forgotten its votes. So the new replica must be a new
/// member, and gets a new `generation`. The directory's own replicas, and those restored from a backup, have generation 0.
pub fn replica_id(disk: RaftId, generation: u32) -> RaftId {
    RaftId::new(disk.node, disk.incarnation ^ (u64::from(generation) << 32))
}

/// Whether a replica is on this disk; see [`replica_id`].
pub fn is_on_disk(replica: RaftId, disk: RaftId) -> bool {
    replica.node == disk.node && replica.incarnation as u32 == disk.incarnation as u32
}

/// The state of the directory after one of its records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("placement_catalog"))]
pub struct Directory {
    /// Counts the changes. A directory with a higher index is newer.
    pub index: u64,
    /// The cluster that this directory describes. After a rescue or an import, the cluster has another id until it has adopted the
    /// directory.
    pub cluster: ClusterId,
    /// The term and the raft index of the membership of group 0 that [`Directory::nodes`] shows.
    pub members_version: Option<(u64, u64)>,
    /// The members of group 0.
    pub nodes: BTreeMap<NodeId, ClusterNode>,
    /// The names. A deleted name leaves a *tombstone* here, with a key such as `orders (deleted)`. Its `count` is 0, and its `first` is the
    /// id after its last group. [`Directory::live_names`] leaves the tombstones out.
    pub names: BTreeMap<String, Name>,
    /// The members of each group of each name.
    pub placements: BTreeMap<GroupId, Placement>,
    /// Set while a rebalance is in progress: the number of groups that move at the same time.
    pub rebalance: Option<u32>,
}

impl Directory {
    /// Whether an operator has [deleted](crate::client::operator::Operator::delete_groups) this name.
    pub fn is_deleted(&self, name: &str) -> bool {
        self.names.contains_key(&tombstone(name))
    }

    /// The names that are not deleted.
    pub fn live_names(&self) -> impl Iterator<Item = (&String, &Name)> {
        self.names.iter().filter(|(_, name)| name.count > 0)
    }

    /// Each deleted name, with the id after its last group.
    pub(crate) fn deleted_names(&self) -> impl Iterator<Item = (&str, GroupId)> {
        self.names.iter().filter_map(|(key, name)| Some((key.strip_suffix(DELETED)?, name.first)))
    }

    /// The deleted name to which a group belonged.
    #[doc(hidden)]
    pub fn deleted_name_of(&self, group: GroupId) -> Option<&str> {
        if group <= DIRECTORY_GROUP || self.placements.contains_key(&group) {
            return None;
        }
        self.deleted_names().filter(|(_, end)| *end > group).min_by_key(|(_, end)| *end).map(|(name, _)| name)
    }

    /// The first id that no group has ever had.
    pub(crate) fn next_group(&self) -> GroupId {
        self.names.values().map(|name| name.groups().end).max().unwrap_or(DIRECTORY_GROUP + 1)
    }

    /// The name to which a group belongs.
    pub fn name_of(&self, group: GroupId) -> Option<(&String, &Name)> {
        self.names.iter().find(|(_, name)| name.groups().contains(&group))
    }

    /// The text by which people know a group, such as `orders/17`.
    pub fn label(&self, group: GroupId) -> String {
        match self.name_of(group) {
            Some((text, name)) => format!("{text}/{}", group - name.first),
            None if group == DIRECTORY_GROUP => "directory".to_owned(),
            None => group.to_string(),
        }
    }

    /// The group with this [label](Directory::label).
    pub fn find(&self, label: &str) -> Option<GroupId> {
        match label.split_once('/') {
            Some((name, number)) => self.names.get(name)?.groups().nth(number.parse().ok()?),
            None if label == "directory" => Some(DIRECTORY_GROUP),
            None => (label == "0").then_some(0),
        }
    }

    /// The groups that have not reached their placement yet.
    pub fn unsettled(&self) -> impl Iterator<Item = GroupId> {
        self.placements.iter().filter(|(_, placement)| !placement.is_settled).map(|(group, _)| *group)
    }
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterNode {
    /// The node and the incarnation of its data directory.
    pub disk: RaftId,
    /// The address at which the other nodes reach this node.
    pub address: String,
    /// Whether the node votes in group 0.
    pub votes: bool,
    /// The change that an operator has begun for this node.
    pub intent: Option<Intent>,
}

impl ClusterNode {
    /// Whether an operator has begun to remove this node.
    pub fn is_leaving(&self) -> bool {
        matches!(self.intent, Some(Intent::Leave | Intent::Drained))
    }

    /// Whether this node should vote in groups.
    pub fn should_vote(&self) -> bool {
        self.intent.map_or(self.votes, |intent| intent == Intent::Vote)
    }
}

/// A change of a node. The groups make this change before group 0 does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intent {
    /// The node becomes a voter in place of a node that leaves.
    Vote,
    /// The node leaves the cluster, and its groups move away.
    Leave,
    /// The node holds no group any more, and never gets one again. Only now may group 0 remove it.
    Drained,
}

/// A service that is split into groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Name {
    /// The name under which the program has registered the state machine. Several names may use the same state machine.
    pub machine: String,
    /// The model of the state machine.
    pub model: Model,
    /// The id of the first group. The others follow it.
    pub first: GroupId,
    /// Number of groups. Only a reshape changes it, by making a new cluster.
    pub count: u32,
    /// Number of nodes that hold each group. `None` stands for all nodes.
    pub replicas: Option<u32>,
    /// The limits of all groups of this name together.
    pub limits: GroupLimits,
}

impl Name {
    /// The ids of the groups.
    pub fn groups(&self) -> Range<GroupId> {
        self.first..self.first + self.count
    }
}

/// The limits of one name. `None` stands for no limit. A leader refuses commands beyond a limit, so they never enter the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("quota", "rate_limit"))]
#[non_exhaustive]
pub struct GroupLimits {
    /// Commands a second. A node that leads a third of the groups admits a third of this number. It saves up for at most a second.
    pub commands_per_second: Option<u64>,
    /// Bytes of encoded commands a second. The nodes share this limit in the same way.
    pub bytes_per_second: Option<u64>,
    /// Size of the state, measured as the size of its snapshot files. Each group gets an equal part. A group that has outgrown its part
    /// refuses **all** commands until an operator raises the limit. It still answers queries.
    pub state_bytes: Option<u64>,
    /// Open sessions in each group. A client has one session in each group to which it writes.
    pub sessions: Option<u64>,
}

crate::setters::setters!(GroupLimits { with_commands_per_second(commands_per_second: Option<u64>), with_bytes_per_second(bytes_per_second: Option<u64>), with_state_bytes(state_bytes: Option<u64>), with_sessions(sessions: Option<u64>) });

/// New values for some of the [`GroupLimits`]. `None` keeps a limit, and `Some(None)` removes it.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct LimitChange {
    pub commands_per_second: Option<Option<u64>>,
    pub bytes_per_second: Option<Option<u64>>,
    pub state_bytes: Option<Option<u64>>,
    pub sessions: Option<Option<u64>>,
}

impl LimitChange {
    /// The limits after this change.
    pub fn applied_to(self, before: GroupLimits) -> GroupLimits {
        GroupLimits {
            commands_per_second: self.commands_per_second.unwrap_or(before.commands_per_second),
            bytes_per_second: self.bytes_per_second.unwrap_or(before.bytes_per_second),
            state_bytes: self.state_bytes.unwrap_or(before.state_bytes),
            sessions: self.sessions.unwrap_or(before.sessions),
        }
    }
}

/// The nodes that should hold a group. The group's leader changes the members until they match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The directory's index at the last change of `voters` or `learners`.
    pub version: u64,
    /// The replicas that should vote. Empty if the group was lost in a rescue.
    pub voters: BTreeSet<RaftId>,
    /// The replicas that should only receive the log.
    pub learners: BTreeSet<RaftId>,
    /// Replicas that may still be members. Their nodes keep them until the placement is settled.
    pub leaving: BTreeSet<RaftId>,
    /// The first members of a new group. Empty after the placement has settled once.
    pub founders: BTreeSet<RaftId>,
    /// The node that should lead while it is available.
    pub leader: NodeId,
    /// Whether the group's leader has reported that the members match.
    pub is_settled: bool,
    /// The versions in force, as the group's leader has last reported them.
    pub versions: Versions,
}

impl Placement {
    /// All replicas that their nodes must keep.
    pub fn replicas(&self) -> impl Iterator<Item = RaftId> {
        self.voters.iter().chain(&self.learners).chain(&self.leaving).copied()
    }

    /// The replica on this disk.
    pub fn replica_on(&self, disk: RaftId) -> Option<RaftId> {
        self.replicas().find(|replica| is_on_disk(*replica, disk))
    }

    /// The nodes that should vote.
    pub fn voting_nodes(&self) -> BTreeSet<NodeId> {
        self.voters.iter().map(|replica| replica.node).collect()
    }

    /// Whether no replica of this group has survived a rescue or an import.
    pub fn is_lost(&self) -> bool {
        self.voters.is_empty()
    }
}

/// An operator's change of the directory. Each one is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Arrangement {
    /// Creates a name. Has no effect if the name exists with the same state machine and the same number of groups.
    Create {
        /// Up to 64 ASCII letters, digits, `-`, `_` and `.`.
        name: String,
        /// The name under which all nodes have registered the state machine.
        machine: String,
        /// Number of groups.
        count: u32,
        /// Number of nodes that hold each group. `None` stands for all nodes.
        replicas: Option<u32>,
        /// The limits.
        limits: GroupLimits,
    },
    /// Replaces the limits of a name.
    Limit {
        /// The name.
        name: String,
        /// The new limits.
        limits: GroupLimits,
    },
    /// Begins to spread groups and leaders evenly over the nodes. The cluster continues by itself until [`Directory::rebalance`] is
    /// `None`.
    Rebalance {
        /// Number of groups that move at the same time. 0 ends a rebalance after the moves in progress.
        at_once: u32,
    },
    /// Chooses the node that should lead a group.
    Lead {
        /// The group.
        group: GroupId,
        /// One of the group's voters.
        node: NodeId,
    },
    /// Starts a group again, **with an empty state**. The group must be [lost](Placement::is_lost), or have no majority any more. A node
    /// counts as gone only if it does not answer and an operator has asked to remove or replace it. The remaining replicas are erased.
    Recreate {
        /// The group.
        group: GroupId,
    },
}

impl fmt::Display for Arrangement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Arrangement::Create { name, count, .. } => write!(f, "create {name} with {count} groups"),
            Arrangement::Limit { name, .. } => write!(f, "change the limits of {name}"),
            Arrangement::Rebalance { at_once: 0 } => f.write_str("end the rebalance"),
            Arrangement::Rebalance { .. } => f.write_str("rebalance the groups"),
            Arrangement::Lead { group, node } => write!(f, "let node {node} lead group {group}"),
            Arrangement::Recreate { group } => write!(f, "recreate group {group}"),
        }
    }
}

/// The sentence for a caller who uses a deleted name.
pub fn deleted_reason(name: &str) -> String {
    format!("{name} was deleted with all its groups, and cannot be used again: use another name")
}

/// Checks a name, and its numbers of groups and of replicas.
///
/// # Errors
/// Returns a sentence that says what is allowed.
pub fn check_name(name: &str, count: u32, replicas: Option<u32>) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if name.is_empty() || name.len() > GROUP_NAME_BYTES_MAX || !name.chars().all(is_allowed) {
        let shown: String = name.chars().take(GROUP_NAME_BYTES_MAX + 1).collect();
        return Err(format!(
            "invalid name {shown:?}: use 1 to {GROUP_NAME_BYTES_MAX} ASCII letters, digits, '-', '_' and '.'"
        ));
    }
    if !(1..=GROUPS_MAX).contains(&count) {
        return Err(format!("{name} cannot have {count} groups: choose a number from 1 to {GROUPS_MAX}"));
    }
    if replicas == Some(0) {
        return Err(format!("the groups of {name} cannot have 0 replicas: choose 3, for example"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An independent program has computed the fixture. If the hash changed, all existing keys would be in the wrong groups.
    #[test]
    fn keys_stay_in_their_groups() {
        let lines = include_str!("group_of.txt").lines().filter(|line| !line.starts_with('#'));
        for line in lines {
            let [count, group, key] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
            let key = key.trim_matches('"').as_bytes();
            assert_eq!(group_of(key, count.parse().unwrap()).to_string(), group, "{line}");
        }
    }

    #[test]
    fn similar_keys_spread_evenly() {
        let mut sizes = [0; 64];
        (0..64_000_u64).for_each(|n| sizes[group_of(&(n * 64).to_le_bytes(), 64) as usize] += 1);
        assert!(sizes.iter().all(|size| (850..1150).contains(size)), "{sizes:?}");
    }

    #[test]
    fn each_generation_is_another_member_on_the_same_disk() {
        let (disk, next_disk) = (RaftId::new(2, 7), RaftId::new(2, 8));
        assert_eq!(replica_id(disk, 0), disk);
        assert_ne!(replica_id(disk, 5), replica_id(disk, 6));
        assert!(is_on_disk(replica_id(disk, 5), disk) && !is_on_disk(replica_id(disk, 5), next_disk));
    }
}
