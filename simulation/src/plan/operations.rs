//! The operations of clients and subscribers.

use serde::{Deserialize, Serialize};

/// A client with two handles to the cluster. Each handle has its own session. Several callers share both handles, and do not wait for each
/// other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// Its address. No node and no other client has the same address.
    pub address: u64,
    /// The id of the group that the client uses.
    #[serde(default, skip_serializing_if = "is_first_group")]
    pub group: u32,
    /// The time when the client starts, in milliseconds since the start of the run.
    pub from_ms: u64,
    /// The client's timeout for one command, in milliseconds.
    #[serde(rename = "patience_ms")]
    pub timeout_ms: u64,
    /// Whether the client's sessions expire after a short pause. If so, the client sometimes pauses until its sessions have expired.
    #[serde(rename = "lapses")]
    pub may_expire: bool,
    /// The only node that the client knows. `None` if the client knows all nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "bound")]
    pub only_node: Option<u64>,
    /// The operations of each caller. A caller executes its operations one after the other.
    pub callers: Vec<Vec<Op>>,
}

fn is_first_group(group: &u32) -> bool {
    *group == 0
}

/// One operation of a caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Op {
    /// The pause before the operation, in milliseconds.
    pub pause_ms: u64,
    /// The seed for all random choices in this operation, such as the command or query.
    #[serde(rename = "chance")]
    pub seed: u64,
    /// The kind of operation.
    #[serde(rename = "act")]
    pub kind: OpKind,
}

/// The kinds of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpKind {
    /// Proposes a command in the client's session.
    Propose,
    /// Proposes a command through a monotonic handle. Reads through this handle never go back to an older state.
    ProposeMonotonic,
    /// Proposes a command, and repeats it until its outcome is known.
    #[serde(rename = "Insist")]
    Retry,
    /// Proposes a command, and waits only for a short time. Often the result has not arrived by then.
    #[serde(rename = "WalkAway")]
    Cancel {
        /// The time for which the caller waits, in milliseconds.
        after_ms: u64,
    },
    /// Proposes a command without a session.
    #[serde(rename = "Alone")]
    NoSession,
    /// Proposes a command with a key. Sends the command through one of the client's two handles, or through both at the same time.
    /// Sometimes repeats a command that has already succeeded.
    Keyed,
    /// Proposes several commands at once.
    Burst {
        /// The number of commands.
        commands: u64,
    },
    /// Proposes commands through a new handle, which has a new session.
    #[serde(rename = "Newcomer")]
    NewSession {
        /// The number of commands. They are proposed one after the other.
        commands: u64,
    },
    /// Sends a query.
    Read(ReadKind),
    /// Sends several linearizable queries, a millisecond apart, without waiting for the answers.
    ReadBurst {
        /// The number of queries.
        reads: u64,
    },
    /// Sends a request that makes the service fail. The failure must not affect any other caller.
    #[serde(rename = "Provoke")]
    BadRequest(BadRequest),
}

/// The requests that make a service fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BadRequest {
    /// A query panics.
    PanickingQuery,
    /// A request that makes the service panic when a primary executes it. In the state machine model, a panic would stop every replica. So
    /// in this model, the client sends a `Newer` command instead.
    PanickingRequest,
    /// A command that no build can decode.
    Unreadable,
    /// A command that only the newer build of the service supports.
    Newer,
    /// A query with a long answer.
    LongAnswer {
        /// The size of the answer.
        bytes: u32,
    },
}

/// The ways to read. Each way has its own guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ReadKind {
    /// Sees everything that any client had seen before the read began.
    Linearizable,
    /// If all clocks run at almost the same rate, this read has the same guarantee as `Linearizable`.
    Lease,
    /// Names a log index, and sees the state at this log index or a later one. To get this log index, the client takes the highest log
    /// index that any client has seen, and adds the number in this variant.
    AtLeast(u64),
    /// Sees everything that another handle of the client has seen.
    #[serde(rename = "HandedOn")]
    AfterOtherHandle,
    /// May see an old state.
    Stale,
    /// Never sees an older state than earlier reads through the same handle.
    Monotonic,
    /// Has the guarantees of both `Linearizable` and `Monotonic`.
    MonotonicLinearizable,
}

impl ReadKind {
    /// The name of this way to read.
    pub fn kind(self) -> &'static str {
        match self {
            ReadKind::Linearizable => "linearizable",
            ReadKind::Lease => "lease",
            ReadKind::AtLeast(_) => "at least",
            ReadKind::AfterOtherHandle => "handed on",
            ReadKind::Stale => "stale",
            ReadKind::Monotonic => "monotonic",
            ReadKind::MonotonicLinearizable => "monotonic linearizable",
        }
    }
}

/// A subscriber. It crashes from time to time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscriber {
    /// Its address. No node, client or other subscriber has the same address.
    pub address: u64,
    /// The id of the group that the subscriber uses.
    #[serde(default, skip_serializing_if = "is_first_group")]
    pub group: u32,
    /// The only node that the subscriber knows. `None` if the subscriber knows all nodes.
    #[serde(rename = "bound")]
    pub only_node: Option<u64>,
    /// The seed for the subscriber's crashes and other random choices.
    #[serde(rename = "chance")]
    pub seed: u64,
}
