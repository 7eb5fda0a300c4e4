//! Lets a fuzzer call the gRPC services of a node without a socket. The calls pass through the whole server, except for HTTP/2.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use http_body::Body as HttpBody;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::transport::{
    AppendRequest, ChangeRequest, Confirm, Endpoint, HandOverRequest, Hello, HistoryRequest, ProposeOpen,
    ProposeRequest, QueryOpen, QueryRequest, RoundRequest, Route, SnapshotChunk, SnapshotOffer,
    SubscribeRequest, TransferRequest, VoteRequest,
};
use tonic::body::Body;
use tonic::codegen::{Service, http};

use super::connection_limit::Registry;
use super::router::Router;
use crate::wire::{self, Frame, Wire};

/// All messages that a caller sends in one call.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant has the name and the arguments of a method of `Endpoint`")]
pub enum Request {
    Append(Route, Vec<AppendRequest>),
    Vote(Route, VoteRequest),
    PreVote(Route, VoteRequest),
    Snapshot(Route, SnapshotOffer, Vec<SnapshotChunk>),
    FetchSnapshot(Route, EntryId),
    Transfer(Route, TransferRequest),
    Hello(Hello),
    ReadIndex(Route, Confirm),
    ReadRounds(Route, Vec<RoundRequest>),
    Propose(ProposeOpen, Vec<ProposeRequest>),
    Query(QueryOpen, Vec<QueryRequest>),
    Subscribe(SubscribeRequest),
    Status(GroupId),
    Change(ChangeRequest),
    HandOver(HandOverRequest),
    TakeSnapshot(GroupId),
    Export(GroupId),
    History(HistoryRequest),
}

impl Request {
    /// Returns the name of the gRPC method, and the messages in protobuf.
    pub fn encode(self) -> (&'static str, Vec<Bytes>) {
        match self {
            Request::Append(route, requests) => ("Peers/Append", many(route, requests)),
            Request::Vote(route, request) => ("Peers/Vote", one((route, request))),
            Request::PreVote(route, request) => ("Peers/PreVote", one((route, request))),
            Request::Snapshot(route, offer, chunks) => ("Peers/Snapshot", many((route, offer), chunks)),
            Request::FetchSnapshot(route, last) => ("Peers/FetchSnapshot", one((route, last))),
            Request::Transfer(route, request) => ("Peers/Transfer", one((route, request))),
            Request::Hello(hello) => ("Peers/Hello", one(hello)),
            Request::ReadIndex(route, confirm) => {
                ("Peers/ReadIndex", one(wire::ReadIndexRequest(route, confirm)))
            }
            Request::ReadRounds(route, requests) => ("Peers/ReadRounds", many(route, requests)),
            Request::Propose(open, requests) => ("Clients/Propose", many(open, requests)),
            Request::Query(open, requests) => ("Clients/Queries", many(open, requests)),
            Request::Subscribe(request) => ("Clients/Subscribe", one(request)),
            Request::Status(group) => ("Clients/Status", one(wire::StatusRequest(group))),
            Request::Change(request) => ("Operators/Change", one(request)),
            Request::HandOver(request) => ("Operators/HandOver", one(request)),
            Request::TakeSnapshot(group) => ("Operators/TakeSnapshot", one(wire::TakeSnapshotRequest(group))),
            Request::Export(group) => ("Operators/Export", one(wire::ExportRequest(group))),
            Request::History(request) => ("Clients/History", one(request)),
        }
    }
}

fn one(message: impl Wire) -> Vec<Bytes> {
    vec![wire::encode(&message.into_proto())]
}

fn many<O, M>(open: O, messages: Vec<M>) -> Vec<Bytes>
where
    Frame<O, M>: Wire,
{
    [Frame::Open(open)].into_iter().chain(messages.into_iter().map(Frame::Message)).flat_map(one).collect()
}

/// The body of an HTTP request.
pub struct RequestBody {
    /// The bytes, in the pieces in which they arrive.
    pub pieces: VecDeque<Bytes>,
    /// True if the body never ends.
    pub stays_open: bool,
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, Infallible>>> {
        match self.pieces.pop_front() {
            None if self.stays_open => Poll::Pending,
            piece => Poll::Ready(piece.map(http_body::Frame::data).map(Ok)),
        }
    }
}

/// Calls a method on a new connection. Returns a stream with one item for each piece of the response.
///
/// # Panics
/// Panics if the server does not know the method.
pub async fn call(endpoint: Arc<dyn Endpoint>, method: &str, body: RequestBody) -> BoxStream<'static, ()> {
    let connection =
        Registry::new(1).register(&endpoint, Ok(Default::default())).expect("the registry is empty");
    let request = http::Request::post(format!("/lovebird.v1.{method}")).extension(connection.remote.clone());
    let Ok(response) = Router.call(request.body(Body::new(body)).expect("the path is valid")).await;
    let code = tonic::Status::from_header_map(response.headers()).map(|status| status.code());
    assert_ne!(code, Some(tonic::Code::Unimplemented), "unknown method {method}");
    let mut body = response.into_body();
    stream::poll_fn(move |cx| Pin::new(&mut body).poll_frame(cx)).map(drop).boxed()
}
