//! Lovebird's transport: messages between nodes and clients, over gRPC or inside one process.
//!
//! **This crate is internal.** Its interface may change in any release, so depend on the crate `lovebird` instead.
//!
//! [`lovebird_core::ports::transport`] defines the contract. A node implements the trait `Endpoint`. A `Transport` returns a proxy for each
//! remote node. The proxy implements `Endpoint`, too. This crate has two transports, which pass the same test suite:
//!
//! - gRPC: [`GrpcTransport`] for callers, [`serve`] for nodes. One HTTP/2 connection to a node carries the calls of all groups.
//!   Subscriptions and snapshots get further connections as needed (`lanes`). With [`Tls`], both sides prove who they are.
//! - [`MemoryNetwork`]: a network inside the process, for tests. It can cut a link in one direction, and [`Conditions`] can delay, lose or
//!   repeat messages. A build with `--cfg madsim` has only this transport.
//! - `conformance` (feature `testing`): the test suite, which can also test other transports.
//!
//! # How a message passes through
//!
//! The proxy converts the caller's message to protobuf, checks its size against [`limits::MESSAGE_BYTES_MAX`] and encodes it.
//! `proto/lovebird.proto` defines the messages, and `wire` has the conversions. The transport carries the bytes to the node. The node
//! decodes and checks the message, and passes it to its endpoint. `calls` generates both ends from the core's table of calls, so the two
//! transports differ only in how they carry the bytes. Payloads are
//! `bytes` fields and are not copied. For example, the entries of an append are one contiguous buffer in Lovebird's own format, and each
//! decoded entry is a slice of this buffer. The receiver verifies all checksums.
//!
//! The first message of a stream opens the stream, and names the route or the group. The call that opens the stream returns when the node
//! has accepted or refused the stream. Meanwhile, the transport already sends the caller's requests. But the caller sees no reply before
//! the call returns. So an endpoint must return its stream of replies at once, without waiting for requests. Otherwise there could be a
//! deadlock: the endpoint waits for a request, and the caller waits for a reply before it sends this request. For subscriptions, membership
//! changes and exports, the first message is the only one that the caller sends.
//!
//! # Errors
//!
//! | error | cause | gRPC status |
//! |---|---|---|
//! | `Unreachable` | no connection within the connect timeout, an invalid address, or a shared port without a running node | none: the request was never sent. From a shared port, `UNAVAILABLE` |
//! | `Refused` | the node refused the request, or the request is over the size limit | `FAILED_PRECONDITION` |
//! | `Denied` | the caller lacks permission, or a certificate was refused | `PERMISSION_DENIED`, or none after a failed handshake |
//! | `Malformed` | the node could not decode the request | `INVALID_ARGUMENT` |
//! | `Broken` | any other error, for example a reply that is too large or cannot be decoded | `UNAVAILABLE` from Lovebird, any other code from gRPC itself |
//!
//! `Broken` means that the node may have handled the request. If a request on a stream is too large or cannot be decoded, the stream ends
//! there. The caller gets the replies to all earlier requests, and then the error. Error texts are cut at [`limits::TEXT_BYTES_MAX`].
//!
//! # Limits and deadlines
//!
//! [`limits`] lists all limits. **Callers must set their own timeouts**: on a healthy connection, a call lasts as long as its handler runs.
//! The transport limits only:
//!
//! - handshakes: [`limits::HANDSHAKE_TIMEOUT`]. With TLS, this is also the timeout for connecting. A name look-up has no limit;
//! - idle connections: the first call must come within [`limits::FIRST_CALL_TIMEOUT`];
//! - connecting: [`limits::CONNECT_TIMEOUT`], or the timeout given to [`GrpcTransport::with_connect_timeout`]. If several calls start while
//!   a connection is being opened, all of them wait for the same attempt. This attempt continues even if the first caller gives up. A later
//!   call joins the same attempt, so this call may fail before its whole timeout has passed;
//! - silence: both sides send a ping every [`limits::KEEPALIVE_INTERVAL`], and close the connection if no answer comes within
//!   [`limits::KEEPALIVE_TIMEOUT`]. A link that loses all packets in one direction breaks its connections sooner, after
//!   [`limits::UNACKNOWLEDGED_TIMEOUT`]. The next call opens a new connection;
//! - unread data: if a handler does not read its stream, the sender stops after [`limits::STREAM_WINDOW_BYTES`]. Calls and other streams
//!   continue, until the connection has [`limits::CONNECTION_WINDOW_BYTES`] of unread data. Unread subscriptions never get that far. A
//!   client's call whose replies stay unread ends after [`limits::UNREAD_TIMEOUT`];
//! - shutdown: open calls get [`limits::SHUTDOWN_GRACE`] to finish, then their connections are closed.
//!
//! If a caller drops a call, or the replies of a stream, the handler on the node is cancelled. There is one exception: if unread requests
//! fill the whole window of the stream, the handler is cancelled only when it reads the next request.
//!
//! # Not in this crate
//!
//! - The rules for what a caller may do. The transport finds out who the caller is, and asks the node before each call.
//! - Retries: a request may have arrived although its call failed. Only the caller knows whether such a request is safe to repeat.
//! - Compression.
//! - A check that a message has reached the right node: the node itself compares the route with its own identity. TLS checks only the
//!   cluster name and the node id in the certificate.
#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

#[cfg(any(test, feature = "testing"))]
pub mod conformance;
#[cfg(not(madsim))]
#[doc(hidden)]
pub mod admission;
#[cfg(not(madsim))]
mod grpc;
#[cfg(not(madsim))]
mod tls;
#[cfg(not(madsim))]
mod connection;
#[cfg(not(madsim))]
mod dial;
#[cfg(not(madsim))]
mod gathering;
#[cfg(not(madsim))]
mod stream_limit;
#[cfg(not(madsim))]
#[doc(hidden)]
pub mod web_pages;
mod calls;
mod lanes;
pub mod limits;
mod memory;
mod proto;
mod stream;
mod sync;
mod wire;

#[cfg(all(feature = "shared-port", not(madsim)))]
#[doc(hidden)]
pub use grpc::shared_port::web_server::WebServer;
#[cfg(all(feature = "shared-port", not(madsim)))]
pub use grpc::shared_port::{ConnectionInfo, PortReservation, SharedPort};
#[cfg(not(madsim))]
pub use grpc::{GrpcTransport, files_max, raise_files_max, serve};
pub use memory::{Conditions, Delivery, Envelope, Host, MemoryNetwork, MemoryTransport};
#[cfg(not(madsim))]
pub use tls::{Identities, Security, Tls, TlsError, certificate_uri};
#[cfg(not(madsim))]
#[doc(hidden)]
pub use tls::{pem::read_certificates, pem::read_key, provider::crypto_provider};

#[cfg(all(feature = "testing", not(madsim)))]
#[doc(hidden)]
pub use grpc::fuzzing;
