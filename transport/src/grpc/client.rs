//! Proxies for remote nodes. A transport has one main connection to each address.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream, StreamExt};
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::runtime::within_a_runtime;
use lovebird_core::ports::transport::calls::{Method, unknown_call};
use lovebird_core::ports::transport::{Endpoint, Replies, Transport, TransportError, TransportResult};
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use super::codec::{PACKAGE, Untyped};
use super::status::from_status;
use crate::calls::{Carrier, Proxy, once};
use crate::dial::Dialer;
use crate::lanes::{Lanes, Windows};
use crate::limits::{
    CONNECT_TIMEOUT, FRAME_BYTES_MAX, HANDSHAKE_TIMEOUT, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT,
    MESSAGE_BYTES_MAX,
};
use crate::sync::lock;
use crate::tls::{Connector, Security};
use crate::wire::Message;

/// Number of calls that may queue for a connection. Further callers wait.
const QUEUE_CALLS: usize = 4096;

/// Replies to cancelled calls may arrive late. A connection remembers this many cancelled calls, so that it does not treat such replies as
/// protocol errors.
const CANCELLED_CALLS: usize = 4096;

/// Reaches nodes by gRPC at `host:port`.
///
/// All calls to one address share a connection, except for many subscriptions, the snapshots between nodes, and the calls
/// beyond the server's limit on streams. The connection closes when
/// the last proxy for this address is dropped. The first call opens the connection, which then uses the tokio runtime of this call.
#[derive(Debug)]
pub struct GrpcTransport {
    connect_timeout: Duration,
    security: Security,
    /// Proxies in use.
    proxies: Mutex<BTreeMap<Target, Weak<Proxy>>>,
}

/// An address, and the node whose certificate must answer there. `None` stands for any node.
type Target = (String, Option<NodeId>);

impl GrpcTransport {
    /// Creates a transport with the connect timeout [`CONNECT_TIMEOUT`].
    pub fn new() -> Self {
        GrpcTransport::with_connect_timeout(CONNECT_TIMEOUT)
    }

    /// Creates a transport with this connect timeout, in place of [`CONNECT_TIMEOUT`].
    pub fn with_connect_timeout(connect_timeout: Duration) -> Self {
        tracing::fall_back_to_stderr();
        GrpcTransport { connect_timeout, security: Security::Plaintext, proxies: Mutex::default() }
    }

    /// Creates a transport that uses TLS as `security` says. With TLS, the connect timeout is [`HANDSHAKE_TIMEOUT`].
    pub fn with_security(security: Security) -> Self {
        let timeout = if security.tls().is_some() { HANDSHAKE_TIMEOUT } else { CONNECT_TIMEOUT };
        GrpcTransport { security, ..GrpcTransport::with_connect_timeout(timeout) }
    }

    fn proxy(&self, address: &str, expected: Option<NodeId>) -> Arc<Proxy> {
        let tls = self.security.tls().cloned();
        let target = (address.to_owned(), expected.filter(|_| tls.is_some()));
        let mut proxies = lock(&self.proxies);
        if let Some(proxy) = proxies.get(&target).and_then(Weak::upgrade) {
            return proxy;
        }
        proxies.retain(|_, proxy| proxy.strong_count() > 0);
        let (address, dialer) = (address.to_owned(), Dialer::new(self.connect_timeout));
        let allows_plaintext = matches!(self.security, Security::Mixed(_));
        let connector = tls.map(|tls| Connector {
            tls,
            address: address.clone(),
            expected,
            allows_plaintext,
            dialer: dialer.clone(),
        });
        let carrier = GrpcCarrier { address, dialer, connector, channels: Lanes::default() };
        let proxy = Arc::new(Proxy(Box::new(carrier)));
        proxies.insert(target, Arc::downgrade(&proxy));
        proxy
    }
}

impl Default for GrpcTransport {
    fn default() -> Self {
        GrpcTransport::new()
    }
}

impl Transport for GrpcTransport {
    fn endpoint(&self, address: &str) -> Arc<dyn Endpoint> {
        self.proxy(address, None)
    }

    fn endpoint_of(&self, node: NodeId, address: &str) -> Arc<dyn Endpoint> {
        self.proxy(address, Some(node))
    }

    fn certificate_expiry_s(&self) -> Option<u64> {
        Some(self.security.tls()?.expiry_s())
    }
}

/// The connections to one node.
#[derive(Debug)]
struct GrpcCarrier {
    address: String,
    dialer: Dialer,
    /// Opens TLS connections.
    connector: Option<Connector>,
    /// Creating the channel starts a task, which needs a runtime. So the first call creates the channel. The channel connects when needed,
    /// and reconnects after a failure.
    channels: Lanes<Result<Channel, String>>,
}

#[async_trait]
impl Carrier for GrpcCarrier {
    fn address(&self) -> &str {
        &self.address
    }

    /// A task of the connection sends the requests, even before the node has accepted the call. If the caller drops this future or the
    /// replies, the HTTP/2 stream is reset. The reset cancels the handler on the node. There is one exception: if unread requests fill the
    /// whole window of the stream, the handler is cancelled only when it reads the next request.
    async fn carry(
        &self,
        method: Method,
        requests: BoxStream<'static, Message>,
    ) -> TransportResult<Replies<Bytes>> {
        let address = self.address.clone();
        let failed = move |status: Status| match status.code() {
            Code::Unimplemented if method.path == "Clients/Call" => unknown_call(),
            _ => from_status(&address, &status),
        };
        let _turn = self.dialer.streams_max.turn().await;
        let ticket = self.channels.choose(&method, self.dialer.streams_max.get(), |windows| {
            within_a_runtime(|| {
                open_channel(&self.address, self.dialer.clone(), self.connector.clone(), windows)
            })
        });
        let channel = Result::clone(&ticket.connection)
            .map_err(|reason| TransportError::Unreachable { address: self.address.clone(), reason })?;
        let mut replies = start_call(channel, method.path, requests).await.map_err(&failed)?;
        if method.streams_replies {
            return Ok(replies.map(move |reply| (&ticket, reply).1.map_err(&failed)).boxed());
        }
        let reply = replies.message().await.map_err(&failed)?;
        let reply = reply.ok_or_else(|| failed(Status::internal("the call has no reply")))?;
        // Without its end, dropping the stream would reset it.
        replies.trailers().await.map_err(&failed)?;
        Ok(once(Ok(reply)))
    }
}

/// Starts a call of any shape, and waits for the headers of the response. On the wire, a single message is a stream with one message.
///
/// The future is boxed, because otherwise the compiler cannot prove that it is `Send`.
pub(super) fn start_call(
    channel: Channel,
    path: &str,
    requests: BoxStream<'static, Message>,
) -> BoxFuture<'static, Result<Streaming<Bytes>, Status>> {
    let path = format!("{PACKAGE}{path}").try_into().expect("the table has only valid paths");
    let requests = Request::new(Requests(requests));
    Box::pin(async move {
        // The proxy has checked the size of each request.
        let mut client = Grpc::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        client
            .ready()
            .await
            .map_err(|error| Status::unknown(format!("the connection is not ready: {error}")))?;
        Ok(client.streaming(requests, path, Untyped).await?.into_inner())
    })
}

/// Without this type around the boxed stream, the compiler cannot prove in a future that the stream is `'static`.
struct Requests(BoxStream<'static, Message>);

impl Stream for Requests {
    type Item = Message;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Message>> {
        self.0.poll_next_unpin(cx)
    }
}

/// Creates a channel that connects when it is first used.
///
/// Keep-alive pings detect a dead connection, even if only one direction has failed. The connection and all its calls then fail
/// within [`KEEPALIVE_INTERVAL`] + [`KEEPALIVE_TIMEOUT`].
fn open_channel(
    address: &str,
    dialer: Dialer,
    connector: Option<Connector>,
    windows: Windows,
) -> Result<Channel, String> {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}"))
        .ok()
        .filter(|endpoint| endpoint.uri().port_u16().is_some())
        .ok_or_else(|| format!("'{address}' is not an address of the form host:port"))?;
    let endpoint = endpoint
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .max_frame_size(FRAME_BYTES_MAX)
        .initial_stream_window_size(windows.stream)
        .initial_connection_window_size(windows.connection)
        .buffer_size(QUEUE_CALLS)
        .http2_max_concurrent_reset_streams(CANCELLED_CALLS)
        // By default, the HTTP/2 library treats late replies to cancelled calls as errors, and closes the connection after about 1,000 such
        // errors. But late replies are normal here, because callers often cancel calls. The server is a Lovebird node and not an attacker,
        // so this client accepts any number of late replies.
        .http2_max_local_error_reset_streams(usize::MAX);
    Ok(match connector {
        Some(connector) => endpoint.connect_with_connector_lazy(connector),
        None => endpoint.connect_with_connector_lazy(dialer),
    })
}
