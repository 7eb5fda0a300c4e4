//! Proxy through which one caller reaches one node of the network.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::{AbortHandle, AbortRegistration, BoxFuture};
use futures_util::stream::{BoxStream, StreamExt};
use lovebird_core::format::directory::Arrangement;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::ports::access::Action;
use lovebird_core::ports::transport::{
    AppendReply, AppendRequest, ArrangeReply, ChangeReply, ChangeRequest, Confirm, Endpoint, ExportPiece,
    GroupsReport, GroupsRequest, HandOverReply, HandOverRequest, Hello, HelloReply, HistoryReply,
    HistoryRequest, ProposeOpen, ProposeReply, ProposeRequest, Pulse, QueryOpen, QueryReply, QueryRequest,
    Question, ReadIndex, Replies, Report, RoundReply, RoundRequest, Route, SnapshotChunk, SnapshotOffer,
    SnapshotPiece, SnapshotReply, Status, SubscribeReply, SubscribeRequest, TransferRequest, TransportResult,
    VoteReply, VoteRequest,
};
use prost::Message;
use tokio::sync::oneshot;

use super::channel::{broken, channel, connection_closed, error_for_caller};
use super::message_kinds::{
    APPEND, ARRANGE, AUDIT, CHANGE, CallKind, EXPORT, FETCH_SNAPSHOT, GROUPS, HAND_OVER, HELLO, HISTORY,
    PRE_VOTE, PROPOSE, PULSES, QUERY, READ_INDEX, READ_ROUNDS, REPORT, SNAPSHOT, STATUS, SUBSCRIBE,
    StreamKind, TAKE_SNAPSHOT, TRANSFER, VOTE,
};
use super::tasks::{CallTask, RequestSender, spawn_on};
use super::{Delivery, Link, MemoryNetwork, NodeHandle};
use crate::limits::check_size;
use crate::stream::{ErrorSlot, check_reply, end_with_error, incoming, outgoing, read_reply};
use crate::wire::{
    ExportRequest, Frame, ReadIndexRequest, StatusRequest, TakeSnapshotReply, TakeSnapshotRequest, Wire,
    decode, encode,
};

/// Future of a handler.
type HandlerFuture<T> = BoxFuture<'static, TransportResult<T>>;

/// A node, with the links from the caller to the node and back.
pub(super) struct Proxy {
    outbound: Link,
    inbound: Link,
    /// The node that the caller expects; `None` for any node.
    expected: Option<NodeId>,
}

impl Proxy {
    pub(super) fn new(
        network: MemoryNetwork,
        own_address: Arc<str>,
        address: Arc<str>,
        expected: Option<NodeId>,
    ) -> Self {
        let outbound = Link { network: network.clone(), from: own_address.clone(), to: address.clone() };
        Proxy { outbound, inbound: Link { network, from: address, to: own_address }, expected }
    }

    fn address(&self) -> &Arc<str> {
        &self.outbound.to
    }

    /// Sends one message, runs the handler in a task of the node, and waits for the reply.
    async fn call<Q: Wire, R: Wire>(
        &self,
        kind: &'static CallKind,
        request: Q,
        handle: impl FnOnce(Arc<dyn Endpoint>, Q) -> HandlerFuture<R> + Copy + Send + 'static,
    ) -> TransportResult<R> {
        let in_flight = self.send(kind.action, kind.request, request, true).await?;
        if let Some(again) = in_flight.again {
            lovebird_core::sometimes!("a call arrives twice");
            let InFlight { message, node, .. } = &in_flight;
            let (outbound, message, endpoint) =
                (self.outbound.clone(), message.clone(), node.endpoint.clone());
            spawn_on(node, async move {
                outbound.until(again).await;
                // The caller gets only the reply to the first delivery, so the result of the second delivery is discarded.
                let _ = dispatch(endpoint, message, handle).await;
            });
        }
        let InFlight { message, node, at, .. } = in_flight;
        let (answer, answered) = oneshot::channel();
        let (outbound, inbound) = (self.outbound.clone(), self.inbound.clone());
        let endpoint = node.endpoint.clone();
        let _task = CallTask::spawn_on(&node, async move {
            outbound.until(at).await;
            let reply = dispatch(endpoint, message, handle).await;
            let reply = reply.and_then(|reply| Ok(encode(&check_and_convert(&outbound.to, reply)?)));
            let reply = reply.map_err(|error| error_for_caller(&outbound.to, error));
            reply_to(&inbound, kind.reply, reply.as_ref().map_or(0, Bytes::len), |at| {
                // Sending fails only if the caller has just given up.
                let _ = answer.send((at, reply));
            })
            .await;
        });
        let (at, reply) = answered.await.map_err(|_| connection_closed(self.address()))?;
        self.inbound.until(at).await;
        let reply = decode(reply?).map_err(|error| broken(self.address(), error.to_string()))?;
        read_reply(self.address(), reply)
    }

    /// Sends one message and waits until the node accepts it. Returns the stream of replies.
    async fn server_stream<Q: Wire, R: Wire>(
        &self,
        kind: StreamKind,
        request: Q,
        handle: impl FnOnce(Arc<dyn Endpoint>, Q) -> HandlerFuture<Replies<R>> + Send + 'static,
    ) -> TransportResult<Replies<R>> {
        let InFlight { message, node, at, .. } =
            self.send(kind.action, kind.opening, request, kind.repeatable).await?;
        let (outbound, endpoint) = (self.outbound.clone(), node.endpoint.clone());
        let accept = async move {
            outbound.until(at).await;
            dispatch(endpoint, message, handle).await
        };
        // The caller sends a single request, not a stream. So there is no stream error to report.
        self.replies(kind, &node, AbortHandle::new_pair(), accept, ErrorSlot::default(), ()).await
    }

    /// Opens a stream of requests and waits until the node accepts it.
    async fn open<O, M, P, R>(
        &self,
        kind: StreamKind,
        open: O,
        requests: BoxStream<'static, M>,
        handle: impl FnOnce(Arc<dyn Endpoint>, O, BoxStream<'static, M>) -> HandlerFuture<Replies<R>>
        + Copy
        + Send
        + 'static,
    ) -> TransportResult<Replies<R>>
    where
        O: Send + 'static,
        M: Send + 'static,
        P: Message + Default + 'static,
        Frame<O, M>: Wire<Proto = P>,
        R: Wire,
    {
        let (mut frames, out) = outgoing(open, requests);
        let opening = frames.next().await.map(|opening| encode(&opening)).unwrap_or_default();
        let InFlight { message, node, at, again } =
            self.send_encoded(kind.action, kind.opening, opening, kind.repeatable).await?;
        let (reset, registration) = AbortHandle::new_pair();
        let (mut to_node, at_node) = channel(self.outbound.clone(), kind.request, reset.clone());
        if let Some(again) = again {
            lovebird_core::sometimes!("the beginning of a stream arrives twice");
            let (prefix, endpoint) = (to_node.record_prefix(), node.endpoint.clone());
            let outbound = self.outbound.clone();
            spawn_on(&node, async move {
                outbound.until(again).await;
                if let Ok((open, messages, _)) = incoming(prefix.messages()).await
                    && let Ok(replies) = handle(endpoint, open, messages).await
                {
                    replies.for_each(|_| std::future::ready(())).await;
                }
            });
        }
        to_node.begin(at, message);
        let sender = RequestSender::spawn(node.removal.clone(), to_node.pump(frames.map(Ok)));
        let endpoint = node.endpoint.clone();
        let accept = async move {
            let (open, messages, error_slot) = incoming(at_node.messages()).await?;
            Ok(end_with_error(error_slot, (), handle(endpoint, open, messages).await?))
        };
        self.replies(kind, &node, (reset, registration), accept, out.error_slot, (out.cancel, sender)).await
    }

    /// Sends a single message that does not belong to a stream.
    async fn send(
        &self,
        action: Action,
        kind: &'static str,
        request: impl Wire,
        repeatable: bool,
    ) -> TransportResult<InFlight> {
        let request = request.into_proto();
        check_size(&request)?;
        self.send_encoded(action, kind, encode(&request), repeatable).await
    }

    /// Sends an encoded message that does not have to wait for earlier messages. If the message is lost, this function never returns.
    async fn send_encoded(
        &self,
        action: Action,
        kind: &'static str,
        message: Bytes,
        repeatable: bool,
    ) -> TransportResult<InFlight> {
        match self.outbound.delivery(kind, message.len(), Duration::ZERO, repeatable) {
            Delivery::Arrives { at, again } => {
                match self.outbound.network.connect(&self.outbound, self.expected, action) {
                    Ok(node) => {
                        let again = again.filter(|_| repeatable).map(|again| again.max(at));
                        Ok(InFlight { message, node, at, again })
                    }
                    Err(error) => {
                        // The caller gets this error only at the time when the message would have arrived.
                        self.outbound.until(at).await;
                        Err(error)
                    }
                }
            }
            Delivery::Lost => std::future::pending().await,
            Delivery::Reset => {
                lovebird_core::sometimes!("a connection is reset before a call arrives");
                Err(broken(self.address(), "the connection was reset".to_owned()))
            }
        }
    }

    /// Runs the handler of a stream in a task of the node, and waits until the node accepts the stream. Returns the replies as they arrive.
    /// If the requests ended with an error, this error becomes the last reply. Keeps the value `guard` until the replies end or are
    /// dropped.
    async fn replies<R: Wire>(
        &self,
        kind: StreamKind,
        node: &NodeHandle,
        reset: (AbortHandle, AbortRegistration),
        accept: impl Future<Output = TransportResult<Replies<R>>> + Send + 'static,
        error_slot: ErrorSlot,
        guard: impl Send + 'static,
    ) -> TransportResult<Replies<R>> {
        let (to_caller, at_caller) = channel(self.inbound.clone(), kind.reply, reset.0.clone());
        let (answer, answered) = oneshot::channel();
        let (address, inbound) = (self.address().clone(), self.inbound.clone());
        let task = CallTask::abortable(node, reset, async move {
            let accepted = accept.await.map_err(|error| error_for_caller(&address, error));
            let mut last = None;
            let (replies, answered) = match accepted {
                Ok(replies) => (Some(replies), Ok(())),
                Err(error) => (None, Err(error)),
            };
            reply_to(&inbound, kind.accepted, 0, |at| {
                // Sending fails only if the caller has just given up.
                last = answer.send((at, answered)).is_ok().then_some(at);
            })
            .await;
            if let (Some(replies), Some(last)) = (replies, last) {
                let replies = replies.map(|reply| {
                    reply
                        .and_then(|reply| check_and_convert(&address, reply))
                        .map_err(|e| error_for_caller(&address, e))
                });
                to_caller.after(last).pump(replies).await;
            }
        });
        let (at, accepted) = answered.await.map_err(|_| connection_closed(self.address()))?;
        self.inbound.until(at).await;
        accepted?;
        let address = self.address().clone();
        let replies =
            at_caller.messages().map(move |reply| reply.and_then(|reply| read_reply(&address, reply)));
        Ok(end_with_error(error_slot, (guard, task), replies))
    }
}

/// A message that was sent and not lost.
struct InFlight {
    message: Bytes,
    /// Receiver of the message.
    node: NodeHandle,
    /// Arrival time.
    at: Duration,
    /// Arrival time of the second delivery.
    again: Option<Duration>,
}

/// Decodes a message and passes it to the node's handler.
async fn dispatch<Q: Wire, T>(
    endpoint: Arc<dyn Endpoint>,
    request: Bytes,
    handle: impl FnOnce(Arc<dyn Endpoint>, Q) -> HandlerFuture<T>,
) -> TransportResult<T> {
    let request = decode(request).and_then(Q::from_proto)?;
    handle(endpoint, request).await
}

/// Sends a reply that does not have to wait for earlier replies. Calls `send` with the arrival time of the reply. If the connection breaks,
/// `send` is not called. If the reply is lost, this function never returns.
async fn reply_to(inbound: &Link, kind: &'static str, bytes: usize, send: impl FnOnce(Duration)) {
    match inbound.delivery(kind, bytes, Duration::ZERO, false) {
        Delivery::Arrives { at, .. } => send(at),
        Delivery::Lost => std::future::pending().await,
        Delivery::Reset => {}
    }
}

/// Checks the size of a reply. The node has already handled the request. So if the reply is too large, the error must not be a refusal.
fn check_and_convert<R: Wire>(address: &str, reply: R) -> TransportResult<R::Proto> {
    let reply = reply.into_proto();
    check_reply(&reply).map_err(|reason| broken(address, reason))?;
    Ok(reply)
}

#[async_trait]
impl Endpoint for Proxy {
    async fn append(
        &self,
        route: Route,
        requests: BoxStream<'static, AppendRequest>,
    ) -> TransportResult<Replies<AppendReply>> {
        let handle = |node: Arc<dyn Endpoint>, route, requests| -> HandlerFuture<_> {
            Box::pin(async move { node.append(route, requests).await })
        };
        self.open(APPEND, route, requests, handle).await
    }

    async fn vote(&self, route: Route, request: VoteRequest) -> TransportResult<VoteReply> {
        self.call(&VOTE, (route, request), |node, (route, request)| {
            Box::pin(async move { node.vote(route, request).await })
        })
        .await
    }

    async fn pre_vote(&self, route: Route, request: VoteRequest) -> TransportResult<VoteReply> {
        let handle = |node: Arc<dyn Endpoint>, (route, request)| -> HandlerFuture<_> {
            Box::pin(async move { node.pre_vote(route, request).await })
        };
        self.call(&PRE_VOTE, (route, request), handle).await
    }

    async fn snapshot(
        &self,
        route: Route,
        offer: SnapshotOffer,
        chunks: BoxStream<'static, SnapshotChunk>,
    ) -> TransportResult<Replies<SnapshotReply>> {
        let handle = |node: Arc<dyn Endpoint>, (route, offer), chunks| -> HandlerFuture<_> {
            Box::pin(async move { node.snapshot(route, offer, chunks).await })
        };
        self.open(SNAPSHOT, (route, offer), chunks, handle).await
    }

    async fn fetch_snapshot(&self, route: Route, last: EntryId) -> TransportResult<Replies<SnapshotPiece>> {
        self.server_stream(FETCH_SNAPSHOT, (route, last), |node, (route, last)| {
            Box::pin(async move { node.fetch_snapshot(route, last).await })
        })
        .await
    }

    async fn transfer(&self, route: Route, request: TransferRequest) -> TransportResult<()> {
        let handle = |node: Arc<dyn Endpoint>, (route, request)| -> HandlerFuture<_> {
            Box::pin(async move { node.transfer(route, request).await })
        };
        self.call(&TRANSFER, (route, request), handle).await
    }

    async fn hello(&self, hello: Hello) -> TransportResult<HelloReply> {
        self.call(&HELLO, hello, |node, hello| Box::pin(async move { node.hello(hello).await })).await
    }

    async fn read_index(&self, route: Route, confirm: Confirm) -> TransportResult<ReadIndex> {
        let handle = |node: Arc<dyn Endpoint>, ReadIndexRequest(route, confirm)| -> HandlerFuture<_> {
            Box::pin(async move { node.read_index(route, confirm).await })
        };
        self.call(&READ_INDEX, ReadIndexRequest(route, confirm), handle).await
    }

    async fn read_rounds(
        &self,
        route: Route,
        requests: BoxStream<'static, RoundRequest>,
    ) -> TransportResult<Replies<RoundReply>> {
        let handle = |node: Arc<dyn Endpoint>, route, requests| -> HandlerFuture<_> {
            Box::pin(async move { node.read_rounds(route, requests).await })
        };
        self.open(READ_ROUNDS, route, requests, handle).await
    }

    async fn propose(
        &self,
        open: ProposeOpen,
        requests: BoxStream<'static, ProposeRequest>,
    ) -> TransportResult<Replies<ProposeReply>> {
        let handle = |node: Arc<dyn Endpoint>, open, requests| -> HandlerFuture<_> {
            Box::pin(async move { node.propose(open, requests).await })
        };
        self.open(PROPOSE, open, requests, handle).await
    }

    async fn query(
        &self,
        open: QueryOpen,
        requests: BoxStream<'static, QueryRequest>,
    ) -> TransportResult<Replies<QueryReply>> {
        let handle = |node: Arc<dyn Endpoint>, open, requests| -> HandlerFuture<_> {
            Box::pin(async move { node.query(open, requests).await })
        };
        self.open(QUERY, open, requests, handle).await
    }

    async fn subscribe(&self, request: SubscribeRequest) -> TransportResult<Replies<SubscribeReply>> {
        self.server_stream(SUBSCRIBE, request, |node, request| {
            Box::pin(async move { node.subscribe(request).await })
        })
        .await
    }

    async fn history(&self, request: HistoryRequest) -> TransportResult<Replies<HistoryReply>> {
        let kind = if matches!(request.question, Question::Compare { .. }) { AUDIT } else { HISTORY };
        self.server_stream(kind, request, |node, request| {
            Box::pin(async move { node.history(request).await })
        })
        .await
    }

    async fn status(&self, group: GroupId) -> TransportResult<Status> {
        self.call(&STATUS, StatusRequest(group), |node, StatusRequest(group)| {
            Box::pin(async move { node.status(group).await })
        })
        .await
    }

    async fn pulses(&self, route: Route) -> TransportResult<Replies<Pulse>> {
        self.server_stream(PULSES, route, |node, route| Box::pin(async move { node.pulses(route).await }))
            .await
    }

    async fn groups(&self, request: GroupsRequest) -> TransportResult<GroupsReport> {
        self.call(&GROUPS, request, |node, request| Box::pin(async move { node.groups(request).await })).await
    }

    async fn arrange(&self, arrangement: Arrangement) -> TransportResult<ArrangeReply> {
        self.call(&ARRANGE, arrangement, |node, change| Box::pin(async move { node.arrange(change).await }))
            .await
    }

    async fn report(&self, group: GroupId) -> TransportResult<Report> {
        self.call(&REPORT, StatusRequest(group), |node, StatusRequest(group)| {
            Box::pin(async move { node.report(group).await })
        })
        .await
    }

    async fn change(&self, request: ChangeRequest) -> TransportResult<Replies<ChangeReply>> {
        self.server_stream(CHANGE, request, |node, request| {
            Box::pin(async move { node.change(request).await })
        })
        .await
    }

    async fn hand_over(&self, request: HandOverRequest) -> TransportResult<HandOverReply> {
        self.call(&HAND_OVER, request, |node, request| Box::pin(async move { node.hand_over(request).await }))
            .await
    }

    async fn take_snapshot(&self, group: GroupId) -> TransportResult<u64> {
        let handle = |node: Arc<dyn Endpoint>, TakeSnapshotRequest(group)| -> HandlerFuture<_> {
            Box::pin(async move { node.take_snapshot(group).await.map(TakeSnapshotReply) })
        };
        let TakeSnapshotReply(index) = self.call(&TAKE_SNAPSHOT, TakeSnapshotRequest(group), handle).await?;
        Ok(index)
    }

    async fn export(&self, group: GroupId) -> TransportResult<Replies<ExportPiece>> {
        self.server_stream(EXPORT, ExportRequest(group), |node, ExportRequest(group)| {
            Box::pin(async move { node.export(group).await })
        })
        .await
    }
}
