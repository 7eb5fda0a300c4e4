//! This crate distinguishes three kinds of failure.
//!
//! - If the state machine *refuses* a command, the refusal is a normal `Reply`, and the command is in the log.
//! - If a *call* fails, the caller gets an `Err`: a [`ProposeError`], a [`QueryError`] or a [`SubscribeError`]. A [`ProposeError`] says
//!   whether the command may be in the log.
//! - A *broken replica* stops itself. `Node::stopped` returns the reason, a [`Stopped`]. If a node cannot even start, it returns a
//!   [`StartError`].
//!
//! The error of a call also says whether to repeat the call (`is_retryable`), and which status to give to the callers of your service
//! (`http_status` and `grpc_code`).

mod status;

use std::{fmt, io};

use thiserror::Error;

use crate::format::identity::{ClusterId, NodeId};
use crate::format::model::Model;
pub(crate) use status::Codes;

/// The reason why a call did not succeed. It decides whether a retry can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Cause {
    /// The cluster had no leader, could not be reached, or was overloaded. A later call may succeed.
    Temporary,
    /// The client or the leader refuses this request. For example, the command is too large, or needs a version that is not in force. The
    /// same request fails again until somebody changes the request, the settings or the cluster.
    Refused,
    /// Most nodes deny access to this client.
    Denied,
    /// The client has ended, because its node or its async runtime has stopped. Every later call of this client fails at once. Another
    /// client may succeed.
    Closed,
    /// The replicas could not apply the command, and have [skipped](crate::node::FailedRecords) it. It has a log index, but
    /// no effect. A retry with the same key gets this error again. For a short while, so does any equal command, which then gets no
    /// log index and does not use up its key.
    Skipped,
    /// The service's encoding cannot hold the type of the command. The program must change, and the error's text says how.
    UnfitType,
}

/// A proposal failed, or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// The command is certainly not in the log and never will be. It is safe to propose it again, but that helps only if the cause is
    /// temporary.
    #[error("not committed: {reason}")]
    NotCommitted {
        /// The reason, as a sentence.
        reason: String,
        /// Says whether a retry can help.
        cause: Cause,
    },
    /// The command may already be in the log, or may enter the log later. A retry with the same [`crate::client::Attempt`] or the same
    /// [`crate::client::Key`] is safe. A new proposal may apply the command twice.
    #[error("outcome unknown: {reason}")]
    Unknown {
        /// The reason, as a sentence.
        reason: String,
        /// Says whether a retry can help.
        cause: Cause,
        /// Whether the command was proposed under a key.
        has_key: bool,
    },
    /// The session has expired, or the deadline of a timed key has passed. The command may have been applied before the session expired. The command cannot be applied later.
    #[error("the session or the key has expired: {reason}")]
    Expired {
        /// Explains what is known about the command, and what to do next.
        reason: String,
    },
    /// The cluster no longer knows whether it has applied a command with this key, and does not apply this one. Either the key carries
    /// a time from which keys have [left early](crate::client::OnceKey), or its number is more than
    /// [`KEYS_KEPT`](crate::client::KEYS_KEPT) below the highest number of its name.
    #[error("the key is too old: its command may have been applied before, and is not applied now")]
    KeyTooOld,
    /// Another command under this key has run, and this one has not. If both were meant as the same, do not propose it under a new key.
    #[error(
        "the key was used for another request, whose command has run or was skipped. This one has had no effect"
    )]
    KeyReused,
    /// The command was applied once, but its reply is gone. The command is not applied again. There are three possible reasons:
    ///
    /// - The client has confirmed earlier that it no longer needs the reply.
    /// - The replies to one batch of commands did not fit into one message (32 MiB).
    /// - The client had to ask again, and later replies have taken the place of this one. A group stores 64 MiB of replies for
    ///   sessions and numbered keys. Those for other keys share the node's memory for keys.
    #[error("the command was applied, but its reply is no longer available")]
    ReplyGone {
        /// The log index of the command, if it is still known.
        index: Option<u64>,
    },
    /// The command is in the log, but its reply could not be delivered: either the replica could not encode the reply, or the client could
    /// not decode it. The client and the replicas use different types, or the codec does not support one of the types. If no replica could
    /// decode the command, the command had no effect. The reason then says so.
    #[error("client and replicas use different types: {reason}")]
    Codec {
        /// The log index of the command, if it has one.
        index: Option<u64>,
        /// The reason, as a sentence.
        reason: String,
    },
}

/// A query was not answered.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum QueryError {
    /// No replica answered in time with the freshness that the query asked for. It is safe to ask again.
    #[error("not answered: {reason}")]
    Unavailable {
        /// The reason, as a sentence.
        reason: String,
        /// Says whether a retry can help.
        cause: Cause,
        /// The last log index that the replica had applied; `None` if no replica replied.
        applied: Option<u64>,
    },
    /// Client and replica use different types, or the query is too large.
    #[error("client and replica use different types: {reason}")]
    Codec {
        /// The reason, as a sentence.
        reason: String,
        /// Whether the query is beyond the size limit.
        is_too_large: bool,
    },
    /// The state machine panicked on this query. The node continues, and other queries still work. The same query panics again until the
    /// state machine is fixed.
    #[error(
        "the state machine panicked on this query, at log index {index}; see the log of the node that was asked"
    )]
    Panicked {
        /// The log index of the state that the query read.
        index: u64,
    },
    /// The nodes that this client reaches no longer have the history for [`Read::AsOf`](crate::ports::transport::Read::AsOf).
    #[error("{}", not_kept(*.index, *.first, .elsewhere))]
    NotKept {
        /// The log index that the query asked for.
        index: u64,
        /// The lowest log index that these nodes can still show.
        first: u64,
        /// The other members that go back further, each with its own lowest log index.
        elsewhere: Vec<(NodeId, u64)>,
    },
}

fn not_kept(index: u64, first: u64, elsewhere: &[(NodeId, u64)]) -> String {
    let more: Vec<String> =
        elsewhere.iter().map(|(node, first)| format!("node {node} goes back to {first}")).collect();
    let more =
        if more.is_empty() { "no other node that answers has more".to_owned() } else { more.join(", ") };
    format!("the state at log index {index} is no longer kept: the history begins at {first}; {more}")
}

/// A subscription has ended, or cannot deliver one of its records.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// No reachable node holds the next record. Begin with the state instead: [`crate::client::subscription::Subscription::or_state`].
    ///
    /// For [outputs](crate::client::Client::outputs), a node also needs a snapshot from before the record, which `NodeBuilder::keep`
    /// provides. To begin again, use [`Client::query_with_position`](crate::client::Client::query_with_position).
    #[error(
        "no reachable node holds record {next} any more, the first record left is {first}: begin with the state instead, \
         or keep more history with `NodeBuilder::keep` (in a server, --history-hours). Without that, replies and events go back only to \
         the newest snapshot, even if the log has older records"
    )]
    Purged {
        /// The log index of the next record of the subscription.
        next: u64,
        /// The log index of the oldest record that is still in the log of at least one node.
        first: u64,
    },
    /// The subscription cannot continue. If the client comes from [`crate::node::Node::client`], the subscription ends when that node
    /// stops. Every subscription ends when the async runtime of its client ends. Subscribe through another node, starting at
    /// [`crate::client::subscription::Subscription::next_index`]. A subscription also ends if most nodes deny its client access.
    #[error("the subscription has ended: {reason}")]
    Ended {
        /// The reason, as a sentence.
        reason: String,
        /// [`Cause::Closed`] or [`Cause::Denied`]. [`Cause::Refused`] if no node can compute the next reply and events.
        /// [`Cause::Temporary`] only after [`fail_without_quorum`](crate::client::subscription::Subscription::fail_without_quorum).
        cause: Cause,
    },
    /// The cluster was created again during the subscription: from a backup, from one node's disk, or without data. The log of the new
    /// cluster may differ from the old log. So the record at log index `next` may come from a different log than the records that the
    /// subscriber already has. Subscribe again and begin with the state: [`crate::client::subscription::Subscription::or_state`].
    #[error(
        "the cluster was restored or created anew, so its record {next} may not follow this subscriber's last record: begin with the state instead"
    )]
    OtherCluster {
        /// The log index of the next record of the subscription.
        next: u64,
    },
    /// Subscriber and replica use different types. The subscription continues after this record.
    #[error("record {index} cannot be decoded: {reason}")]
    Codec {
        /// The record's log index.
        index: u64,
        /// The reason, as a sentence.
        reason: String,
    },
}

/// The reason why a node has stopped. Acknowledged writes are safe. Remove the cause, then start the node again.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Stopped {
    /// The node was shut down.
    #[error("the node was shut down")]
    Shutdown,
    /// The node could not read or write its log, or could not read a snapshot.
    #[error("storage failed: {0}; repair the disk and start the node again")]
    Storage(String),
    /// The user's state machine panicked on a committed record or a snapshot. This section says what to do:
    /// [A record that panics](crate::service::state_machine::StateMachine#a-record-that-panics).
    #[error(
        "the state machine panicked on record {index}: {panic}. No acknowledged write is lost. If other nodes stop at this record, \
         too, start all nodes with a build whose `apply` handles it. If only this node stops, look for the cause on this node"
    )]
    StateMachine {
        /// The log index of the record or the snapshot.
        index: u64,
        /// The panic's message.
        panic: String,
    },
    /// The log holds data that this build does not support. Nothing is lost.
    #[error("{0}: upgrade this node")]
    Outdated(String),
    /// The node must not take part in the cluster, for example because its data directory is an older copy.
    #[error("{0}")]
    Refused(StartErrorText),
    /// The node was removed from the cluster.
    #[error("{0}")]
    Removed(StartErrorText),
    /// A majority of the replicas has come to other results than this one. The replica serves nobody, but keeps its data, still stores
    /// the log, and answers `lovebird audit`. `lovebird repair` lets it serve again. A restart does not, unless the audit only warns.
    #[error(
        "this replica differs from a majority of the replicas at record {index}. The log is not affected. While the node runs, \
         `lovebird repair` gives it the state of the others"
    )]
    Diverged {
        /// The log index of the first record that is known to differ.
        index: u64,
    },
    /// The leader has fired a timer that this replica does not have. The replica waits before that record, and serves nobody. Its node
    /// stays up, and a repair gives it the state of the others.
    #[error(
        "record {index} is a wake, but no timer is due here. Either `snapshot` or `restore` leaves out a part of the state, or \
         `next_wake` is not deterministic, or this build has other timers than the leader's"
    )]
    TimersDiffer {
        /// The log index of the wake.
        index: u64,
    },
    /// This build cannot decode a committed command. The replica waits before it, and serves nobody. Its node stays up.
    #[error(
        "this build cannot decode record {index} ({cause}): start a build that has the type of this command"
    )]
    Undecodable {
        /// The log index of the command.
        index: u64,
        /// The decoder's message.
        cause: String,
    },
    /// A new build gives other replies or events for old records than the former build has given. The replica serves nobody and takes no
    /// snapshot, but its node stays up. So the former build can continue from the same data.
    #[error(
        "this build changes history: the records {first} to {last} give other replies or events than before this start, so this replica \
         does not serve. Go back to the former build. Or keep the old behaviour, and put the change under a new `VERSION`. Or accept that \
         acknowledged results change: start once with --accept-changed-history {former_build} (`NodeBuilder::accept_changed_history`)"
    )]
    ChangedHistory {
        /// The log index of the first record that may differ.
        first: u64,
        /// The log index of the last one.
        last: u64,
        /// The number with which a start accepts this change.
        former_build: u64,
    },
    /// A new build has not yet applied all old records again, so it may still turn out to [change history](Stopped::ChangedHistory). The
    /// replica refuses calls meanwhile. A node never ends for this reason.
    #[error("this build has not confirmed the results of the former one yet")]
    Unconfirmed,
    /// An internal error that should never happen.
    #[error("the node failed: {0}")]
    Internal(String),
}

impl Stopped {
    /// The kind of failure as a short sentence, for callers on other machines. The full text may name files or contain user data, so only
    /// the operator of this node should see it. The operator finds the full text in [`crate::node::Node::stopped`] and in the node's log
    /// messages.
    pub fn summary(&self) -> &'static str {
        match self {
            Stopped::Shutdown => "the node was shut down",
            Stopped::Storage(_) => "the node has stopped because its storage failed",
            Stopped::StateMachine { .. } => "the node has stopped because its state machine panicked",
            Stopped::Outdated(_) => "the node has stopped because it needs an upgrade",
            Stopped::Refused(_) => "the node has stopped because it may not take part in the cluster",
            Stopped::Removed(_) => "the node was removed from the cluster",
            Stopped::Diverged { .. } => "the node has stopped because its state differs from the others",
            Stopped::ChangedHistory { .. } => {
                "the node does not serve because its build changes acknowledged results"
            }
            Stopped::TimersDiffer { .. } => {
                "the node does not serve because its timers differ from the leader's"
            }
            Stopped::Undecodable { .. } => "the node does not serve because its build cannot decode a record",
            Stopped::Unconfirmed => {
                "the node does not serve until its new build has applied the old records again"
            }
            Stopped::Internal(_) => "the node has stopped because it failed",
        }
    }
}

/// A client could not find the groups of a name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum GroupsError {
    /// The cluster has no such name.
    #[error("the cluster has no groups with the name {name:?}; its names are {known:?}")]
    UnknownName {
        /// The name that the client asked for.
        name: String,
        /// The names of the cluster.
        known: Vec<String>,
    },
    /// No node answered, or the cluster has not created the groups yet. A later call may succeed.
    #[error("cannot find the groups of {name:?}: {reason}")]
    Unavailable {
        /// The name that the client asked for.
        name: String,
        /// The reason, as a sentence.
        reason: String,
    },
}

/// The text of a [`StartError`] that the node noticed only after its start.
pub type StartErrorText = String;

/// The reason why a node could not start. The text of the error says what to do. The `Debug` form contains the same text, because Rust
/// prints the `Debug` form if `main` returns the error.
#[derive(Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration contradicts itself.
    #[error("{0}")]
    Config(String),
    /// Another process uses the data directory.
    #[error(
        "the data directory {directory} is in use by another process: stop it, or choose another directory"
    )]
    Locked {
        /// The directory.
        directory: String,
    },
    /// The data directory belongs to another node or another cluster.
    #[error("the data directory {directory} {reason}")]
    Foreign {
        /// The directory.
        directory: String,
        /// The end of the error text: it names the owner of the directory and the expected owner.
        reason: String,
    },
    /// The data directory is empty, but the cluster already knows this node. The node's earlier data was on another disk.
    #[error(
        "node {node} has an empty data directory, but the cluster {cluster} already has a node {node} with another disk \
         ({known_as}), says the node at {address}. If that is not node {peer} of this cluster, but a node of another cluster with the \
         same name, correct the address. If this is the wrong data directory, correct it. Only if the disk of node {node} is lost, \
         start the node with --replace (`NodeBuilder::replace`): it then replaces the lost disk. Never restore \
         a copy of a data directory"
    )]
    DiskLost {
        /// This node.
        node: NodeId,
        /// The node that reported this.
        peer: NodeId,
        /// The address of that node.
        address: String,
        /// The cluster.
        cluster: String,
        /// The incarnation of this node that the cluster knows.
        known_as: String,
    },
    /// The data directory is an older copy. The copy lacks votes and entries that the node wrote later.
    #[error(
        "the data directory of node {node} is an older copy: {reason}. It lacks votes and entries, so the node must not use it. \
         Start the node on its real directory. If that is lost, run `lovebird repair --data DIRECTORY` on the copy, and start the \
         node again. That first checks that the others can spare the copy. Never restore a copy of a data directory"
    )]
    OldCopy {
        /// This node.
        node: NodeId,
        /// The evidence that the directory is an older copy, as a part of the error text.
        reason: String,
    },
    /// The node was removed from the cluster.
    #[error("{}", removal(.node, .peer, .cluster, .is_replaced))]
    Removed {
        /// This node.
        node: NodeId,
        /// The node that reported this.
        peer: NodeId,
        /// The cluster.
        cluster: String,
        /// Whether the node now uses a newer disk instead of this data directory. If so, the node is still a member, but only with the
        /// newer disk.
        is_replaced: bool,
    },
    /// This node should join a cluster, but no node of that cluster answered.
    #[error("no contact answers ({contacts}): {reason}. Start one of these nodes, or correct the addresses")]
    NoContact {
        /// The addresses of the nodes that this node has asked.
        contacts: String,
        /// The error of the last node that was asked.
        reason: String,
    },
    /// A peer has another cluster name or other initial members.
    #[error(
        "node {peer} belongs to the cluster {theirs_name} ({theirs}), but this node belongs to {ours_name} ({ours}). Give all \
         nodes the same cluster name and the same initial members. Or, if that cluster was rescued without this node, start this \
         node on an empty directory with --join (`NodeBuilder::join`), and add it"
    )]
    ForeignPeer {
        /// The peer.
        peer: NodeId,
        /// The peer's cluster.
        theirs: ClusterId,
        /// The name of the peer's cluster.
        theirs_name: String,
        /// This node's cluster.
        ours: ClusterId,
        /// The name of this node's cluster.
        ours_name: String,
    },
    /// The node at a peer's address belongs to another cluster. That cluster has the same name and the same initial members.
    #[error(
        "the node at {address} should be node {peer}, but it belongs to another cluster with the same name, {cluster}: correct the \
         address"
    )]
    Namesake {
        /// The peer.
        peer: NodeId,
        /// The peer's address in the configuration of this node.
        address: String,
        /// The name of both clusters.
        cluster: String,
    },
    /// A peer and this node run the service in different models ([`Model`]).
    #[error(
        "node {peer} runs the service in the {theirs} model, but this node in the {ours} model: start all nodes in the same model"
    )]
    OtherModel {
        /// The peer.
        peer: NodeId,
        /// The peer's model.
        theirs: Model,
        /// This node's model.
        ours: Model,
    },
    /// The log or a snapshot cannot be opened.
    #[error("storage cannot be opened: {0}")]
    Storage(io::Error),
    /// The node cannot listen on its address.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: String,
        /// The reason.
        source: io::Error,
    },
    /// The node stopped during its start, for example because of a record in its log.
    #[error("{0}")]
    Stopped(Stopped),
    /// An internal error that should never happen.
    #[error("the node cannot start: {0}")]
    Internal(String),
}

impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn removal(node: &NodeId, peer: &NodeId, cluster: &str, is_replaced: &bool) -> String {
    match is_replaced {
        true => format!(
            "node {node} now runs with another disk in the cluster {cluster}, says node {peer}. Keep the data in this \
             directory until that node is ready. To run node {node} here again, stop its other process, and start it here on an empty directory with \
             --replace (`NodeBuilder::replace`)"
        ),
        false => format!(
            "node {node} was removed from the cluster {cluster}, says node {peer}. Keep its data if a group was revived or lost. To \
             add the node again, start it on an empty directory with --join (`NodeBuilder::join`), and then add it"
        ),
    }
}
