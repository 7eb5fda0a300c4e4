//! Implements the gRPC services: decodes each message, calls the node's endpoint, and encodes the reply.

use std::future::Future;
use std::sync::Arc;

use futures_util::stream::{BoxStream, StreamExt};
use lovebird_core::ports::transport::{Endpoint, Replies, TransportResult};
use tonic::{Request, Response, Status, Streaming};

use super::status::{from_request_status, to_status};
use super::unsent_body::SingleReply;
use crate::proto::clients_server::Clients;
use crate::proto::operators_server::Operators;
use crate::proto::peers_server::Peers;
use crate::proto::{
    AppendMessage, AppendReply, ArrangeReply, ArrangeRequest, ChangeReply, ChangeRequest, ExportPiece,
    ExportRequest, FetchSnapshotRequest, GroupsReply, GroupsRequest, HandOverReply, HandOverRequest,
    HelloReply, HelloRequest, HistoryReply, HistoryRequest, ProposeMessage, ProposeReply, Pulse,
    QueryMessage, QueryReply, ReadIndexReply, ReadIndexRequest, ReportReply, RoundMessage, RoundReply, Route,
    SnapshotMessage, SnapshotPiece, SnapshotReply, StatusReply, StatusRequest, SubscribeReply,
    SubscribeRequest, TakeSnapshotReply, TakeSnapshotRequest, TransferReply, TransferRequest, VoteReply,
    VoteRequest,
};
use crate::stream::{ErrorSlot, check_reply, end_with_error, incoming};
use crate::wire::{self, Frame, Wire};

/// The endpoint of a node, which all gRPC services share.
#[derive(Clone)]
pub(super) struct Handler(Arc<dyn Endpoint>);

type GrpcResult<T> = Result<Response<T>, Status>;
type ReplyStream<T> = BoxStream<'static, Result<T, Status>>;

impl Handler {
    pub(super) fn new(endpoint: Arc<dyn Endpoint>) -> Self {
        Handler(endpoint)
    }
}

/// Handles a single request. If the caller gives up, the future of this function is dropped, and the node stops handling the request.
async fn call<Q, R, F>(request: Request<Q::Proto>, handle: impl FnOnce(Q) -> F) -> GrpcResult<R::Proto>
where
    Q: Wire,
    R: Wire,
    F: Future<Output = TransportResult<R>>,
{
    let request = Q::from_proto(request.into_inner()).map_err(to_status)?;
    let reply = handle(request).await.map_err(to_status)?;
    let mut response = Response::new(check_and_convert(reply)?);
    response.extensions_mut().insert(SingleReply);
    Ok(response)
}

/// Handles a single request with a stream of replies. If the caller gives up, the future or the replies are dropped.
async fn server_stream<Q, R, F>(
    request: Request<Q::Proto>,
    handle: impl FnOnce(Q) -> F,
) -> GrpcResult<ReplyStream<R::Proto>>
where
    Q: Wire,
    R: Wire,
    F: Future<Output = TransportResult<Replies<R>>>,
{
    let request = Q::from_proto(request.into_inner()).map_err(to_status)?;
    let replies = handle(request).await.map_err(to_status)?;
    // The caller sends a single request, not a stream. So there is no stream error to report.
    Ok(Response::new(encode_replies(ErrorSlot::default(), replies)))
}

/// Handles a stream of requests. If the caller gives up, the replies are dropped and the requests end.
///
/// The server sends the response headers when the node has accepted the stream. The caller waits for these headers.
async fn serve<O, M, P, R, F>(
    requests: Request<Streaming<P>>,
    handle: impl FnOnce(O, BoxStream<'static, M>) -> F,
) -> GrpcResult<ReplyStream<R::Proto>>
where
    O: Send + 'static,
    M: Send + 'static,
    P: Send + 'static,
    Frame<O, M>: Wire<Proto = P>,
    R: Wire,
    F: Future<Output = TransportResult<Replies<R>>>,
{
    let frames = requests.into_inner().map(|frame| frame.map_err(|status| from_request_status(&status)));
    let (open, messages, error_slot) = incoming(frames).await.map_err(to_status)?;
    let replies = handle(open, messages).await.map_err(to_status)?;
    Ok(Response::new(encode_replies(error_slot, replies)))
}

/// Encodes the replies. If the requests ended with an error, this error becomes the last reply.
fn encode_replies<R: Wire>(error_slot: ErrorSlot, replies: Replies<R>) -> ReplyStream<R::Proto> {
    end_with_error(error_slot, (), replies)
        .map(|reply| reply.map_err(to_status).and_then(check_and_convert))
        .boxed()
}

/// Checks the size of a reply. The node has already handled the request. So if the reply is too large, the error must not be a refusal.
fn check_and_convert<R: Wire>(reply: R) -> Result<R::Proto, Status> {
    let reply = reply.into_proto();
    check_reply(&reply).map_err(Status::unavailable)?;
    Ok(reply)
}

#[tonic::async_trait]
impl Peers for Handler {
    type AppendStream = ReplyStream<AppendReply>;
    type FetchSnapshotStream = ReplyStream<SnapshotPiece>;
    type PulsesStream = ReplyStream<Pulse>;
    type ReadRoundsStream = ReplyStream<RoundReply>;
    type SnapshotStream = ReplyStream<SnapshotReply>;

    async fn append(&self, requests: Request<Streaming<AppendMessage>>) -> GrpcResult<Self::AppendStream> {
        serve(requests, |route, requests| self.0.append(route, requests)).await
    }

    async fn vote(&self, request: Request<VoteRequest>) -> GrpcResult<VoteReply> {
        call(request, |(route, request)| self.0.vote(route, request)).await
    }

    async fn pre_vote(&self, request: Request<VoteRequest>) -> GrpcResult<VoteReply> {
        call(request, |(route, request)| self.0.pre_vote(route, request)).await
    }

    async fn snapshot(
        &self,
        requests: Request<Streaming<SnapshotMessage>>,
    ) -> GrpcResult<Self::SnapshotStream> {
        serve(requests, |(route, offer), chunks| self.0.snapshot(route, offer, chunks)).await
    }

    async fn fetch_snapshot(
        &self,
        request: Request<FetchSnapshotRequest>,
    ) -> GrpcResult<Self::FetchSnapshotStream> {
        server_stream(request, |(route, last)| self.0.fetch_snapshot(route, last)).await
    }

    async fn transfer(&self, request: Request<TransferRequest>) -> GrpcResult<TransferReply> {
        call(request, |(route, request)| self.0.transfer(route, request)).await
    }

    async fn hello(&self, request: Request<HelloRequest>) -> GrpcResult<HelloReply> {
        call(request, |hello| self.0.hello(hello)).await
    }

    async fn read_rounds(
        &self,
        requests: Request<Streaming<RoundMessage>>,
    ) -> GrpcResult<Self::ReadRoundsStream> {
        serve(requests, |route, requests| self.0.read_rounds(route, requests)).await
    }

    async fn pulses(&self, request: Request<Route>) -> GrpcResult<Self::PulsesStream> {
        server_stream(request, |route| self.0.pulses(route)).await
    }

    async fn read_index(&self, request: Request<ReadIndexRequest>) -> GrpcResult<ReadIndexReply> {
        call(request, |wire::ReadIndexRequest(route, confirm)| self.0.read_index(route, confirm)).await
    }
}

#[tonic::async_trait]
impl Clients for Handler {
    type HistoryStream = ReplyStream<HistoryReply>;
    type ProposeStream = ReplyStream<ProposeReply>;
    type QueriesStream = ReplyStream<QueryReply>;
    type SubscribeStream = ReplyStream<SubscribeReply>;

    async fn propose(&self, requests: Request<Streaming<ProposeMessage>>) -> GrpcResult<Self::ProposeStream> {
        serve(requests, |open, requests| self.0.propose(open, requests)).await
    }

    async fn queries(&self, requests: Request<Streaming<QueryMessage>>) -> GrpcResult<Self::QueriesStream> {
        serve(requests, |open, requests| self.0.query(open, requests)).await
    }

    async fn subscribe(&self, request: Request<SubscribeRequest>) -> GrpcResult<Self::SubscribeStream> {
        server_stream(request, |request| self.0.subscribe(request)).await
    }

    async fn history(&self, request: Request<HistoryRequest>) -> GrpcResult<Self::HistoryStream> {
        server_stream(request, |request| self.0.history(request)).await
    }

    async fn groups(&self, request: Request<GroupsRequest>) -> GrpcResult<GroupsReply> {
        call(request, |request| self.0.groups(request)).await
    }

    async fn status(&self, request: Request<StatusRequest>) -> GrpcResult<StatusReply> {
        call(request, |wire::StatusRequest(group)| self.0.status(group)).await
    }
}

#[tonic::async_trait]
impl Operators for Handler {
    type ChangeStream = ReplyStream<ChangeReply>;
    type ExportStream = ReplyStream<ExportPiece>;

    async fn report(&self, request: Request<StatusRequest>) -> GrpcResult<ReportReply> {
        call(request, |wire::StatusRequest(group)| self.0.report(group)).await
    }

    async fn change(&self, request: Request<ChangeRequest>) -> GrpcResult<Self::ChangeStream> {
        server_stream(request, |request| self.0.change(request)).await
    }

    async fn arrange(&self, request: Request<ArrangeRequest>) -> GrpcResult<ArrangeReply> {
        call(request, |arrangement| self.0.arrange(arrangement)).await
    }

    async fn hand_over(&self, request: Request<HandOverRequest>) -> GrpcResult<HandOverReply> {
        call(request, |request| self.0.hand_over(request)).await
    }

    async fn take_snapshot(&self, request: Request<TakeSnapshotRequest>) -> GrpcResult<TakeSnapshotReply> {
        call(request, |wire::TakeSnapshotRequest(group)| async move {
            self.0.take_snapshot(group).await.map(wire::TakeSnapshotReply)
        })
        .await
    }

    async fn export(&self, request: Request<ExportRequest>) -> GrpcResult<Self::ExportStream> {
        server_stream(request, |wire::ExportRequest(group)| self.0.export(group)).await
    }
}
