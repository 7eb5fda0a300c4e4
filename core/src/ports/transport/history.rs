//! Messages about the [history](crate::history) of a group, and those of the audit.
//!
//! They travel in bincode. So add new variants only at the end of an enum, and change no existing one.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Route;
use crate::format::identity::{ClusterName, GroupId, NodeId, RaftId};
use crate::ports::metadata_store::Need;

/// The history that one node keeps of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryStatus {
    /// The lowest log index whose state the node can compute. 0 is the initial state.
    pub first: u64,
    /// Number of snapshot files.
    pub snapshots: u64,
    /// Size of these files and of the log's entries.
    pub bytes: u64,
}

/// A question to one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryRequest {
    /// The name of the caller's cluster.
    pub cluster: ClusterName,
    /// The group.
    pub group: GroupId,
    /// The question.
    pub question: Question,
}

/// What a caller wants to know. A state "at" a log index is the state just after that record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Asks a query of a past state. The answer is [`HistoryReply::Answer`].
    Query {
        /// The log index of the state.
        index: u64,
        /// The encoded query.
        query: Bytes,
    },
    /// Asks for a state as text. The answer is [`HistoryReply::State`].
    State {
        /// The log index of the state. `None` asks for the replica's own state, without a replay.
        index: Option<u64>,
    },
    /// Asks for the reply and the events of a record, from a replay. The answer is [`HistoryReply::Record`].
    Record {
        /// The log index of the record.
        index: u64,
    },
    /// Asks for a digest of the replies and events of some records, from a replay. The answer is [`HistoryReply::Digest`].
    Digest {
        /// The log index before the first record.
        after: u64,
        /// The log index of the last record.
        last: u64,
    },
    /// Asks for the last record that has changed the answer to a query. The answer is [`HistoryReply::Blamed`].
    Blame {
        /// The search begins at this log index, and goes back.
        last: u64,
        /// The encoded query.
        query: Bytes,
    },
    /// Asks for the divergences that the replica has found. The answer is [`HistoryReply::Divergences`].
    Divergences,
    /// Asks for the registered subscribers. The answer is [`HistoryReply::Subscribers`].
    Subscribers,
    /// Registers a subscriber, moves it, or removes it. The node tells the other members. The answer is [`HistoryReply::Registered`].
    Register {
        /// The subscriber.
        name: String,
        /// `None` removes it.
        need: Option<Need>,
        /// If a node passes the request on, the incarnation for which it is meant. Otherwise 0.
        incarnation: u64,
    },
    /// Compares the replicas of two nodes. The answer is [`HistoryReply::Compared`].
    Compare {
        /// The route in group 0.
        route: Route,
        /// Up to two for each group.
        comparisons: Vec<Comparison>,
    },
}

/// The answer to a [`Question`], or a report of progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryReply {
    /// The node still works. Its replay has reached this log index.
    Working(u64),
    /// The node no longer has the history for this question.
    NotKept {
        /// The lowest log index whose state it can compute.
        first: u64,
        /// The members that go back further, each with its own lowest log index.
        elsewhere: Vec<(NodeId, u64)>,
    },
    /// The replay has failed, and would fail again on this node. Holds the reason.
    Failed(String),
    /// The state machine has panicked on the query, at this log index.
    Panicked(u64),
    /// A [batch](crate::format::reply) with one answer.
    Answer(Bytes),
    /// A state.
    State {
        /// Its log index.
        index: u64,
        /// The state as text.
        text: String,
        /// Whether the text was too long, and lacks its end.
        is_cut: bool,
    },
    /// A record, with its reply and its events.
    Record(RecordText),
    /// Equal replies and events have equal digests.
    Digest(u64),
    /// The result of a search.
    Blamed {
        /// The record that has changed the answer. `None` if the answer is the same in the whole history.
        index: Option<u64>,
        /// The lowest log index that the node could have searched.
        first: u64,
    },
    /// Oldest first.
    Divergences(Vec<Divergence>),
    /// The name of each subscriber, and the next record that it needs.
    Subscribers(Vec<(String, u64)>),
    /// The node has stored the registration. Holds the members that have not confirmed it.
    Registered(Vec<NodeId>),
    /// The node's side of the comparisons.
    Compared {
        /// Identifies the node's program.
        build: u64,
        /// One for each comparison.
        testimonies: Vec<Testimony>,
    },
}

/// A record with its reply and its events, as text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordText {
    /// The log index.
    pub index: u64,
    /// The log time, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// The command. `None` for a wake.
    pub command: Option<String>,
    /// The reply. `None` for a wake.
    pub reply: Option<String>,
    /// The events.
    pub events: Vec<String>,
}

/// A difference between two replicas, as one of them has found it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The node that has found it.
    pub node: NodeId,
    /// The node whose replica differs from that of `node`.
    pub other: NodeId,
    /// The first record that is known to differ is one of `first` to `last`. They are equal if the nodes could tell the exact record.
    pub first: u64,
    /// See `first`.
    pub last: u64,
    /// Whether the whole states differ at the log index `last`. Otherwise the replies or the events differ.
    pub is_of_state: bool,
    /// The nodes that differ from a majority of the voters. Empty if no majority agrees.
    pub outvoted: Vec<NodeId>,
    /// Whether the replica of `node` has stopped for this reason.
    pub has_stopped: bool,
    /// The command of the exact record, as text.
    pub command: Option<String>,
    /// The reply and the events of that record on `node` and on `other`, as text.
    pub outcomes: Option<[String; 2]>,
}

/// A request to one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The group.
    pub group: GroupId,
    /// The replica that must answer.
    pub to: RaftId,
    /// What to compare.
    pub probe: Probe,
}

/// Something that all replicas of a group must agree on. Each log index here is the end of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Probe {
    /// The digest of the replies and events of some records. A replica that knows only a part of them answers for that part.
    Outcomes {
        /// The log index before the first record.
        after: u64,
        /// The log index of the last record.
        last: u64,
    },
    /// The digest of the whole state at the mark with this log index.
    State(u64),
    /// The replies and events of the entry that ends with this log index.
    Entry(u64),
}

/// The answer to a [`Comparison`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Testimony {
    /// The answer.
    pub proof: Proof,
    /// Whether the answer counts towards stopping another replica. False if this replica has stopped, or is about to stop.
    pub counts_for_stop: bool,
    /// The log index up to which the replica's state may come from another replica. Rises with each such state. 0 if there was none.
    pub received_at: u64,
}

/// A replica's answer to a [`Probe`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Proof {
    /// A digest, and the probe to which it belongs.
    Digest(Probe, u64),
    /// The replies and events of an entry.
    Entry(EntryOutcomes),
    /// The replica is not that far yet.
    Later,
    /// The replica cannot tell, now or later.
    Never,
}

/// The replies and events of one entry. If they are large, only their beginning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryOutcomes {
    /// A [batch](crate::format::reply) with one reply for each command.
    pub replies: Bytes,
    /// The log index of each record with events, and a batch of these events.
    pub events: Vec<(u64, Bytes)>,
    /// Whether the end of the replies or of the events is missing.
    pub is_cut: bool,
}
