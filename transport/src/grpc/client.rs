//! Proxies for remote nodes. A transport has one connection to each address.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, StreamExt};
use lovebird_core::format::directory::Arrangement;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::ports::transport::{
    AppendReply, AppendRequest, ArrangeReply, ChangeReply, ChangeRequest, Confirm, Endpoint, ExportPiece,
    GroupsReport, GroupsRequest, HandOverReply, HandOverRequest, Hello, HelloReply, HistoryReply,
    HistoryRequest, ProposeOpen, ProposeReply, ProposeRequest, Pulse, QueryOpen, QueryReply, QueryRequest,
    ReadIndex, Replies, Report, RoundReply, RoundRequest, Route, SnapshotChunk, SnapshotOffer, SnapshotPiece,
    SnapshotReply, Status as NodeStatus, SubscribeReply, SubscribeRequest, TransferRequest, Transport,
    TransportError, TransportResult, VoteReply, VoteRequest,
};
use prost::Message;
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};

use super::status::from_status;
use crate::limits::{
    CONNECT_TIMEOUT, CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, HANDSHAKE_TIMEOUT, KEEPALIVE_INTERVAL,
    KEEPALIVE_TIMEOUT, MESSAGE_BYTES_MAX, STREAM_WINDOW_BYTES, check_size,
};
use crate::proto::clients_client::ClientsClient;
use crate::proto::operators_client::OperatorsClient;
use crate::proto::peers_client::PeersClient;
use crate::stream::{ErrorSlot, Frames, end_with_error, outgoing, read_reply};
use crate::sync::lock;
use crate::tls::{Connector, Security};
use crate::wire::{
    ExportRequest, Frame, ReadIndexRequest, StatusRequest, TakeSnapshotReply, TakeSnapshotRequest, Wire,
};

/// Number of calls that may queue for a connection. Further callers wait.
const QUEUE_CALLS: usize = 4096;

/// Replies to cancelled calls may arrive late. A connection remembers this many cancelled calls, so that it does not treat such replies as
/// protocol errors.
const CANCELLED_CALLS: usize = 4096;

/// Reaches nodes by gRPC at `host:port`.
///
/// All calls to one address share a connection. The connection closes when the last proxy for this address is dropped. The first call to an
/// address opens the connection, which then uses the tokio runtime of this call.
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

    /// Creates a transport with this connect timeout, which includes the name look-up.
    pub fn with_connect_timeout(connect_timeout: Duration) -> Self {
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
        let (address, timeout) = (address.to_owned(), self.connect_timeout);
        let allows_plaintext = matches!(self.security, Security::Mixed(_));
        let connector =
            tls.map(|tls| Connector { tls, address: address.clone(), expected, allows_plaintext, timeout });
        let proxy =
            Arc::new(Proxy { address, connect_timeout: timeout, connector, channel: OnceLock::new() });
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

/// Future that sends a request. The future is boxed, because otherwise the compiler cannot prove in generic callers that it is `Send`.
type ResponseFuture<T> = BoxFuture<'static, Result<Response<T>, Status>>;

/// Proxy for one node.
#[derive(Debug)]
struct Proxy {
    address: String,
    connect_timeout: Duration,
    /// Opens TLS connections. Without TLS, tonic opens the connections itself.
    connector: Option<Connector>,
    /// Creating the channel starts a task, which needs a runtime. So the first call creates the channel. The channel connects when needed,
    /// and reconnects after a failure.
    channel: OnceLock<Result<Channel, String>>,
}

impl Proxy {
    fn channel(&self) -> TransportResult<Channel> {
        self.channel
            .get_or_init(|| open_channel(&self.address, self.connect_timeout, self.connector.clone()))
            .clone()
            .map_err(|reason| TransportError::Unreachable { address: self.address.clone(), reason })
    }

    fn broken(&self, status: &Status) -> TransportError {
        from_status(&self.address, status)
    }

    /// Sends one message and waits for its reply.
    async fn call<Q: Wire, R: Wire>(
        &self,
        request: Q,
        send: impl FnOnce(Channel, Q::Proto) -> ResponseFuture<R::Proto> + Send,
    ) -> TransportResult<R> {
        let request = request.into_proto();
        check_size(&request)?;
        let reply = send(self.channel()?, request).await.map_err(|status| self.broken(&status))?;
        read_reply(&self.address, reply.into_inner())
    }

    /// Sends one message and waits until the node accepts it. Returns the stream of replies.
    ///
    /// If the caller drops this future or the replies, the HTTP/2 stream is reset. The reset cancels the handler on the node.
    async fn server_stream<Q: Wire, R: Wire>(
        &self,
        request: Q,
        send: impl FnOnce(Channel, Q::Proto) -> ResponseFuture<Streaming<R::Proto>> + Send,
    ) -> TransportResult<Replies<R>> {
        let request = request.into_proto();
        check_size(&request)?;
        let replies = send(self.channel()?, request).await.map_err(|status| self.broken(&status))?;
        // The caller sends a single request, not a stream. So there is no stream error to report.
        Ok(self.replies(ErrorSlot::default(), (), replies))
    }

    /// Opens a stream of requests and waits until the node accepts it.
    ///
    /// Meanwhile, a task of the connection already sends the requests. If the caller drops this future or the replies, the requests end and
    /// the HTTP/2 stream is reset. The reset cancels the handler on the node. There is one exception: if unread requests fill the whole
    /// window of the stream, the handler is cancelled only when it reads the next request.
    async fn open<O, M, P, R>(
        &self,
        open: O,
        requests: BoxStream<'static, M>,
        send: impl FnOnce(Channel, Frames<P>) -> ResponseFuture<Streaming<R::Proto>> + Send,
    ) -> TransportResult<Replies<R>>
    where
        O: Send + 'static,
        M: Send + 'static,
        P: Message + 'static,
        Frame<O, M>: Wire<Proto = P>,
        R: Wire,
    {
        let (frames, out) = outgoing(open, requests);
        let replies = send(self.channel()?, frames).await.map_err(|status| self.broken(&status))?;
        Ok(self.replies(out.error_slot, out.cancel, replies))
    }

    /// Passes the replies on as they arrive. If the requests ended with an error, this error becomes the last reply. Keeps the value
    /// `guard` until the replies end or are dropped.
    fn replies<R: Wire>(
        &self,
        error_slot: ErrorSlot,
        guard: impl Send + 'static,
        replies: Response<Streaming<R::Proto>>,
    ) -> Replies<R> {
        let address = self.address.clone();
        let replies = replies.into_inner().map(move |reply| match reply {
            Ok(reply) => read_reply(&address, reply),
            Err(status) => Err(from_status(&address, &status)),
        });
        end_with_error(error_slot, guard, replies)
    }
}

/// Creates a channel that connects when it is first used.
///
/// Keep-alive pings detect a dead connection, even if only one direction has failed. The connection and all its calls then fail
/// within [`KEEPALIVE_INTERVAL`] + [`KEEPALIVE_TIMEOUT`].
fn open_channel(
    address: &str,
    connect_timeout: Duration,
    connector: Option<Connector>,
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
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .buffer_size(QUEUE_CALLS)
        .http2_max_concurrent_reset_streams(CANCELLED_CALLS)
        // By default, the HTTP/2 library treats late replies to cancelled calls as errors, and closes the connection after about 1,000 such
        // errors. But late replies are normal here, because callers often cancel calls. The server is a Lovebird node and not an attacker,
        // so this client accepts any number of late replies.
        .http2_max_local_error_reset_streams(usize::MAX);
    Ok(match connector {
        Some(connector) => endpoint.connect_with_connector_lazy(connector),
        None => endpoint.connect_timeout(connect_timeout).tcp_nodelay(true).connect_lazy(),
    })
}

fn peers(channel: Channel) -> PeersClient<Channel> {
    PeersClient::new(channel)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn clients(channel: Channel) -> ClientsClient<Channel> {
    ClientsClient::new(channel)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn operators(channel: Channel) -> OperatorsClient<Channel> {
    OperatorsClient::new(channel)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
}

#[async_trait]
impl Endpoint for Proxy {
    async fn append(
        &self,
        route: Route,
        requests: BoxStream<'static, AppendRequest>,
    ) -> TransportResult<Replies<AppendReply>> {
        let send = |channel, frames| -> ResponseFuture<_> {
            Box::pin(async move { peers(channel).append(frames).await })
        };
        self.open(route, requests, send).await
    }

    async fn vote(&self, route: Route, request: VoteRequest) -> TransportResult<VoteReply> {
        self.call((route, request), |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { peers(channel).vote(request).await })
        })
        .await
    }

    async fn pre_vote(&self, route: Route, request: VoteRequest) -> TransportResult<VoteReply> {
        self.call((route, request), |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { peers(channel).pre_vote(request).await })
        })
        .await
    }

    async fn snapshot(
        &self,
        route: Route,
        offer: SnapshotOffer,
        chunks: BoxStream<'static, SnapshotChunk>,
    ) -> TransportResult<Replies<SnapshotReply>> {
        let send = |channel, frames| -> ResponseFuture<_> {
            Box::pin(async move { peers(channel).snapshot(frames).await })
        };
        self.open((route, offer), chunks, send).await
    }

    async fn fetch_snapshot(&self, route: Route, last: EntryId) -> TransportResult<Replies<SnapshotPiece>> {
        let send = |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { peers(channel).fetch_snapshot(request).await })
        };
        self.server_stream((route, last), send).await
    }

    async fn transfer(&self, route: Route, request: TransferRequest) -> TransportResult<()> {
        self.call((route, request), |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { peers(channel).transfer(request).await })
        })
        .await
    }

    async fn hello(&self, hello: Hello) -> TransportResult<HelloReply> {
        self.call(hello, |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { peers(channel).hello(request).await })
        })
        .await
    }

    async fn read_index(&self, route: Route, confirm: Confirm) -> TransportResult<ReadIndex> {
        let send = |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { peers(channel).read_index(request).await })
        };
        self.call(ReadIndexRequest(route, confirm), send).await
    }

    async fn read_rounds(
        &self,
        route: Route,
        requests: BoxStream<'static, RoundRequest>,
    ) -> TransportResult<Replies<RoundReply>> {
        let send = |channel, frames| -> ResponseFuture<_> {
            Box::pin(async move { peers(channel).read_rounds(frames).await })
        };
        self.open(route, requests, send).await
    }

    async fn propose(
        &self,
        open: ProposeOpen,
        requests: BoxStream<'static, ProposeRequest>,
    ) -> TransportResult<Replies<ProposeReply>> {
        let send = |channel, frames| -> ResponseFuture<_> {
            Box::pin(async move { clients(channel).propose(frames).await })
        };
        self.open(open, requests, send).await
    }

    async fn query(
        &self,
        open: QueryOpen,
        requests: BoxStream<'static, QueryRequest>,
    ) -> TransportResult<Replies<QueryReply>> {
        let send = |channel, frames| -> ResponseFuture<_> {
            Box::pin(async move { clients(channel).queries(frames).await })
        };
        self.open(open, requests, send).await
    }

    async fn subscribe(&self, request: SubscribeRequest) -> TransportResult<Replies<SubscribeReply>> {
        let send = |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { clients(channel).subscribe(request).await })
        };
        self.server_stream(request, send).await
    }

    async fn history(&self, request: HistoryRequest) -> TransportResult<Replies<HistoryReply>> {
        let send = |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { clients(channel).history(request).await })
        };
        self.server_stream(request, send).await
    }

    async fn status(&self, group: GroupId) -> TransportResult<NodeStatus> {
        let send = |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { clients(channel).status(request).await })
        };
        self.call(StatusRequest(group), send).await
    }

    async fn pulses(&self, route: Route) -> TransportResult<Replies<Pulse>> {
        let send = |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { peers(channel).pulses(request).await })
        };
        self.server_stream(route, send).await
    }

    async fn groups(&self, request: GroupsRequest) -> TransportResult<GroupsReport> {
        self.call(request, |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { clients(channel).groups(request).await })
        })
        .await
    }

    async fn arrange(&self, arrangement: Arrangement) -> TransportResult<ArrangeReply> {
        self.call(arrangement, |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { operators(channel).arrange(request).await })
        })
        .await
    }

    async fn report(&self, group: GroupId) -> TransportResult<Report> {
        let send = |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { operators(channel).report(request).await })
        };
        self.call(StatusRequest(group), send).await
    }

    async fn change(&self, request: ChangeRequest) -> TransportResult<Replies<ChangeReply>> {
        let send = |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { operators(channel).change(request).await })
        };
        self.server_stream(request, send).await
    }

    async fn hand_over(&self, request: HandOverRequest) -> TransportResult<HandOverReply> {
        self.call(request, |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { operators(channel).hand_over(request).await })
        })
        .await
    }

    async fn take_snapshot(&self, group: GroupId) -> TransportResult<u64> {
        let send = |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { operators(channel).take_snapshot(request).await })
        };
        let TakeSnapshotReply(index) = self.call(TakeSnapshotRequest(group), send).await?;
        Ok(index)
    }

    async fn export(&self, group: GroupId) -> TransportResult<Replies<ExportPiece>> {
        let send = |channel, request| -> ResponseFuture<_> {
            Box::pin(async move { operators(channel).export(request).await })
        };
        self.server_stream(ExportRequest(group), send).await
    }
}
