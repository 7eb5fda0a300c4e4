//! What the simulator tells a workload that has asked for all incidents, and what it asks of it.

use crate::shards::Group;

/// An event of a simulated run that changes what the logs or the sinks hold. See [`Workload::on_incident`](super::Workload::on_incident).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Incident {
    /// A new cluster begins with a backup or a restore point. Later records use the log indexes of the lost ones again.
    #[non_exhaustive]
    Restore {
        /// Each group, with the log index of its last record.
        kept: Vec<(Group, u64)>,
    },
    /// The majority of some groups is lost for good. Their logs may end at different moments, so a link may stop.
    #[non_exhaustive]
    Loss {
        /// Each group, with the log index up to which it certainly keeps its records.
        kept: Vec<(Group, u64)>,
    },
    /// The operator rescues the cluster from its remaining disks. That loses no further record, but a link may stop.
    Rescue,
    /// All disks are lost, and an empty cluster begins under the old name.
    EmptyCluster,
    /// Each shard that can be split becomes two, or the workload becomes [the one that it has named](super::Workload::reshaped_to).
    Reshape,
    /// A command has failed, and its group skips it. The record keeps its log index, but has no effect.
    #[non_exhaustive]
    Skip {
        /// The group.
        group: Group,
        /// The log index of the record.
        index: u64,
    },
    /// A feed is `lost` after one of these incidents, as Lovebird allows. It delivers nothing more, because nobody resets it.
    #[non_exhaustive]
    FeedStopped {
        /// The name of the feed.
        name: String,
    },
}

/// A command that an incident needs. See [`Workload::commands_for_incidents`](super::Workload::commands_for_incidents).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Need {
    /// A command of about this many bytes. A flood of them must not fill the disks, so it should add little to the state.
    LargeCommand(usize),
    /// A small command whose reply has about this many bytes. It should add little to the state, too.
    LargeReply(usize),
    /// A command that the simulator makes fail, and that an operator may skip with `--accept-risk`, even after it was acknowledged.
    ///
    /// Some replicas may have applied later records by then. So the command may change the answers to queries, but no
    /// later reply, event or timer. It must not cause the command of a link.
    Undoable,
}

/// Only the simulator creates incidents.
#[doc(hidden)]
impl Incident {
    pub fn restore(kept: Vec<(Group, u64)>) -> Incident {
        Incident::Restore { kept }
    }

    pub fn loss(kept: Vec<(Group, u64)>) -> Incident {
        Incident::Loss { kept }
    }

    pub fn feed_stopped(name: String) -> Incident {
        Incident::FeedStopped { name }
    }

    pub fn skip(group: Group, index: u64) -> Incident {
        Incident::Skip { group, index }
    }
}
