//! The scripted node.

use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use lovebird_core::format::identity::{GroupId, RaftId};
use lovebird_core::format::versions::Versions;
use lovebird_core::ports::transport::{
    AppendReply, AppendRequest, ChangeReply, ChangeRequest, Confirm, Endpoint, ExportPiece, HandOverReply,
    HandOverRequest, Hello, HelloReply, ProposeOpen, ProposeReply, ProposeRequest, QueryOpen, QueryReply,
    QueryRequest, ReadIndex, Replies, Route, SnapshotChunk, SnapshotOffer, SnapshotReply, Status,
    SubscribeReply, SubscribeRequest, TransferRequest, TransportError, TransportResult, VoteReply,
    VoteRequest,
};
use tokio::sync::mpsc;

use super::script_replies::{
    CLUSTER_NAME, NOT_LEADER, changing, exported, followed, outcome, queried, status,
};
use super::{soon, text};

/// Behavior of a [`Script`].
#[derive(Clone, Debug)]
pub enum Behavior {
    /// Answers each request. The answer repeats values from the request.
    Answer,
    /// On streams, collects this many requests, and then answers them in reverse order.
    Gather(usize),
    /// Sends large data. The cluster name and each query answer have this many bytes. Subscriptions and exports never end, and each of
    /// their pieces has this many bytes.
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

/// An event that a [`Script`] reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The node received a call, the opening of a stream, or a request on a stream. The text contains the name and the content of the
    /// message.
    Asked(String),
    /// The requests of a stream have ended.
    Ended,
    /// The transport has taken a message from the node: a reply to a subscription, or a piece of an export.
    Gave,
    /// The transport dropped a handler that never answers, or the replies of a stream.
    Dropped,
}

/// Events of a [`Script`], in order.
#[derive(Debug)]
pub struct Events(mpsc::UnboundedReceiver<Event>);

impl Events {
    /// Waits for the next event.
    ///
    /// # Panics
    /// Panics if no event comes in time.
    pub async fn next(&mut self) -> Event {
        soon("an event at the node", self.0.recv()).await.expect("the script is alive")
    }

    /// Waits for the next event, which must be the arrival of this request.
    ///
    /// # Panics
    /// Panics if the event is a different one.
    pub async fn asked(&mut self, name: &str, what: &impl Debug) {
        assert_eq!(self.next().await, Event::Asked(format!("{name} {}", text(what))));
    }

    /// Waits until the replies of a stream are dropped. Skips all other events.
    ///
    /// # Panics
    /// Panics if the replies are not dropped in time.
    pub async fn dropped(&mut self) {
        while self.next().await != Event::Dropped {}
    }
}

/// A node for tests. Its [`Behavior`] decides how it answers.
#[derive(Debug)]
pub struct Script {
    act: Mutex<Behavior>,
    events: mpsc::UnboundedSender<Event>,
}

/// Sends [`Event::Dropped`] when this value is dropped.
struct Held(mpsc::UnboundedSender<Event>);

impl Drop for Held {
    fn drop(&mut self) {
        // Sending fails only if the test has stopped reading events.
        let _ = self.0.send(Event::Dropped);
    }
}

impl Script {
    /// Creates a node with this behavior. Returns the node and its events.
    pub fn new(act: Behavior) -> (Arc<Script>, Events) {
        let (events, happened) = mpsc::unbounded_channel();
        (Arc::new(Script { act: Mutex::new(act), events }), Events(happened))
    }

    /// Changes the behavior from now on.
    pub fn act(&self, act: Behavior) {
        *self.act.lock().unwrap_or_else(PoisonError::into_inner) = act;
    }

    fn now(&self) -> Behavior {
        self.act.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn happened(&self, event: Event) {
        // Sending fails only if the test has stopped reading events.
        let _ = self.events.send(event);
    }

    /// Reports a call or the opening of a stream. If the behavior is [`Behavior::Fail`], the function then fails. If it is
    /// [`Behavior::Hang`], the function never returns.
    async fn ask(&self, name: &str, what: &impl Debug) -> TransportResult<Behavior> {
        self.happened(Event::Asked(format!("{name} {}", text(what))));
        match self.now() {
            Behavior::Fail(error) => Err(error),
            Behavior::Hang => {
                let _held = Held(self.events.clone());
                std::future::pending().await
            }
            act => Ok(act),
        }
    }

    /// Creates the replies to a stream of requests. The stream begins with `first`, and then has one reply for each request.
    fn replies<Q, R>(
        &self,
        name: &'static str,
        act: Behavior,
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
                    Some(request) => Event::Asked(format!("{name} {}", text(request))),
                    None => Event::Ended,
                };
                let _ = events.send(event);
                std::future::ready(request)
            })
            .map(reply);
        self.perform(act, first, answers)
    }

    /// Reports each reply that the transport takes.
    fn counted<R: Send + 'static>(
        &self,
        answers: impl Stream<Item = R> + Send + 'static,
    ) -> impl Stream<Item = R> + Send + 'static {
        let events = self.events.clone();
        answers.inspect(move |_| {
            // Sending fails only if the test has stopped reading events.
            let _ = events.send(Event::Gave);
        })
    }

    /// Returns a stream that begins with `first`. The behavior `act` decides which `answers` follow, and in which order. The node reports
    /// when the stream is dropped.
    fn perform<R: Send + 'static>(
        &self,
        act: Behavior,
        first: Option<R>,
        answers: impl Stream<Item = R> + Send + 'static,
    ) -> Replies<R> {
        let held = Held(self.events.clone());
        let answers = answers.map(Ok);
        let (replies, unread) = match act {
            Behavior::Ignore => (stream::pending().boxed(), Some(answers)),
            Behavior::Gather(count) => {
                (answers.chunks(count).flat_map(|chunk| stream::iter(chunk.into_iter().rev())).boxed(), None)
            }
            Behavior::FailLater(error) => {
                (answers.take(1).chain(stream::iter([Err(error)])).chain(stream::pending()).boxed(), None)
            }
            _ => (answers.boxed(), None),
        };
        // The closure owns `held` and the unread requests, so they are dropped together with the replies.
        let first = stream::iter(first.map(Ok));
        first.chain(replies).map(move |reply| (&held, &unread, reply).2).boxed()
    }
}

/// Splits a list of replies into separate items. An error becomes a single item.
fn one_by_one<R>(replies: TransportResult<Vec<R>>) -> Vec<TransportResult<R>> {
    match replies {
        Ok(replies) => replies.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    }
}

#[async_trait]
impl Endpoint for Script {
    async fn append(
        &self,
        route: Route,
        requests: BoxStream<'static, AppendRequest>,
    ) -> TransportResult<Replies<AppendReply>> {
        let act = self.ask("append", &route).await?;
        Ok(self.replies("append", act, None, requests, |request| {
            AppendReply::Accepted(request.entries.last().map(|entry| entry.id()).or(request.previous))
        }))
    }

    async fn vote(&self, route: Route, request: VoteRequest) -> TransportResult<VoteReply> {
        self.ask("vote", &(route, request.clone())).await?;
        Ok(VoteReply { vote: request.vote, granted: true, last: request.last, runs: request.runs })
    }

    async fn pre_vote(&self, route: Route, request: VoteRequest) -> TransportResult<VoteReply> {
        self.ask("pre_vote", &(route, request.clone())).await?;
        Ok(VoteReply { vote: request.vote, granted: false, last: None, runs: Vec::new() })
    }

    async fn snapshot(
        &self,
        route: Route,
        offer: SnapshotOffer,
        chunks: BoxStream<'static, SnapshotChunk>,
    ) -> TransportResult<Replies<SnapshotReply>> {
        let act = self.ask("snapshot", &(route, offer)).await?;
        let first = Some(SnapshotReply::Received(offer.id.length / 2));
        Ok(self.replies("snapshot", act, first, chunks, move |chunk| {
            match chunk.offset + chunk.bytes.len() as u64 {
                end if end == offer.id.length => SnapshotReply::Done(offer.vote),
                end => SnapshotReply::Received(end),
            }
        }))
    }

    async fn transfer(&self, route: Route, request: TransferRequest) -> TransportResult<()> {
        self.ask("transfer", &(route, request)).await.map(drop)
    }

    async fn hello(&self, hello: Hello) -> TransportResult<HelloReply> {
        self.ask("hello", &hello).await?;
        Ok(HelloReply {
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
        self.ask("read_index", &(route, confirm)).await?;
        Ok(ReadIndex { raft_index: route.group.into() })
    }

    async fn propose(
        &self,
        open: ProposeOpen,
        requests: BoxStream<'static, ProposeRequest>,
    ) -> TransportResult<Replies<ProposeReply>> {
        let act = self.ask("propose", &open).await?;
        Ok(self.replies("propose", act, None, requests, |request| ProposeReply {
            id: request.id,
            outcome: outcome(request),
        }))
    }

    async fn query(
        &self,
        open: QueryOpen,
        requests: BoxStream<'static, QueryRequest>,
    ) -> TransportResult<Replies<QueryReply>> {
        let act = self.ask("query", &open).await?;
        let large = match act {
            Behavior::Large(bytes) => Some(bytes),
            _ => None,
        };
        let replies = self.replies("query", act, None, requests, move |request| queried(request, large));
        // One request gets several replies.
        Ok(replies.flat_map(|reply| stream::iter(one_by_one(reply))).boxed())
    }

    async fn subscribe(&self, request: SubscribeRequest) -> TransportResult<Replies<SubscribeReply>> {
        let act = self.ask("subscribe", &request).await?;
        let answers = match act {
            Behavior::Large(bytes) => {
                let piece = SubscribeReply::State { index: 1, bytes: vec![0; bytes].into(), last: false };
                stream::repeat(piece).boxed()
            }
            _ => followed(request).boxed(),
        };
        Ok(self.perform(act, None, self.counted(answers)))
    }

    async fn status(&self, group: GroupId) -> TransportResult<Status> {
        let act = self.ask("status", &group).await?;
        let mut status = status(group);
        if let Behavior::Large(bytes) = act {
            status.cluster.name = "x".repeat(bytes);
        }
        Ok(status)
    }

    async fn change(&self, request: ChangeRequest) -> TransportResult<Replies<ChangeReply>> {
        let act = self.ask("change", &request).await?;
        Ok(self.perform(act, None, changing(request)))
    }

    async fn hand_over(&self, request: HandOverRequest) -> TransportResult<HandOverReply> {
        self.ask("hand_over", &request).await?;
        Ok(match request.to {
            Some(leader) => HandOverReply::Done { leader },
            None => HandOverReply::Refused { reason: NOT_LEADER.to_owned(), retry: request.forwarded },
        })
    }

    async fn take_snapshot(&self, group: GroupId) -> TransportResult<u64> {
        self.ask("take_snapshot", &group).await?;
        Ok(u64::MAX - u64::from(group))
    }

    async fn export(&self, group: GroupId) -> TransportResult<Replies<ExportPiece>> {
        let act = self.ask("export", &group).await?;
        let answers = match act {
            Behavior::Large(bytes) => {
                let piece = ExportPiece { index: 1, length: u64::MAX, bytes: vec![0; bytes].into() };
                stream::repeat(piece).boxed()
            }
            _ => stream::iter(exported()).boxed(),
        };
        Ok(self.perform(act, None, self.counted(answers)))
    }
}
