//! Sends a client's queries on one long-lived stream to the preferred node. One message can hold many queries.
//!
//! The client sends new queries at once, without waiting for a timer. But if [`FRESH_MAX`] recent messages are still waiting for their
//! first answer, the client collects the next queries for one larger message. A message counts as recent until its age reaches [`TICK`]. An
//! older message without an answer probably waits for a quorum or a log index. New queries do not wait for such a message, because the node
//! may be able to answer them at once. At a distance, further messages also leave at the pace of the [`Pipeline`].
//!
//! Queries can safely be sent again. If the stream breaks, or the node sends nothing for [`SILENCE_MAX`], the client sends the queries in
//! flight to the next node. Queries whose deadline has passed are not sent again. If the node cannot answer a query, or if the client now
//! prefers another node, the client opens a new stream for new queries. On the old stream, the client only waits for the answers to the
//! queries in flight.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;

use super::{Failure, PendingQuery};
use crate::client::nodes::open_timeout;
use crate::client::{Denials, GRACE, Nodes, millis};
use crate::format::query_batch::push_query;
use crate::format::reply::replies;
use crate::peers::pipeline::{BusyGroups, Pipeline};
use crate::ports::limits::IDLE_STREAM_TIMEOUT;
use crate::ports::limits::REQUEST_QUERIES_MAX;
use crate::ports::queue::{Queue, Queued};
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::request_stream::{RequestStream, no_answer};
use crate::ports::transport::{
    Answers, Confirm, Endpoint, QueryOpen, QueryOutcome, QueryPart, QueryReply, QueryRequest, TransportResult,
};

/// Pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Interval between two checks for callers whose deadline has passed.
const TICK: Duration = Duration::from_millis(20);

/// Maximum time without a reply to a message. After this time, the client asks another node. A node that is still working on a message
/// sends a heartbeat every [`crate::read::query_server::HEARTBEAT_INTERVAL`], but not while new messages keep arriving. So a busy client
/// leaves a node whose service is blocked. The cause may be one of its own queries, so each retry gets twice the time.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Maximum number of recent messages that wait for their first answer. When this limit is reached, new queries stay in the queue. The next
/// message is then larger.
const FRESH_MAX: usize = 4;

/// Maximum number of messages in flight. The next constant limits the total size of their queries, in bytes. When either limit is reached,
/// new queries stay in the queue.
const MESSAGES_MAX: usize = 1 << 10;
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;

/// Maximum size of the queries in a message, in bytes. A larger query is sent in a message of its own.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of queries in a message.
const MESSAGE_QUERIES_MAX: usize = REQUEST_QUERIES_MAX as usize;

/// If the deadlines of several queries are at most this far apart, the queries share one timeout. The shared timeout ends at the latest of
/// these deadlines. This value must be less than [`GRACE`], the time that a caller waits after its deadline.
const DEADLINE_SPREAD_MAX: Duration = Duration::from_millis(20);

/// State of the task that sends queries.
pub(in crate::client) struct QuerySender {
    waiting: Arc<Queue<PendingQuery>>,
    nodes: Arc<Nodes>,
}

impl QuerySender {
    pub(in crate::client) fn new(waiting: Arc<Queue<PendingQuery>>, nodes: Arc<Nodes>) -> Self {
        QuerySender { waiting, nodes }
    }

    /// Runs until the client is closed.
    pub(in crate::client) async fn run(self) {
        let mut denials = Denials::default();
        loop {
            self.waiting.wait_or_closed().await;
            if self.waiting.is_closed() {
                return;
            }
            let (turn, endpoint) = self.nodes.preferred();
            let pause = match self.open(&endpoint).await {
                Ok(messages) => {
                    denials.clear();
                    let mut stream = Stream {
                        waiting: self.waiting.clone(),
                        nodes: self.nodes.clone(),
                        turn,
                        messages,
                        pipeline: Pipeline::new(&BusyGroups::default()),
                        bytes: 0,
                        next_tick: Instant::now() + TICK,
                        progress: (0, Instant::now()),
                    };
                    let end = stream.run().await;
                    if !stream.messages.in_flight.is_empty() {
                        crate::sometimes!("a client switches nodes with queries in flight");
                        runtime::spawn(stream.drain());
                    }
                    end == End::Again
                }
                Err(error) => {
                    tracing::debug!(%error, "a client tries another node");
                    let failure = Failure::without_answer(&error.to_string());
                    self.waiting.update_all(|pending| pending.failure = Some(failure.clone()));
                    if denials.are_final(&self.nodes, &endpoint, &error) {
                        self.waiting.deny_all(&failure.reason);
                    }
                    self.nodes.try_next(turn);
                    true
                }
            };
            if pause {
                runtime::sleep(RETRY_INTERVAL).await;
            }
            self.waiting.expire();
        }
    }

    /// Opens a stream. If the deadline of a queued query passes before the stream is open, returns an error.
    async fn open(
        &self,
        endpoint: &Arc<dyn Endpoint>,
    ) -> TransportResult<RequestStream<QueryRequest, QueryReply, Message>> {
        let open = QueryOpen { cluster: self.nodes.cluster, group: self.nodes.group };
        let mut opening = RequestStream::open(open_timeout::LONGEST, |requests| {
            Box::pin(
                self.nodes
                    .open_timeout
                    .limit(self.nodes.checked(&**endpoint, endpoint.query(open, requests))),
            )
        });
        loop {
            tokio::select! {
                biased;
                opened = &mut opening => return opened,
                () = runtime::sleep(TICK) => if self.waiting.expire() {
                    return Err(no_answer());
                }
            }
        }
    }
}

/// The reason why a stream sends no more queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The client must send some queries again.
    Again,
    /// There are no queries to send again. Possible reasons: the client prefers another node, the client is closed, or the stream was
    /// idle when it broke or timed out.
    Left,
}

/// A stream to one node.
struct Stream {
    waiting: Arc<Queue<PendingQuery>>,
    nodes: Arc<Nodes>,
    /// The value of `turn` that [`Nodes::preferred`] returned together with the node of this stream.
    turn: usize,
    messages: RequestStream<QueryRequest, QueryReply, Message>,
    pipeline: Pipeline,
    /// Bytes of queries in flight.
    bytes: usize,
    next_tick: Instant,
    /// The id of the message that has got the latest answer, and the time of that. Later messages may only be waiting for their turn.
    progress: (u64, Instant),
}

/// A message with queries that are still in flight.
struct Message {
    /// The queries in the order of the message. A query becomes `None` once it has its outcome.
    queries: Vec<Option<PendingQuery>>,
    left: usize,
    bytes: usize,
    sent: Instant,
    /// Time of the node's last reply about this message.
    last_reply: Instant,
    /// The longest [`PendingQuery::silence_max`] of the message's queries.
    silence_max: Duration,
    /// Whether the node has answered a part of the message.
    is_begun: bool,
    /// The earliest deadline of the message's queries. The query with this deadline may already have its answer.
    deadline: Instant,
}

impl Stream {
    /// Sends queued queries until the client switches to another node. Some queries may still be in flight at that time.
    async fn run(&mut self) -> End {
        loop {
            if let Err(end) = self.step(true).await {
                return end;
            }
        }
    }

    /// Waits for the answers to the queries in flight. Sends no new queries.
    async fn drain(mut self) {
        while self.messages.in_flight.values().any(Message::is_awaited) {
            // The client already uses another stream, so the reason why this stream ends does not matter.
            let _ = self.step(false).await;
        }
    }

    async fn step(&mut self, asks: bool) -> Result<(), End> {
        let now = Instant::now();
        if now >= self.next_tick {
            self.next_tick = now + TICK;
            self.tick(now)?;
        }
        let (is_free, until_tick) = (asks && self.is_free(now), now.until(self.next_tick));
        tokio::select! {
            biased;
            reply = self.messages.next_reply() => match reply {
                Ok(reply) => self.take(reply),
                Err(error) => Err(self.give_up(&error.to_string())),
            },
            () = self.waiting.wait_or_closed(), if is_free => {
                self.waiting.gather().await;
                if self.waiting.is_closed() || self.nodes.preferred().0 != self.turn {
                    return Err(End::Left);
                }
                self.send();
                Ok(())
            }
            () = runtime::sleep(if asks { self.pipeline.pause(until_tick) } else { until_tick }), if !self.messages.in_flight.is_empty() => Ok(()),
            () = runtime::sleep(IDLE_STREAM_TIMEOUT), if self.nodes.group != 0 && self.messages.in_flight.is_empty() => Err(End::Left),
        }
    }

    /// Whether another message may be sent.
    fn is_free(&mut self, now: Instant) -> bool {
        let has_room = self.pipeline.has_room(self.messages.in_flight.len(), || self.bytes);
        let fresh =
            self.messages.in_flight.values().rev().take_while(|message| message.sent.until(now) < TICK);
        self.messages.in_flight.len() < MESSAGES_MAX
            && self.bytes < IN_FLIGHT_BYTES_MAX
            && (has_room || fresh.filter(|message| !message.is_begun).count() < FRESH_MAX)
    }

    /// Sends queued queries as one message.
    fn send(&mut self) {
        let mut queries = self.waiting.take(MESSAGE_BYTES_MAX, MESSAGE_QUERIES_MAX);
        let Some(deadline) = queries.iter().map(|pending| pending.deadline).min() else { return };
        crate::sometimes!(queries.len() > 1, "several queries travel in one message");
        queries.sort_by_key(|pending| {
            (pending.confirm.is_none(), pending.confirm, grouping_index(pending), pending.deadline)
        });
        let now = Instant::now();
        let mut batch = BytesMut::with_capacity(queries.iter().map(PendingQuery::bytes).sum());
        for pending in &queries {
            push_query(&mut batch, &pending.query);
        }
        let (bytes, parts) = (batch.len(), parts(&queries, now));
        let silence_max = queries.iter().map(|pending| pending.silence_max).fold(SILENCE_MAX, Duration::max);
        let (left, queries) = (queries.len(), queries.into_iter().map(Some).collect());
        let message = Message {
            queries,
            left,
            bytes,
            sent: now,
            last_reply: now,
            silence_max,
            is_begun: false,
            deadline,
        };
        self.bytes += bytes;
        self.messages.send(message, |id, _| QueryRequest { id, parts, batch: batch.freeze() });
    }

    /// Handles a reply of the node.
    fn take(&mut self, reply: QueryReply) -> Result<(), End> {
        let Some(message) = self.messages.in_flight.get_mut(&reply.id) else { return Ok(()) };
        message.last_reply = Instant::now();
        let mut failed = Vec::new();
        for answers in reply.answers {
            message.is_begun = true;
            self.progress = (reply.id, message.last_reply);
            message.take(answers, &mut failed);
        }
        if message.left == 0 {
            self.pipeline.measure(message.sent);
            self.bytes -= message.bytes;
            self.messages.in_flight.remove(&reply.id);
        }
        if failed.is_empty() {
            return Ok(());
        }
        if self.nodes.is_single() {
            let may_retry =
                |pending: &PendingQuery| pending.failure.as_ref().is_some_and(|failure| failure.retry);
            let (again, over): (Vec<_>, Vec<_>) = failed.into_iter().partition(may_retry);
            over.into_iter().for_each(PendingQuery::give_up);
            return if again.is_empty() { Ok(()) } else { Err(self.leave(again)) };
        }
        // Queries usually fail because their deadline has passed. The reason may be that this node is cut off from the cluster. So send new
        // queries to another node.
        Err(self.leave(failed))
    }

    /// Returns an error to callers whose deadline has passed, and checks whether the node still responds.
    fn tick(&mut self, now: Instant) -> Result<(), End> {
        self.waiting.expire();
        let mut late = Vec::new();
        for message in self.messages.in_flight.values_mut() {
            message.take_late(now, &mut late);
        }
        let bytes = &mut self.bytes;
        self.messages.in_flight.retain(|_, message| {
            let stays = message.left > 0;
            *bytes -= if stays { 0 } else { message.bytes };
            stays
        });
        // A slow query also delays the later messages, so the longest limit applies to all of them.
        let messages = &mut self.messages.in_flight;
        let silence_max =
            messages.values().map(|message| message.silence_max).fold(SILENCE_MAX, Duration::max);
        let (answered, at) = self.progress;
        let is_queued = |id: u64| id > answered && at.until(now) <= silence_max;
        if messages.iter().any(|(id, message)| message.last_reply.until(now) > silence_max && !is_queued(*id))
        {
            crate::sometimes!("a client retries the queries of a silent node");
            for pending in messages.values_mut().flat_map(|message| &mut message.queries).flatten() {
                pending.silence_max = pending.silence_max.saturating_mul(2);
            }
            late.into_iter().for_each(PendingQuery::give_up);
            return Err(self.give_up("the node does not answer"));
        }
        if late.is_empty() {
            return Ok(());
        }
        late.into_iter().for_each(PendingQuery::give_up);
        Err(self.leave(Vec::new()))
    }

    /// Switches to the next node. Puts the queries from the list `again` back into the queue, so that the next node gets them.
    fn leave(&mut self, again: Vec<PendingQuery>) -> End {
        self.nodes.try_next(self.turn);
        if again.is_empty() {
            return End::Left;
        }
        self.waiting.put_back(again);
        End::Again
    }

    /// Ends a broken stream, and puts all its queries in flight back into the queue.
    fn give_up(&mut self, reason: &str) -> End {
        tracing::debug!(reason, "a client's stream of queries broke");
        self.bytes = 0;
        let failure = Failure::without_answer(reason);
        let messages = std::mem::take(&mut self.messages.in_flight);
        let mut left: Vec<PendingQuery> =
            messages.into_values().flat_map(|message| message.queries).flatten().collect();
        if left.is_empty() {
            // The stream broke while it was idle. The next query will show whether the node still answers.
            return End::Left;
        }
        crate::sometimes!("a stream breaks with queries in flight");
        left.iter_mut().for_each(|pending| pending.failure = Some(failure.clone()));
        self.leave(left)
    }
}

impl Message {
    /// Whether a caller still waits for a query in this message.
    fn is_awaited(&self) -> bool {
        self.queries.iter().flatten().any(|pending| !pending.is_forgotten())
    }

    /// Passes answers to their callers. Puts the queries that the node could not answer into the list `failed`.
    fn take(&mut self, answers: Answers, failed: &mut Vec<PendingQuery>) {
        let slots = self.queries.iter_mut().skip(answers.first as usize).take(answers.count as usize);
        match answers.outcome {
            QueryOutcome::Answered { index, answers } => {
                let mut answers = replies(answers);
                for slot in slots {
                    let answer = answers.next();
                    let Some(mut pending) = slot.take() else { continue };
                    self.left -= 1;
                    if let Some(answer) = answer {
                        pending.answer(index, answer);
                    } else {
                        pending.failure = Some(Failure::without_answer("the reply lacks some answers"));
                        failed.push(pending);
                    }
                }
            }
            QueryOutcome::Panicked { index } => {
                for pending in slots.filter_map(Option::take) {
                    self.left -= 1;
                    pending.panicked(index);
                }
            }
            QueryOutcome::Failed { reason, applied, retry } => {
                let failure = Failure { reason: reason.into(), applied: Some(applied), retry };
                for slot in slots {
                    let Some(mut pending) = slot.take() else { continue };
                    self.left -= 1;
                    pending.failure = Some(failure.clone());
                    failed.push(pending);
                }
            }
        }
    }

    /// Moves queries into the list `late` if their deadline passed at least [`GRACE`] ago.
    fn take_late(&mut self, now: Instant, late: &mut Vec<PendingQuery>) {
        if now < self.deadline + GRACE {
            return;
        }
        for slot in &mut self.queries {
            if let Some(mut pending) = slot.take_if(|pending| pending.deadline + GRACE <= now) {
                self.left -= 1;
                pending.failure = Some(Failure::without_answer("the node does not answer"));
                late.push(pending);
            }
        }
        let left = self.queries.iter().flatten().map(|pending| pending.deadline).min();
        self.deadline = left.unwrap_or(self.deadline);
    }
}

/// The log index by which queries are grouped. Quorum and lease reads see all committed records, so they do not need a log index.
fn grouping_index(pending: &PendingQuery) -> u64 {
    match pending.confirm {
        Some(Confirm::Quorum) | Some(Confirm::Lease) => 0,
        None => pending.at_least,
    }
}

/// Groups queries with the same freshness, the same log index and similar deadlines. The queries must be sorted by freshness, log index and
/// deadline.
fn parts(queries: &[PendingQuery], now: Instant) -> Vec<QueryPart> {
    let alike = |a: &PendingQuery, b: &PendingQuery| {
        a.confirm == b.confirm
            && grouping_index(a) == grouping_index(b)
            && a.deadline.until(b.deadline) <= DEADLINE_SPREAD_MAX
    };
    let mut parts = Vec::new();
    let mut rest = queries;
    while let Some(first) = rest.first() {
        let (these, others) = rest.split_at(rest.partition_point(|pending| alike(first, pending)));
        let latest = these.last().map_or(first.deadline, |last| last.deadline);
        parts.push(QueryPart {
            confirm: first.confirm,
            at_least: these.iter().map(|pending| pending.at_least).max().unwrap_or_default(),
            timeout_ms: millis(now.until(latest)),
            count: these.len() as u32,
        });
        rest = others;
    }
    parts
}
