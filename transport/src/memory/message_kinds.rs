//! Names of the message kinds, and which kinds may be delivered twice.

use lovebird_core::ports::access::Action;

/// Names of a call's request and reply.
///
/// Every call may be delivered twice, and very late. That is safe: a call either asks a question, or starts something that a node
/// may do at any time, such as an election, a hand-over or a snapshot.
pub(super) struct CallKind {
    /// The permission that the caller needs.
    pub(super) action: Action,
    pub(super) request: &'static str,
    pub(super) reply: &'static str,
}

pub(super) const VOTE: CallKind =
    CallKind { action: Action::Replicate, request: "vote", reply: "vote reply" };
pub(super) const PRE_VOTE: CallKind =
    CallKind { action: Action::Replicate, request: "pre-vote", reply: "pre-vote reply" };
pub(super) const TRANSFER: CallKind =
    CallKind { action: Action::Replicate, request: "transfer", reply: "transfer reply" };
pub(super) const HELLO: CallKind =
    CallKind { action: Action::Replicate, request: "hello", reply: "hello reply" };
pub(super) const READ_INDEX: CallKind =
    CallKind { action: Action::Replicate, request: "read index", reply: "read index reply" };
pub(super) const STATUS: CallKind =
    CallKind { action: Action::Status, request: "status", reply: "status reply" };
pub(super) const GROUPS: CallKind =
    CallKind { action: Action::Status, request: "groups", reply: "groups reply" };
pub(super) const ARRANGE: CallKind =
    CallKind { action: Action::ChangeMembers, request: "arrange", reply: "arrange reply" };
pub(super) const REPORT: CallKind =
    CallKind { action: Action::Monitor, request: "report", reply: "report reply" };
pub(super) const HAND_OVER: CallKind =
    CallKind { action: Action::HandOver, request: "hand-over", reply: "hand-over reply" };
pub(super) const TAKE_SNAPSHOT: CallKind =
    CallKind { action: Action::TakeSnapshot, request: "take snapshot", reply: "take snapshot reply" };

/// Names of the messages of a stream.
#[derive(Clone, Copy)]
pub(super) struct StreamKind {
    /// The permission that the caller needs.
    pub(super) action: Action,
    /// Opening of the stream.
    pub(super) opening: &'static str,
    /// Each request.
    pub(super) request: &'static str,
    /// Reply to the opening: the node has accepted or refused the stream.
    pub(super) accepted: &'static str,
    /// Each reply.
    pub(super) reply: &'static str,
    /// True if the stream may be delivered twice.
    pub(super) repeatable: bool,
}

pub(super) const APPEND: StreamKind = StreamKind {
    action: Action::Replicate,
    opening: "append opening",
    request: "append",
    accepted: "append taken",
    reply: "append reply",
    // Requests from an old connection may arrive after requests from a new one. Consensus must tolerate that.
    repeatable: true,
};
pub(super) const READ_ROUNDS: StreamKind = StreamKind {
    action: Action::Replicate,
    opening: "read round opening",
    request: "read round",
    accepted: "read round taken",
    reply: "read round reply",
    repeatable: true,
};
pub(super) const SNAPSHOT: StreamKind = StreamKind {
    action: Action::Replicate,
    opening: "snapshot opening",
    request: "snapshot chunk",
    accepted: "snapshot taken",
    reply: "snapshot reply",
    repeatable: false,
};
pub(super) const FETCH_SNAPSHOT: StreamKind = StreamKind {
    action: Action::Replicate,
    opening: "fetch snapshot",
    request: "fetch snapshot",
    accepted: "fetch snapshot taken",
    reply: "snapshot piece",
    // The network would discard the replies to a second delivery.
    repeatable: false,
};
pub(super) const PULSES: StreamKind = StreamKind {
    action: Action::Replicate,
    opening: "watch",
    request: "watch",
    accepted: "watch taken",
    reply: "pulse",
    // The network would discard the replies to a second delivery.
    repeatable: false,
};
pub(super) const PROPOSE: StreamKind = StreamKind {
    action: Action::Propose,
    opening: "propose opening",
    request: "propose",
    accepted: "propose taken",
    reply: "propose reply",
    // If the stream were delivered twice, commands without a session would be applied twice.
    repeatable: false,
};
pub(super) const QUERY: StreamKind = StreamKind {
    action: Action::Query,
    opening: "query opening",
    request: "query",
    accepted: "query taken",
    reply: "query reply",
    // Queries do not change the state.
    repeatable: true,
};
pub(super) const HISTORY: StreamKind = StreamKind {
    action: Action::Status,
    opening: "history",
    request: "history",
    accepted: "history taken",
    reply: "history reply",
    repeatable: false,
};
pub(super) const AUDIT: StreamKind = StreamKind {
    opening: "audit",
    request: "audit",
    accepted: "audit taken",
    reply: "audit reply",
    ..HISTORY
};
pub(super) const SUBSCRIBE: StreamKind = StreamKind {
    action: Action::Subscribe,
    opening: "subscribe",
    request: "subscribe",
    accepted: "subscribe taken",
    reply: "subscribe reply",
    // The network would discard the replies to a second delivery, so a second delivery would have no effect.
    repeatable: false,
};
pub(super) const CHANGE: StreamKind = StreamKind {
    action: Action::ChangeMembers,
    opening: "change",
    request: "change",
    accepted: "change taken",
    reply: "change reply",
    // A change does not have to name the membership on which it is based. So a change that arrives late could undo a newer change.
    repeatable: false,
};
pub(super) const EXPORT: StreamKind = StreamKind {
    action: Action::Export,
    opening: "export",
    request: "export",
    accepted: "export taken",
    reply: "export piece",
    // The network would discard the replies to a second delivery, so a second delivery would have no effect.
    repeatable: false,
};
