//! Limits on what a node accepts from its callers.
//!
//! The module `limits` of the crate `lovebird` lists all limits in one table. It also says what happens when a caller exceeds a limit.

use std::time::Duration;

use crate::format::entry::BODY_BYTES_MAX;

/// The limits that can be configured. All others are fixed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum number of connections from clients. If the system lets the process open only a few files, the node accepts
    /// fewer connections. This limit does not include connections from other nodes, or from operators with a certificate.
    pub connections: usize,
    /// Maximum number of bytes that the node holds for all clients together; see [`crate::ports::budget`]. Choose at least eight times the
    /// size of your largest query, answer or reply. Otherwise such a call may always time out.
    ///
    /// The built-in server has the same number of bytes again for its HTTP requests. The guide's page on limits has the bound for all ports.
    pub held_bytes: usize,
}

crate::setters::setters!(Limits { with_connections(connections: usize), with_held_bytes(held_bytes: usize) });

impl Default for Limits {
    fn default() -> Self {
        Limits { connections: 1_024, held_bytes: 256 << 20 }
    }
}

/// Maximum number of bytes that a node holds for all operators with a certificate.
pub const OPERATOR_HELD_BYTES: usize = 64 << 20;

/// Maximum number of records in one request. The records become one entry, and later commands wait until that entry is applied. Queries do
/// not wait for it.
pub const REQUEST_RECORDS_MAX: u32 = 1 << 16;

/// Maximum length of a batch of records, in bytes. The batch becomes the body of one entry. Replicas must be able to decode that entry. The
/// entry must also fit into one append message, together with the entries that were collected before it. A longer batch could be written to
/// the leader's log, but could never be sent to the followers.
pub(crate) const BATCH_BYTES_MAX: usize = BODY_BYTES_MAX / 2;

/// Maximum number of queries in one message.
pub const REQUEST_QUERIES_MAX: u32 = 8 << 10;

/// Longest time that a request can wait on a node. A caller that wants to wait longer sends the request again.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// A stream of commands or queries to one of many groups closes after this idle time. Each open stream takes memory on its node.
pub(crate) const IDLE_STREAM_TIMEOUT: Duration = Duration::from_secs(5);

/// Memory that a record or a query takes in addition to its own bytes.
pub(crate) const ITEM_BYTES: usize = 128;

/// Memory that a request takes in addition to its own bytes.
pub(crate) const REQUEST_BYTES: usize = 4 << 10;

/// Converts the timeout of a request. Longer timeouts become [`TIMEOUT_MAX`].
pub(crate) fn capped_timeout(timeout_ms: u64) -> Duration {
    Duration::from_millis(timeout_ms).min(TIMEOUT_MAX)
}

/// Maximum number of registered subscribers on one node, for all its groups together.
pub const SUBSCRIBERS_MAX: usize = 16 << 10;

/// Longest name of a registered subscriber, in bytes.
pub const SUBSCRIBER_NAME_BYTES_MAX: usize = 64;
