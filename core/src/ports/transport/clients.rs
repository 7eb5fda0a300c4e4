//! Messages between clients and nodes.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;

use super::Confirm;
use super::Refusal;
use super::events::EventFilter;
use super::{ClusterInfo, HistoryStatus, Member, MembershipVersion, Standing};
use crate::format::entry::Entry;
use crate::format::identity::{ClusterName, GroupId, NodeId};
use crate::format::versions::Versions;

/// The first message of a propose stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ProposeOpen {
    /// The name of the client's cluster.
    pub cluster: ClusterName,
    /// The group.
    pub group: GroupId,
    /// Whether the sender is a node that forwards commands of its clients. Only a leader accepts forwarded commands. Otherwise, nodes could
    /// forward a command in a circle.
    pub forwarded: bool,
    /// The incarnation that this message is meant for; 0 if any node may handle the message. A node that forwards a request sets this
    /// field, because the receiver's address may belong to a different node by now.
    pub incarnation: u64,
}

/// The kind of records in a [`ProposeRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Hash)]
pub enum ProposalKind {
    /// Commands; in the primary-backup model, requests to the primary.
    #[default]
    Commands,
    /// Requests to open sessions. Each record contains an encoded [`crate::session::Opening`] and has no number. The reply to each record
    /// is an encoded [`crate::session::Opened`].
    Openings,
}

/// Many commands in one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposeRequest {
    /// Identifies the request on its stream. The reply has the same id.
    pub id: u64,
    /// The kind of the records.
    pub kind: ProposalKind,
    /// Timeout in milliseconds, counted from the arrival of the request. After the timeout, the node drops the records that it has not
    /// proposed yet.
    pub timeout_ms: u64,
    /// The codec of the payloads.
    pub codec: u8,
    /// Number of records in the batch.
    pub count: u32,
    /// The records, in the layout of [`crate::format::record`].
    pub batch: Bytes,
    /// Whether the leader may commit only the first records that have no session. Otherwise they may be one batch.
    pub is_divisible: bool,
}

/// The outcome of a whole [`ProposeRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposeReply {
    /// The id of the request.
    pub id: u64,
    /// The outcome of the request's records.
    pub outcome: Outcome,
}

/// The outcome of records that were proposed together. All these records have the same outcome, except in the case of [`Outcome::Parts`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Committed and applied.
    Committed {
        /// The log index of the first command. The other commands have the log indexes directly after it. Requests to open sessions have no
        /// log index. For such requests, this field holds the log index that the next command will get.
        first_index: u64,
        /// One reply for each command, in the layout of [`crate::format::reply`].
        replies: Bytes,
    },
    /// This attempt did not commit the records, and cannot commit them later.
    NotCommitted(Refusal),
    /// The records may be committed, now or later.
    Unknown {
        /// The reason, as a sentence.
        reason: String,
    },
    /// The command's session has expired. This attempt is not committed, and later attempts will not be committed either. But an earlier
    /// attempt of the same command may be committed.
    Expired,
    /// The node no longer has the command's reply. Either the command was committed earlier, or the client has already reported that it no
    /// longer waits for the reply. The command is not executed again.
    ReplyGone {
        /// The command's log index; 0 if the node no longer knows it.
        index: u64,
    },
    /// The records have different outcomes. `Parts` is never nested.
    Parts(Vec<Part>),
}

/// The outcome of consecutive records of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// Number of records.
    pub count: u32,
    /// Their outcome.
    pub outcome: Outcome,
}

/// Freshness of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Hash)]
#[doc(alias("consistency_level"))]
pub enum Read {
    /// The read sees everything that was acknowledged to any client before the read began. It costs one round of messages between the
    /// nodes, and many reads share one round. This is the default.
    #[default]
    Linearizable,
    /// Like `Linearizable`, but the leader relies on its lease instead of asking a quorum. This is safe only while all clocks run at almost
    /// the same rate. A leader with a slow clock may answer from an old state. This state may lack writes that another leader has
    /// committed.
    Lease,
    /// The read sees the record with this log index and all records before it. The replica first waits until it has applied that record.
    /// For example, a client can pass the log index of its own latest write, so that the read sees this write.
    AtLeast(u64),
    /// The read sees the state that this replica has now. This state may be arbitrarily old.
    Stale,
    /// The read sees the past: the state just after the record with this log index, or the initial state for 0. The node computes this
    /// state with a replay, so it needs the [history](crate::history) from there on. If the record does not exist yet, the read waits.
    ///
    /// After a restart, a node may no longer know the time of the last record that it has purged. If a query for that record reads
    /// `Context::time` or `Context::term`, another node answers, or the query fails with `QueryError::NotKept`.
    AsOf(u64),
}

/// The first message of a stream of queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct QueryOpen {
    /// The name of the client's cluster.
    pub cluster: ClusterName,
    /// The group.
    pub group: GroupId,
}

/// Many queries in one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryRequest {
    /// Identifies the request on its stream. The replies have the same id.
    pub id: u64,
    /// Conditions for the queries. Each part applies to [`QueryPart::count`] consecutive queries. The parts are in the order of the
    /// queries. Usually there is one part.
    pub parts: Vec<QueryPart>,
    /// The queries, in the layout of [`crate::format::query_batch`].
    pub batch: Bytes,
}

/// Conditions for consecutive queries of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueryPart {
    /// Says how the leader confirms the read index. With `None`, the replica answers without asking the leader.
    pub confirm: Option<Confirm>,
    /// The replica must have applied at least this log index before it answers.
    pub at_least: u64,
    /// Timeout in milliseconds, counted from the arrival of the queries.
    pub timeout_ms: u64,
    /// Number of queries.
    pub count: u32,
}

/// Answers some queries of a [`QueryRequest`]. Other replies answer the rest. A reply without answers is a heartbeat: the node is alive,
/// and the remaining queries still wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryReply {
    /// The id of the request.
    pub id: u64,
    /// The outcomes. Each outcome says to which queries it belongs.
    pub answers: Vec<Answers>,
}

/// The outcome of consecutive queries of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answers {
    /// Position of the first query in the request, from 0.
    pub first: u32,
    /// Number of queries.
    pub count: u32,
    /// Their outcome.
    pub outcome: QueryOutcome,
}

/// The outcome of queries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryOutcome {
    /// All queries were answered from the same state.
    Answered {
        /// The log index of that state.
        index: u64,
        /// One answer for each query, in the layout of [`crate::format::reply`]. If the replica could not decode a query, the answer to
        /// this query is an error text. In this case, a retry does not help.
        answers: Bytes,
    },
    /// The state machine panicked on each of these queries. It would panic on other nodes, too.
    Panicked {
        /// The log index of the state.
        index: u64,
    },
    /// The queries were not answered. Another node may answer them, or this node may answer them later.
    Failed {
        /// The reason, as a sentence.
        reason: String,
        /// The last log index that the replica had applied when the queries failed.
        applied: u64,
        /// Whether a retry at the same node may help. This is true if the node was busy. It is also true if the queries have timed out
        /// because the node allows only a shorter timeout than the client asked for.
        retry: bool,
    },
}

/// Says what the node does if the log no longer holds the first record that a subscriber wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Hash)]
pub enum IfPurged {
    /// The node replies [`SubscribeReply::Purged`].
    #[default]
    Tell,
    /// The node sends the state, and then the records that follow it.
    SendState,
}

/// Subscribes to committed records, starting at a log index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscribeRequest {
    /// The name of the client's cluster.
    pub cluster: ClusterName,
    /// The group.
    pub group: GroupId,
    /// The log index of the first record. If this record does not exist yet, the node waits for it. With [`IfPurged::SendState`], the value
    /// 0 asks for the state, because the log never holds a record 0.
    pub from: u64,
    /// The action if the first record is no longer in the log.
    pub if_purged: IfPurged,
    /// Whether the node sends [`SubscribeReply::Outputs`] instead of entries. An older node ignores this field.
    pub with_outputs: bool,
    /// With outputs: the node may leave out commands, replies, all other events, and the records that are then empty. Release 0.2.4
    /// ignores this field.
    pub events: Option<EventFilter>,
    /// The incarnation that this message is meant for; 0 if any node may handle the message. A node that forwards a request sets this
    /// field, because the receiver's address may belong to a different node by now.
    pub incarnation: u64,
}

/// A message to a subscriber.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubscribeReply {
    /// Committed entries, in order and with their log indexes. Contains only entries that hold valid records ([`crate::format::fence`] says
    /// which are valid). The first entry may also contain records that come before the requested record.
    Entries(Vec<Entry>),
    /// Consecutive records with their replies and events, in the layout of [`crate::format::output`]. The batch may begin before the
    /// requested record.
    Outputs(Bytes),
    /// The node cannot compute the next output, and a retry would not help. Holds the reason. This is the last reply.
    Failed(String),
    /// A piece of the state, with the same bytes that the service has written to the snapshot. After the last piece, the node sends the
    /// records that follow the state.
    State {
        /// The log index of the state.
        index: u64,
        /// The version of the service that was in force at this log index. 0 if the node's build is too old to say.
        version: u32,
        /// The piece.
        bytes: Bytes,
        /// Whether this is the last piece.
        last: bool,
    },
    /// The next record was purged from all logs that the node can reach. This is the last message of the stream.
    Purged {
        /// The lowest log index that any of these logs still holds.
        first: u64,
    },
    /// A heartbeat: there is nothing new.
    Idle,
}

/// The role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Leads the group.
    Leader,
    /// Follows the leader.
    Follower,
    /// Stands for election.
    Candidate,
    /// Receives the log, but has no vote.
    Learner,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Candidate => "candidate",
            Role::Learner => "learner",
        })
    }
}

/// The clocks of a node, in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// The wall clock.
    pub wall_ns: u64,
    /// Log time; `None` if the node has heard from no leader since its start.
    pub log_time_ns: Option<u64>,
}

impl ClockReading {
    /// Number of milliseconds by which the wall clock is ahead of log time; negative if the wall clock is behind.
    pub fn ahead_ms(&self) -> Option<i64> {
        let ahead = i128::from(self.wall_ns) - i128::from(self.log_time_ns?);
        i64::try_from(ahead / 1_000_000).ok()
    }
}

/// The status of a node. All fields of type `u64` are log indexes, except `term`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The node.
    pub id: NodeId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: u64,
    /// The leader, if the node knows it.
    pub leader: Option<NodeId>,
    /// The last record that the node knows to be committed.
    pub committed: u64,
    /// The last record that the node has applied.
    pub applied: u64,
    /// The last record that the node's newest snapshot covers.
    pub snapshot: u64,
    /// The first record in the node's log; `last + 1` if the log holds no records.
    pub first: u64,
    /// The last record in the node's log.
    pub last: u64,
    /// The members, sorted by id. While a node with a new disk replaces its old incarnation, both incarnations are members.
    pub members: Vec<Member>,
    /// The version of the membership in `members`; `None` before the first membership.
    pub version: Option<MembershipVersion>,
    /// The cluster that the node belongs to.
    pub cluster: ClusterInfo,
    /// The versions in force after the last applied record.
    pub versions: Versions,
    /// The newest versions that this node's build supports. `None` if the build is too old to say.
    pub supported: Option<Versions>,
    /// The highest version of the service that an operator allows ([`Change::Hold`](super::Change::Hold)). `None` if there is no hold.
    pub hold: Option<u32>,
    /// The node's clocks; `None` if the node runs an older release.
    pub clock: Option<ClockReading>,
    /// The history that the node keeps; `None` if the node runs an older release.
    pub history: Option<HistoryStatus>,
}

impl Status {
    /// The nodes that vote. During a change of the voters, the result contains the old and the new voters.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        let voting = |member: &&Member| member.standing != Standing::Learner;
        self.members.iter().filter(voting).map(|member| member.id).collect()
    }

    /// The nodes that receive the log but do not vote.
    pub fn learners(&self) -> BTreeSet<NodeId> {
        let learning = |member: &&Member| member.standing == Standing::Learner;
        self.members.iter().filter(learning).map(|member| member.id).collect()
    }

    /// Whether a change of the voters is in progress.
    pub fn is_joint(&self) -> bool {
        self.members.iter().any(|member| matches!(member.standing, Standing::Joining | Standing::Leaving))
    }
}
