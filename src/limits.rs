//! Limits for the callers of a node, and what the node does when a caller exceeds them.
//!
//! This page covers connections, calls and memory. [The guide](crate::guide::limits) has the limits of a service: the sizes of commands,
//! replies and events, their nesting, the sessions and the log.
//!
//! In the table, *memory* means [`Limits::held_bytes`], which all clients share. One connection may use up to a quarter of the memory that
//! is still free. If this quarter is less than [`EACH_BYTES`], the connection may still use [`EACH_BYTES`]. Connections from other nodes do
//! not have this limit, and one large message of commands at a time may exceed it.
//! Set [`Limits`] with [`NodeBuilder::limits`](crate::NodeBuilder::limits). All other limits are fixed.
//!
//! The roles come from [certificates](crate::security). A *stranger* has no certificate of this cluster, although the node requires one.
//! The metric `lovebird_rejections_total` counts refusals.
//!
//! | resource | role | limit | beyond the limit |
//! |---|---|---|---|
//! | new connections | not known yet | [`NEW_CONNECTIONS_MAX`], and 1/8 of the files that the process may open | see below |
//! | time for the first byte and the handshake | not known yet | [`HANDSHAKE_TIMEOUT`] | the node closes the connection |
//! | connections | stranger | [`STRANGER_CONNECTIONS_MAX`], and 1/32 of the files | the node closes the oldest one |
//! | bytes | stranger | [`STRANGER_BYTES_MAX`]; every call is refused | the node closes the connection |
//! | connections | client | [`Limits::connections`], and half of the files | the client with the most connections loses one, an idle one if possible |
//! | connections | operator | [`OPERATOR_CONNECTIONS_MAX`], and 1/32 of the files | as for clients |
//! | connections, memory | node | no limit | |
//! | memory | operator | [`OPERATOR_HELD_BYTES`], separate from the clients' memory | the node refuses the call |
//! | size of a request | operator | [`OPERATOR_MESSAGE_BYTES_MAX`] | the call ends |
//! | time until the first allowed call on a connection | all | [`FIRST_CALL_TIMEOUT`] | the node closes the connection |
//! | time without an answer to a ping | all | [`KEEPALIVE_INTERVAL`] and [`KEEPALIVE_TIMEOUT`] | the node closes the connection |
//! | time without a TCP acknowledgement | all | [`UNACKNOWLEDGED_TIMEOUT`] | the node closes the connection |
//! | open calls and streams | all | memory, [`CALL_BYTES`] each; [`STREAMS_MAX`] on a connection | if no memory is left, the node refuses the call; above [`STREAMS_MAX`], the call waits |
//! | received bytes that no handler has read yet | all | [`CONNECTION_WINDOW_BYTES`] on a connection, [`STREAM_WINDOW_BYTES`] on a stream, in addition to memory | the caller must wait |
//! | a message that has only partly arrived | all | memory, and [`MESSAGE_BYTES_MAX`] | commands without memory are refused, and retrying is safe; otherwise the call ends |
//! | commands in one request | client | [`REQUEST_RECORDS_MAX`] | the request is refused |
//! | queries in one message | client | [`REQUEST_QUERIES_MAX`] | the stream ends |
//! | queued commands and queries | client | memory | the node refuses new ones; retrying is safe |
//! | time that a command or a query waits in the queue | client | [`TIMEOUT_MAX`] | the node refuses the command or the query |
//! | replies and answers that the caller has not read | client | memory | instead of further replies, the caller gets "unknown" or "try again later" |
//! | records and state for subscribers | client | memory | the node sends more slowly; it drops a subscriber that reads nothing for 30 s |
//! | [replays](crate::guide::history) | all | [`ReplayLimits`](crate::settings::ReplayLimits), and one at a time for each connection; [`TIMEOUT_MAX`] each | the question waits for 15 s, and then goes to another node, if its timeout allows; a larger state is refused |
//! | a state as text | all | 16 MiB | the text is cut |
//! | registered subscribers | client | [`SUBSCRIBERS_MAX`], with names of [`SUBSCRIBER_NAME_BYTES_MAX`] | new ones are refused |
//! | a snapshot export | operator | memory, 2 MiB | the export is refused |
//! | commands and bytes a second, state and sessions of a [name](crate::guide::groups) | client | [`GroupLimits`](crate::shards::GroupLimits) | the leader refuses the command |
//! | sessions and idempotency keys | client | [`lovebird_core::session`] | new ones are refused |
//!
//! If there are too many new connections, the node groups them by IP address, and by whether they have sent a byte. It closes the oldest
//! connection of the largest group.
//!
//! A caller's stream keeps no buffer on the node between two messages. If a client reads nothing of its replies for
//! [`UNREAD_TIMEOUT`], the node ends the call, and frees the replies that it has not begun to send.
//!
//! The calling side of a stream does keep buffers for its largest request and its largest reply. That is the memory
//! of your client program. A node has such buffers only for its own streams to other nodes, and does not count them.
//!
//! Without TLS, all callers count as clients, and any caller can claim to be another node.

pub use lovebird_core::ports::budget::EACH_BYTES;
pub use lovebird_core::ports::limits::{
    Limits, OPERATOR_HELD_BYTES, REQUEST_QUERIES_MAX, REQUEST_RECORDS_MAX, SUBSCRIBER_NAME_BYTES_MAX,
    SUBSCRIBERS_MAX, TIMEOUT_MAX,
};
pub use lovebird_transport::limits::{
    CALL_BYTES, CONNECTION_WINDOW_BYTES, FIRST_CALL_TIMEOUT, HANDSHAKE_TIMEOUT, KEEPALIVE_INTERVAL,
    KEEPALIVE_TIMEOUT, MESSAGE_BYTES_MAX, NEW_CONNECTIONS_MAX, OPERATOR_CONNECTIONS_MAX,
    OPERATOR_MESSAGE_BYTES_MAX, STRANGER_BYTES_MAX, STRANGER_CONNECTIONS_MAX, STREAM_WINDOW_BYTES,
    STREAMS_MAX, UNACKNOWLEDGED_TIMEOUT, UNREAD_TIMEOUT,
};
