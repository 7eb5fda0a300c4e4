//! The scripted node.

use std::fmt::Debug;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use lovebird_core::format::directory::Arrangement;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::{GroupId, RaftId};
use lovebird_core::format::versions::Versions;
use lovebird_core::ports::transport::{
    AppendReply, AppendRequest, ArrangeReply, ChangeReply, ChangeRequest, Confirm, Endpoint, ExportPiece,
    GroupsReport, GroupsRequest, HandOverReply, HandOverRequest, Hello, HelloReply, HistoryReply,
    HistoryRequest, ProposeOpen, ProposeReply, ProposeRequest, Pulse, QueryOpen, QueryReply, QueryRequest,
    ReadIndex, Replies, Report, RoundReply, RoundRequest, Route, SnapshotChunk, SnapshotOffer, SnapshotPiece,
    SnapshotReply, Status, SubscribeReply, SubscribeRequest, TransferRequest, TransportError,
    TransportResult, VoteReply, VoteRequest,
};
use tokio::sync::mpsc;

use super::script_replies::{
    CLUSTER_NAME, NOT_LEADER, change_replies, export_pieces, fetched_id, fetched_pieces, outcome,
    query_replies, status, subscription_replies,
};
use super::{in_time, text};
use crate::sync::lock;

/// Behavior of a [`ScriptedNode`].
#[derive(Clone, Debug)]
pub enum Behavior {
    /// Answers each request. The answer repeats values from the request.
    Answer,
    /// On streams, collects this many requests, and then answers them in reverse order.
    Gather(usize),
    /// Sends large data. The cluster name and each query answer have this many bytes. Subscriptions, fetches and exports never end,
    /// and each of their pieces has this many bytes.
    Large(usize),
    /// Refuses every call and every stream with this error.
    Fail(TransportError),
    /// Sends one reply on each stream, and then fails with this error.
    FailLater(TransportError),
    /// Never answers a call, and never accepts a stream.
    Hang,
    /// Accepts streams, but does not read their requests.
    Ignore,
}

/// An event that a [`ScriptedNode`] reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The node received a call, the opening of a stream, or a request on a stream. The text contains the name and the content of the
    /// message.
    Request(String),
    /// The requests of a stream have ended.
    EndOfRequests,
    /// The transport has taken a message from the node: a reply to a subscription, or a piece of a snapshot.
    ReplySent,
    /// The transport dropped a handler that never answers, or the replies of a stream.
    Dropped,
}

/// Events of a [`ScriptedNode`], in order.
#[derive(Debug)]
pub struct Events(mpsc::UnboundedReceiver<Event>);

impl Events {
    /// Waits for the next event.
    ///
    /// # Panics
    /// Panics if no event comes in time.
    pub async fn next(&mut self) -> Event {
        in_time("an event at the node", self.0.recv()).await.expect("the script is alive")
    }

    /// Waits for the next event, which must be the arrival of this request.
    ///
    /// # Panics
    /// Panics if the event is a different one.
    pub async fn expect_request(&mut self, name: &str, what: &impl Debug) {
        assert_eq!(self.next().await, Event::Request(format!("{name} {}", text(what))));
    }

    /// Waits until the replies of a stream are dropped. Skips all other events.
    ///
    /// # Panics
    /// Panics if the replies are not dropped in time.
    pub async fn expect_drop(&mut self) {
        while self.next().await != Event::Dropped {}
    }
}

/// A node for tests. Its [`Behavior`] decides how it answers.
#[derive(Debug)]
pub struct ScriptedNode {
    behavior: Mutex<Behavior>,
    events: mpsc::UnboundedSender<Event>,
}

/// Sends [`Event::Dropped`] when this value is dropped.
struct DropGuard(mpsc::UnboundedSender<Event>);

impl Drop for DropGuard {
    fn drop(&mut self) {
        // Sending fails only if the test has stopped reading events.
        let _ = self.0.send(Event::Dropped);
    }
}

impl ScriptedNode {
    /// Creates a node with this behavior. Returns the node and its events.
    pub fn new(behavior: Behavior) -> (Arc<ScriptedNode>, Events) {
        let (events, receiver) = mpsc::unbounded_channel();
        (Arc::new(ScriptedNode { behavior: Mutex::new(behavior), events }), Events(receiver))
    }

    /// Changes the behavior from now on.
    pub fn set_behavior(&self, behavior: Behavior) {
        *lock(&self.behavior) = behavior;
    }

    fn behavior(&self) -> Behavior {
        lock(&self.behavior).clone()
    }

    fn report(&self, event: Event) {
        // Sending fails only if the test has stopped reading events.
        let _ = self.events.send(event);
    }

    /// Reports a call or the opening of a stream. If the behavior is [`Behavior::Fail`], the function then fails. If it is
    /// [`Behavior::Hang`], the function never returns.
    async fn receive(&self, name: &str, what: &impl Debug) -> TransportResult<Behavior> {
        self.report(Event::Request(format!("{name} {}", text(what))));
        match self.behavior() {
            Behavior::Fail(error) => Err(error),
            Behavior::Hang => {
                let _guard = DropGuard(self.events.clone());
                std::future::pending().await
            }
            behavior => Ok(behavior),
        }
    }

    /// Creates the replies to a stream of requests. The stream begins with `first`, and then has one reply for each request.
    fn replies<Q, R>(
        &self,
        name: &'static str,
        behavior: Behavior,
        first: Option<R>,
        requests: BoxStream<'static, Q>,
        reply: impl Fn(Q) -> R + Send + 'static,
    ) -> Replies<R>
    where
        Q: Debug + Send + 'static,
        R: Send + 'static,
    {
        let events = self.events.clone();
        let answers = requests
            .map(Some)
            .chain(stream::iter([None]))
            .filter_map(move |request| {
                let event = match &request {
                    Some(request) => Event::Request(format!("{name} {}", text(request))),
                    None => Event::EndOfRequests,
                };
                let _ = events.send(event);
                std::future::ready(request)
            })
            .map(reply);
        self.perform(behavior, first, answers)
    }

    /// Reports each reply that the transport takes.
    fn report_each<R: Send + 'static>(
        &self,
        answers: impl Stream<Item = R> + Send + 'static,
    ) -> impl Stream<Item = R> + Send + 'static {
        let events = self.events.clone();
        answers.inspect(move |_| {
            // Sending fails only if the test has stopped reading events.
            let _ = events.send(Event::ReplySent);
        })
    }

    /// Returns a stream that begins with `first`. The behavior `behavior` decides which `answers` follow, and in which order. The node
    /// reports when the stream is dropped.
    fn perform<R: Send + 'static>(
        &self,
        behavior: Behavior,
        first: Option<R>,
        answers: impl Stream<Item = R> + Send + 'static,
    ) -> Replies<R> {
        let guard = DropGuard(self.events.clone());
        let answers = answers.map(Ok);
        let (replies, unread) = match behavior {
            Behavior::Ignore => (stream::pending().boxed(), Some(answers)),
            Behavior::Gather(count) => {
                (answers.chunks(count).flat_map(|chunk| stream::iter(chunk.into_iter().rev())).boxed(), None)
            }
            Behavior::FailLater(error) => {
                (answers.take(1).chain(stream::iter([Err(error)])).chain(stream::pending()).boxed(), None)
            }
            _ => (answers.boxed(), None),
        };
        // The closure owns `guard` and the unread requests, so they are dropped together with the replies.
        let first = stream::iter(first.map(Ok));
        first.chain(replies).map(move |reply| (&guard, &unread, reply).2).boxed()
    }
}

/// Splits a list of replies into separate items. An error becomes a single item.
fn flatten<R>(replies: TransportResult<Vec<R>>) -> Vec<TransportResult<R>> {
    match replies {
        Ok(replies) => replies.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    }
}

#[async_trait]
impl Endpoint for ScriptedNode {
    async fn append(
        &self,
        route: Route,
        requests: BoxStream<'static, AppendRequest>,
    ) -> TransportResult<Replies<AppendReply>> {
        let behavior = self.receive("append", &route).await?;
        Ok(self.replies("append", behavior, None, requests, |request| {
            AppendReply::Accepted(request.entries.last().map(|entry| entry.id()).or(request.previous))
        }))
    }

    async fn vote(&self, route: Route, request: VoteRequest) -> TransportResult<VoteReply> {
        self.receive("vote", &(route, request.clone())).await?;
        Ok(VoteReply { vote: request.vote, granted: true, last: request.last, runs: request.runs })
    }

    async fn pre_vote(&self, route: Route, request: VoteRequest) -> TransportResult<VoteReply> {
        self.receive("pre_vote", &(route, request.clone())).await?;
        Ok(VoteReply { vote: request.vote, granted: false, last: None, runs: Vec::new() })
    }

    async fn snapshot(
        &self,
        route: Route,
        offer: SnapshotOffer,
        chunks: BoxStream<'static, SnapshotChunk>,
    ) -> TransportResult<Replies<SnapshotReply>> {
        let behavior = self.receive("snapshot", &(route, offer)).await?;
        let first = Some(SnapshotReply::Received(offer.id.length / 2));
        Ok(self.replies("snapshot", behavior, first, chunks, move |chunk| {
            match chunk.offset + chunk.bytes.len() as u64 {
                end if end == offer.id.length => SnapshotReply::Done(offer.vote),
                end => SnapshotReply::Received(end),
            }
        }))
    }

    async fn fetch_snapshot(&self, route: Route, last: EntryId) -> TransportResult<Replies<SnapshotPiece>> {
        let behavior = self.receive("fetch_snapshot", &(route, last)).await?;
        let answers = match behavior {
            Behavior::Large(bytes) => {
                stream::repeat(SnapshotPiece { id: fetched_id(last), bytes: vec![0; bytes].into() }).boxed()
            }
            _ => stream::iter(fetched_pieces(last)).boxed(),
        };
        Ok(self.perform(behavior, None, self.report_each(answers)))
    }

    async fn transfer(&self, route: Route, request: TransferRequest) -> TransportResult<()> {
        self.receive("transfer", &(route, request)).await.map(drop)
    }

    async fn hello(&self, hello: Hello) -> TransportResult<HelloReply> {
        self.receive("hello", &hello).await?;
        Ok(HelloReply {
            group: hello.group,
            cluster: hello.cluster,
            cluster_name: CLUSTER_NAME.to_owned(),
            id: RaftId::new(2, 22),
            formed: true,
            model: hello.model,
            known_as: Some(hello.from),
            removed: hello.members_at.is_some(),
            leads: hello.members_at.is_some(),
            versions: Versions { library: 3, service: 7 },
            ..HelloReply::default()
        })
    }

    async fn read_index(&self, route: Route, confirm: Confirm) -> TransportResult<ReadIndex> {
        self.receive("read_index", &(route, confirm)).await?;
        Ok(ReadIndex { raft_index: route.group.into() })
    }

    async fn propose(
        &self,
        open: ProposeOpen,
        requests: BoxStream<'static, ProposeRequest>,
    ) -> TransportResult<Replies<ProposeReply>> {
        let behavior = self.receive("propose", &open).await?;
        Ok(self.replies("propose", behavior, None, requests, |request| ProposeReply {
            id: request.id,
            outcome: outcome(request),
        }))
    }

    async fn query(
        &self,
        open: QueryOpen,
        requests: BoxStream<'static, QueryRequest>,
    ) -> TransportResult<Replies<QueryReply>> {
        let behavior = self.receive("query", &open).await?;
        let large = match behavior {
            Behavior::Large(bytes) => Some(bytes),
            _ => None,
        };
        let replies =
            self.replies("query", behavior, None, requests, move |request| query_replies(request, large));
        // One request gets several replies.
        Ok(replies.flat_map(|reply| stream::iter(flatten(reply))).boxed())
    }

    async fn subscribe(&self, request: SubscribeRequest) -> TransportResult<Replies<SubscribeReply>> {
        let behavior = self.receive("subscribe", &request).await?;
        let answers = match behavior {
            Behavior::Large(bytes) => {
                let piece =
                    SubscribeReply::State { index: 1, version: 1, bytes: vec![0; bytes].into(), last: false };
                stream::repeat(piece).boxed()
            }
            _ => subscription_replies(request).boxed(),
        };
        Ok(self.perform(behavior, None, self.report_each(answers)))
    }

    async fn call(&self, name: String, request: Bytes) -> TransportResult<Replies<Bytes>> {
        let behavior = self.receive("call", &(name, request.clone())).await?;
        Ok(self.perform(behavior, None, stream::iter([request])))
    }

    async fn status(&self, group: GroupId) -> TransportResult<Status> {
        let behavior = self.receive("status", &group).await?;
        let mut status = status(group);
        if let Behavior::Large(bytes) = behavior {
            status.cluster.name = "x".repeat(bytes);
        }
        Ok(status)
    }

    async fn change(&self, request: ChangeRequest) -> TransportResult<Replies<ChangeReply>> {
        let behavior = self.receive("change", &request).await?;
        Ok(self.perform(behavior, None, change_replies(request)))
    }

    async fn hand_over(&self, request: HandOverRequest) -> TransportResult<HandOverReply> {
        self.receive("hand_over", &request).await?;
        Ok(match request.to {
            Some(leader) => HandOverReply::Done { leader },
            None => HandOverReply::Refused { reason: NOT_LEADER.to_owned(), retry: request.forwarded },
        })
    }

    async fn read_rounds(
        &self,
        _: Route,
        _: BoxStream<'static, RoundRequest>,
    ) -> TransportResult<Replies<RoundReply>> {
        Err(TransportError::refusal("the script lacks this call"))
    }

    async fn pulses(&self, _: Route) -> TransportResult<Replies<Pulse>> {
        Err(TransportError::refusal("the script lacks this call"))
    }

    async fn history(&self, _: HistoryRequest) -> TransportResult<Replies<HistoryReply>> {
        Err(TransportError::refusal("the script lacks this call"))
    }

    async fn groups(&self, _: GroupsRequest) -> TransportResult<GroupsReport> {
        Err(TransportError::refusal("the script lacks this call"))
    }

    async fn arrange(&self, _: Arrangement) -> TransportResult<ArrangeReply> {
        Err(TransportError::refusal("the script lacks this call"))
    }

    async fn report(&self, _: u32) -> TransportResult<Report> {
        Err(TransportError::refusal("the script lacks this call"))
    }

    async fn take_snapshot(&self, group: GroupId) -> TransportResult<u64> {
        self.receive("take_snapshot", &group).await?;
        Ok(u64::MAX - u64::from(group))
    }

    async fn export(&self, group: GroupId) -> TransportResult<Replies<ExportPiece>> {
        let behavior = self.receive("export", &group).await?;
        let answers = match behavior {
            Behavior::Large(bytes) => {
                let piece = ExportPiece { index: 1, length: u64::MAX, bytes: vec![0; bytes].into() };
                stream::repeat(piece).boxed()
            }
            _ => stream::iter(export_pieces()).boxed(),
        };
        Ok(self.perform(behavior, None, self.report_each(answers)))
    }
}
