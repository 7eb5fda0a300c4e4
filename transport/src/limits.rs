//! Limits and timeouts. The crate root explains how they work together.

use std::time::Duration;

use lovebird_core::format::entry::BODY_BYTES_MAX;
use lovebird_core::ports::transport::{TransportError, TransportResult};

use crate::wire::Message;

/// Maximum size of a message: a log entry of the maximum size, plus 1 MiB for the other fields.
pub const MESSAGE_BYTES_MAX: usize = BODY_BYTES_MAX + (1 << 20);

/// Maximum size of an operator's request.
pub const OPERATOR_MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Maximum length of an error text in a reply; longer texts are cut. gRPC sends error texts in HTTP/2 headers, which are limited to 16 KiB.
/// gRPC also encodes the texts, and this may triple their length.
pub const TEXT_BYTES_MAX: usize = 4 << 10;

/// Default connect timeout of a proxy, without the name look-up. It grows up to four times while attempts time out.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval between keep-alive pings. Both sides of a connection send them.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for the answer to a keep-alive ping. If no answer comes in this time, the connection is closed. It is long, because a ping
/// waits behind the data on a narrow link.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 20 });

/// On Linux, a connection is closed if the other machine acknowledges none of its bytes for this time. So a dead link is found long
/// before [`KEEPALIVE_TIMEOUT`].
pub const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(5);

/// Time in which open calls and streams can finish when a server shuts down.
pub const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// Time within which a new connection must send its first byte and complete its TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of connections that are still silent or in their handshake.
pub const NEW_CONNECTIONS_MAX: usize = 1024;

/// Number of connections that the system queues until the server accepts them. With tokio's default of 128, the system would drop
/// connections when many clients connect at once, and each of them would lose at least a second.
pub const LISTEN_BACKLOG: i32 = 4096;

/// Maximum number of connections from operators with a certificate.
pub const OPERATOR_CONNECTIONS_MAX: usize = 64;

/// Maximum number of connections from strangers. The server keeps them open only to tell the reason for the refusal.
pub const STRANGER_CONNECTIONS_MAX: usize = 64;

/// Maximum number of bytes that the server reads from a stranger's connection.
pub const STRANGER_BYTES_MAX: u64 = 64 << 10;

/// Time within which a new connection must make its first call.
pub const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 5 });

/// Number of extra connections that a full server accepts, so that other nodes can still connect.
pub const RESERVED_PEER_CONNECTIONS: usize = 64;

/// Memory that the server counts for each open call, in addition to the messages of the call.
pub const CALL_BYTES: usize = 8 << 10;

/// Maximum size of an HTTP/2 frame. Each frame needs a system call. With the default of 16 KiB, a batch of 256 small commands needs two.
/// Heartbeats and pings cannot overtake a frame, so a much larger frame would block them on a slow link.
pub const FRAME_BYTES_MAX: u32 = 32 << 10;

/// Maximum number of unread bytes on one stream. Unread bytes were sent, but the receiving handler has not read them.
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// Maximum number of unread bytes on all streams of a connection together. It is much larger than the window of one stream, so that a few
/// slow handlers do not block heartbeats and votes.
pub const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

/// Maximum number of subscriptions, snapshots and exports on a client's main connection. Together they can fill half of its window.
pub const MAIN_BULK_STREAMS_MAX: usize = 4;

/// Maximum number of such streams on each further connection.
pub const BULK_STREAMS_MAX: usize = 1_000;

/// Maximum number of unread bytes on one stream of a further connection.
pub const BULK_STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// If a client reads nothing of its replies for this time, the node ends the call, and frees its memory. A subscription continues by itself.
pub const UNREAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of open calls and streams on one connection. Further calls take another connection.
pub const STREAMS_MAX: u32 = 1 << 16;

/// Maximum number of cancelled calls that the server has not processed yet. If there are more, the server closes the connection. The same
/// number limits the frames that arrive for a stream after the server has reset it. By default, the HTTP/2 library allows only 20 such
/// calls and 1,024 such frames. That is not enough, because a node may cancel many calls at once.
pub const RESETS_MAX: usize = 1 << 13;

/// Returns an error if the message is too large for the receiver.
pub(crate) fn check_size(message: &Message) -> TransportResult<()> {
    let bytes = message.encoded_len();
    if bytes > MESSAGE_BYTES_MAX {
        return Err(TransportError::refusal(format!(
            "the message has {bytes} bytes; at most {MESSAGE_BYTES_MAX} are allowed: send smaller messages"
        )));
    }
    Ok(())
}

/// Cuts an error text that is too long to send.
pub(crate) fn truncate_text(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX - '…'.len_utf8()));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_is_cut_between_characters() {
        assert_eq!(truncate_text("short".to_owned()), "short");
        let long = truncate_text("ä".repeat(TEXT_BYTES_MAX));
        assert!(
            long.len() <= TEXT_BYTES_MAX && long.len() > TEXT_BYTES_MAX - 8,
            "{} bytes are left",
            long.len()
        );
        assert!(long.ends_with("ä…"));
    }
}
