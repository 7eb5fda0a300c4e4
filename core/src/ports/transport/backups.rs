//! The messages of backups. They belong to [named calls](super::calls), so never change a released one.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::format::identity::{ClusterId, GroupId, Membership, NodeId, RaftId};
use crate::format::model::Model;
use crate::format::position::key_in_term;
use crate::format::skip::Verdicts;
use crate::ports::snapshot_store::SnapshotMeta;

/// A hold ends after this time, unless its backup renews it.
pub const HOLD_TIME: Duration = Duration::from_secs(60);

/// Asks all nodes to keep the history that a backup has not copied yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupHold {
    /// A random number that stands for the backup.
    pub backup: u64,
    /// The backup has the entries up to these raft indexes, and nothing of the other groups. `None` ends the hold.
    pub copied: Option<BTreeMap<GroupId, u64>>,
}

/// A committed entry of a group. **Archives store this type.**
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// Its term.
    pub term: u64,
    /// Its raft index.
    pub raft_index: u64,
    /// The log index of the last record up to there.
    pub index: u64,
}

impl End {
    /// The last entry of a snapshot.
    pub fn of(snapshot: &SnapshotMeta) -> End {
        let (term, raft_index) = snapshot.last;
        End { term, raft_index, index: snapshot.numbering.last_index }
    }
}

/// Tells the logs of one group apart. A group gets another life when it is restored, rescued, recreated, or revived with a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Life(u64);

impl Life {
    pub(crate) fn new(cluster: ClusterId, key: u64, term: u64) -> Life {
        Life(cluster.0 ^ key_in_term(key, term))
    }

    /// A [skip at a risk](super::calls::risky_skips) can undo a record that a backup has copied. So for a backup, it begins another life.
    #[must_use]
    pub fn after(self, risky_skips: &Verdicts) -> Life {
        Life(
            risky_skips
                .keys()
                .fold(self.0, |life, record| crate::format::directory::mix(life ^ record.index)),
        )
    }

    /// The life in which a snapshot was taken.
    pub fn of(snapshot: &SnapshotMeta) -> Life {
        Life::new(snapshot.cluster, snapshot.version_entry.cluster_key, snapshot.last.0)
    }
}

/// The ends of all logs of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cut {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// Its key.
    pub key: u64,
    /// Its name.
    pub name: String,
    /// The model of group 0.
    pub model: Model,
    /// The node that answers.
    pub node: NodeId,
    /// The addresses of all nodes.
    pub addresses: BTreeMap<NodeId, String>,
    /// The groups of which a replica has answered.
    pub groups: BTreeMap<GroupId, GroupEnd>,
    /// The labels of the groups that a rescue or an import has lost.
    pub lost: Vec<String>,
    /// Says why the ends are not those of one instant, or why they could not be.
    pub obstacle: Option<Obstacle>,
    /// A log time that is not before the cut, in nanoseconds since the Unix epoch.
    pub log_time: u64,
    /// The time for which leaders have delayed their records.
    pub pause: Duration,
}

/// The reason why there is no cut, as a sentence.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Obstacle {
    /// Only release 0.2.4 sends this, if a member runs a yet older one. The variant keeps the number of the next on the wire.
    OlderNodes(String),
    /// A later attempt may succeed.
    Unavailable(String),
}

/// One group in a [`Cut`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupEnd {
    /// The text by which people know the group.
    pub label: String,
    /// The seed of its random numbers.
    pub seed: ClusterId,
    /// The life to which `end` belongs.
    pub life: Life,
    /// Its last entry.
    pub end: End,
    /// What its replicas together have and need.
    pub past: NeededPast,
    /// The nodes that hold it. Those with the needed history come first, and among them the followers.
    pub holders: Vec<NodeId>,
}

/// The history that a backup must have beside the state. Each field is the log index before the first such record.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct NeededPast {
    /// The oldest state from which the log can be replayed.
    pub kept_after: u64,
    /// What readers and the retention need. `u64::MAX` if they need nothing.
    pub needed_after: u64,
    /// What the retention needs, if there is one.
    pub retained_after: Option<u64>,
}

/// One step of a cut, from the node that makes it to all nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Round {
    /// Asks for the ends, without a delay.
    Look(Option<BackupHold>),
    /// Asks for the ends, and delays new records for the cut with this number, at most for this time.
    Delay(u64, Duration),
    /// Ends the delay of this cut. The answer has no replicas.
    Release(u64),
}

/// A node's answer to a [`Round`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeEnds {
    pub(crate) knows_directory: bool,
    pub(crate) replicas: Vec<ReplicaEnd>,
}

/// The log of a replica that runs and may vote.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaEnd {
    pub(crate) group: GroupId,
    pub(crate) replica: RaftId,
    pub(crate) life: Life,
    pub(crate) applied: End,
    /// The log time at `applied`.
    pub(crate) time: u64,
    /// The voters at `applied`.
    pub(crate) voters: Membership,
    /// The raft index of the last entry that the replica holds, committed or not.
    pub(crate) last: u64,
    /// Whether the replica leads, and has applied all entries that it held when the round arrived.
    pub(crate) is_working_leader: bool,
    /// Only in the answer to [`Round::Look`], because the other rounds must be quick.
    pub(crate) past: Option<NeededPast>,
}

/// Committed entries of any kind, without a gap. **Archives store this type.**
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entries {
    /// The encoded entries.
    pub bytes: Bytes,
    /// Those of their records that the group has skipped.
    pub verdicts: Verdicts,
}
