//! The node's side of a stream of queries. One message holds many queries, and each query is answered as early as possible.
//!
//! All queries of a message that need the same freshness wait together:
//!
//! 1. If the queries need a read index, the node gets one for all of them ([`crate::read::read_index`]). The node asks for the read index
//!    only after the message has arrived.
//! 2. The node waits until the replica has applied the entry at the read index.
//! 3. A query can also name a minimum log index. The node answers each query as soon as the replica has reached the minimum of that query.
//!    So a query never waits for the minimum of another query.
//!
//! One job of the replica answers many queries from one state. Each job has limits ([`JobLimits`]). The remaining queries are
//! answered by further jobs. At most [`JOBS_MAX`] jobs are queued at a time. So the replica can apply new commands between two jobs, even
//! if there are many queries. A state on disk answers from views instead, on other threads, and
//! interrupts a query when its deadline has passed or its client is gone.
//!
//! While a message waits, the node sends the client a heartbeat at the interval [`HEARTBEAT_INTERVAL`]. So the client knows that the node
//! is still alive. The interval begins again with each new message.
//!
//! Waiting queries and unread answers use memory of the client's [`Account`]. If the account has too little memory left, the node refuses
//! new queries, and the client sends them again later.

pub(crate) mod by_reference;
mod shedding;
mod waiting;

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::join3;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tokio::sync::{Semaphore, mpsc};

use crate::format::query_batch::take_query;
use crate::monitoring::troubles::LookUp;
use crate::planted::{self, Bug};
use crate::ports::access::Rejection;
use crate::ports::budget::{Account, Reservation, held_until_sent};
use crate::ports::limits::{ITEM_BYTES, REQUEST_BYTES};
use crate::ports::runtime::lock;
use crate::ports::runtime::trace::{self, Point};
use crate::ports::runtime::{self, Instant, TimeLimit};
use crate::ports::transport::{
    Answers, Confirm, QueryOutcome, QueryReply, QueryRequest, Replies, TransportError, TransportResult,
};
use crate::read::read_index::ReadRounds;
use crate::replica::stop::Stop;
use crate::replica::{Ask, JobSize, Readable, Replica};
use crate::service::allowance::Allowance;
use crate::service::context::Context;
use crate::service::on_disk::live::Unanswered;
use shedding::{OVERLOADED, Shedding, Waited};
use waiting::{Part, PendingParts, parts};

#[cfg(all(test, not(madsim)))]
mod tests;

/// Interval between heartbeats for a message that waits.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of unread replies in a stream. When a stream has this number of unread replies, the node answers no further query of the
/// stream until the client reads a reply.
const AHEAD_MAX: usize = 16;

/// Limits of one job of the replica. When a job reaches one of these limits, it ends. But each job answers at least one query.
struct JobLimits {
    queries: u32,
    bytes: usize,
    time: Duration,
}

/// Maximum number of jobs that run or are queued on the replica. With two jobs, the second one can start as soon as the first one
/// ends. A command waits for two jobs at most.
const JOBS_MAX: usize = 2;

/// Number of jobs that read a state on disk at the same time.
const VIEWS_MAX: usize = 8;

/// A query on disk is interrupted this long after its deadline. So one with hardly any time left can
/// still finish, and its client, which waits a little longer, still learns the reason.
const OVERTIME: Duration = Duration::from_millis(20);

/// If a message has more queries than this, some of them share a view.
const VIEWS_OF_MESSAGE: u32 = 32;

/// With these limits, commands usually wait at most two milliseconds for queries. They wait longer only if a single query takes longer.
/// Even if the last answer has the maximum size, the reply still fits into a message.
const JOB_LIMITS: JobLimits = JobLimits { queries: 1024, bytes: 512 << 10, time: Duration::from_millis(1) };

/// Answers the queries of all streams of a node.
#[derive(Clone)]
pub(crate) struct QueryServer {
    pub(crate) replica: Arc<Replica>,
    pub(crate) reads: Arc<ReadRounds>,
    pub(crate) lease_reads: Arc<ReadRounds>,
    pub(crate) stop: Arc<Stop>,
    /// Tells why a query has waited in vain.
    pub(crate) troubles: LookUp,
    /// Permits for jobs of the replica. The task that asks first gets the first permit.
    jobs: Arc<Semaphore>,
    shedding: Arc<Shedding>,
}

impl QueryServer {
    pub(crate) fn new(
        replica: Arc<Replica>,
        reads: Arc<ReadRounds>,
        lease_reads: Arc<ReadRounds>,
        stop: Arc<Stop>,
        troubles: LookUp,
    ) -> Self {
        let jobs = Arc::new(Semaphore::new(if replica.store().is_some() { VIEWS_MAX } else { JOBS_MAX }));
        QueryServer { replica, reads, lease_reads, stop, troubles, jobs, shedding: Arc::default() }
    }

    /// Serves one stream until the client ends it or the node stops.
    pub(crate) fn serve(
        self,
        account: Account,
        requests: BoxStream<'static, QueryRequest>,
    ) -> Replies<QueryReply> {
        let (replies, outgoing) = mpsc::channel(AHEAD_MAX);
        let (stop, reason) = (self.stop.clone(), self.stop.clone());
        let stream = Stream { server: self, account, replies, waiting: Arc::default() };
        runtime::spawn(async move {
            // An error means that the client has disconnected.
            let _ = stream.receive_all(requests).await;
        });
        let stopped = async move {
            stop.until_refusal().await;
            crate::sometimes!("a node stops while it serves queries");
        };
        // A stopped node applies no more entries. The error tells the client to ask another node.
        let refusal = stream::iter([()]).filter_map(move |()| {
            let refusal = reason.refusal().map(|reason| Err(TransportError::refusal(reason.summary())));
            std::future::ready(refusal)
        });
        held_until_sent(outgoing).take_until(stopped).chain(refusal).boxed()
    }

    /// Waits until this replica has applied the log up to a read index.
    async fn catch_up(&self, raft_index: u64) {
        crate::sometimes!(
            self.replica.position().last.is_none_or(|last| last.raft_index < raft_index),
            "a read waits until its replica has applied what was committed"
        );
        if !planted::is(Bug::ReadBeforeApplied) {
            self.replica.wait_applied(raft_index).await;
        }
    }
}

/// What a query waits for.
#[derive(Clone, Copy)]
enum Awaited {
    ReadIndex,
    /// A majority has answered, and the replica must apply the log up to the read index.
    Replica,
    /// The log index that the query names.
    LogIndex,
}

impl Awaited {
    fn describe_timeout(self, at_least: u64) -> String {
        match self {
            Awaited::ReadIndex => "timed out before a majority of the members answered".to_owned(),
            Awaited::Replica => "timed out before this replica had applied the latest commands".to_owned(),
            Awaited::LogIndex => format!("timed out before this replica had applied log index {at_least}"),
        }
    }
}

/// The error for a client that has disconnected.
struct ClientGone;

/// A reply and its reserved memory. The memory is released when the reply is sent.
type Reply = (TransportResult<QueryReply>, Option<Reservation>);

/// One stream of queries.
struct Stream {
    server: QueryServer,
    account: Account,
    replies: mpsc::Sender<Reply>,
    /// The ids of the messages with unanswered queries.
    waiting: Arc<Mutex<BTreeSet<u64>>>,
}

impl Stream {
    async fn receive_all(self, mut requests: BoxStream<'static, QueryRequest>) -> Result<(), ClientGone> {
        while let Some(request) = self.with_heartbeats(requests.next()).await? {
            trace::mark(Point::RequestReceived, 0);
            let id = request.id;
            let message = Message {
                id,
                server: self.server.clone(),
                account: self.account.clone(),
                replies: self.replies.clone(),
            };
            let bytes = REQUEST_BYTES + request.batch.len() + request.parts.len() * ITEM_BYTES;
            let [quorum, lease, any] = match parts(request, Instant::now()) {
                Ok(parts) => parts,
                Err(reason) => {
                    self.server.replica.telemetry().reject(Rejection::Malformed, 1, reason);
                    let error = TransportError::Malformed(reason.to_owned());
                    return self.replies.send((Err(error), None)).await.map_err(|_| ClientGone);
                }
            };
            let Some(held) = self.account.hold(bytes) else {
                crate::sometimes!("a caller's queries exceed its memory");
                // One failure covers all parts. Otherwise the refusal would take the memory that the node lacks.
                let count = [quorum, lease, any].iter().flatten().map(|part| part.count).sum();
                let (reason, applied) = (self.account.refuse(), self.server.replica.reached());
                let outcome = QueryOutcome::Failed { reason, applied, retry: true };
                let refusal = QueryReply { id, answers: vec![Answers { first: 0, count, outcome }] };
                let sent = self.with_heartbeats(self.replies.send((Ok(refusal), None))).await?;
                sent.map_err(|_| ClientGone)?;
                continue;
            };
            lock(&self.waiting).insert(id);
            let waiting = self.waiting.clone();
            runtime::spawn(async move {
                let answered = join3(
                    message.answer_parts(Some(Confirm::Quorum), quorum),
                    message.answer_parts(Some(Confirm::Lease), lease),
                    message.answer_parts(None, any),
                );
                tokio::select! {
                    biased;
                    () = message.replies.closed() => {}
                    _ = answered => {}
                }
                lock(&waiting).remove(&id);
                drop(held);
            });
        }
        Ok(())
    }

    /// Waits for `future`, and meanwhile sends heartbeats for the messages with unanswered queries.
    async fn with_heartbeats<F: Future>(&self, future: F) -> Result<F::Output, ClientGone> {
        let mut future = pin!(future);
        loop {
            let waits = !lock(&self.waiting).is_empty();
            tokio::select! {
                biased;
                () = self.replies.closed() => return Err(ClientGone),
                output = &mut future => return Ok(output),
                () = runtime::sleep(HEARTBEAT_INTERVAL), if waits => self.send_heartbeats(),
            }
        }
    }

    fn send_heartbeats(&self) {
        for id in lock(&self.waiting).iter() {
            crate::sometimes!("a node sends a heartbeat for waiting queries");
            // If the channel is full, the client has unread replies and needs no heartbeat.
            let _ = self.replies.try_send((Ok(QueryReply { id: *id, answers: Vec::new() }), None));
        }
    }
}

/// One message of queries.
struct Message {
    id: u64,
    server: QueryServer,
    account: Account,
    replies: mpsc::Sender<Reply>,
}

impl Message {
    /// Answers the queries in `parts`, or tells the client why they cannot be answered.
    async fn answer_parts(&self, confirm: Option<Confirm>, parts: Vec<Part>) -> Result<(), ClientGone> {
        let Some(last) = parts.iter().map(|part| part.deadline).max() else { return Ok(()) };
        let mut waiting = PendingParts::new(parts);
        let QueryServer { replica, reads, lease_reads, .. } = &self.server;
        let reads = match confirm {
            Some(Confirm::Quorum) => Some(reads),
            Some(Confirm::Lease) => Some(lease_reads),
            None => None,
        };
        if let Some(reads) = reads {
            let raft_index =
                match self.wait_or_expire(Awaited::ReadIndex, &mut waiting, reads.read_index(last)).await? {
                    Some(Ok(raft_index)) => raft_index,
                    Some(Err(reason)) => {
                        let (all, reason) = (waiting.take_all(), (self.server.troubles)().explain(&reason));
                        return self.fail(all.map(|part| (part, reason.clone(), false)).collect()).await;
                    }
                    None => return Ok(()),
                };
            let catching_up = self.server.catch_up(raft_index);
            if self.wait_or_expire(Awaited::Replica, &mut waiting, catching_up).await?.is_none() {
                return Ok(());
            }
        }
        loop {
            let reached = if planted::is(Bug::IgnoreAtLeast) { u64::MAX } else { replica.reached() };
            let mut ready = waiting.take_ready(reached);
            if confirm.is_some() {
                ready.iter_mut().for_each(|part| part.at_least = reached);
            }
            crate::sometimes!(
                !ready.is_empty() && waiting.lowest_index().is_some(),
                "some queries of a message are answered early"
            );
            self.answer(ready).await?;
            let Some(lowest) = waiting.lowest_index() else { return Ok(()) };
            crate::sometimes!("a read waits for the log index that it asks for");
            if self
                .wait_or_expire(Awaited::LogIndex, &mut waiting, replica.wait_reached(lowest))
                .await?
                .is_none()
            {
                return Ok(());
            }
        }
    }

    /// Waits for `ready`. If the deadline of a part passes before `ready` completes, tells the client that this part has timed out. Returns
    /// `None` if all parts have timed out.
    async fn wait_or_expire<F: Future>(
        &self,
        awaited: Awaited,
        waiting: &mut PendingParts,
        ready: F,
    ) -> Result<Option<F::Output>, ClientGone> {
        let mut ready = pin!(ready);
        while let Some(next) = waiting.next_deadline() {
            if let Ok(output) = runtime::timeout(Instant::now().until(next), &mut ready).await {
                return Ok(Some(output));
            }
            let troubles = (self.server.troubles)();
            let late = waiting.take_late(Instant::now()).into_iter().map(|part| {
                let reason = troubles.explain(&awaited.describe_timeout(part.at_least));
                // If the client has asked for a longer timeout than a node allows, the client may send the query again.
                let retry = part.is_cut_short;
                (part, reason, retry)
            });
            self.fail(late.collect()).await?;
        }
        Ok(None)
    }

    /// Tells the client that the queries in `parts` have failed. For each part, the client gets the reason, and learns whether a retry may
    /// help.
    async fn fail(&self, parts: Vec<(Part, String, bool)>) -> Result<(), ClientGone> {
        if parts.is_empty() {
            return Ok(());
        }
        let applied = self.server.replica.reached();
        let failed = |(part, reason, retry): (Part, String, bool)| Answers {
            first: part.first,
            count: part.count,
            outcome: QueryOutcome::Failed { reason, applied, retry },
        };
        let answers = parts.into_iter().map(failed).collect();
        self.replies.send(self.held_failures(answers)).await.map_err(|_| ClientGone)
    }

    /// Builds a reply of failures, and reserves memory for it even beyond the limit. The node then refuses the client's next messages.
    fn held_failures(&self, answers: Vec<Answers>) -> Reply {
        let held = self.account.hold_unchecked(answers.iter().map(bytes_of).sum());
        (Ok(QueryReply { id: self.id, answers }), Some(held))
    }

    /// Answers the queries in `parts`. On disk, they run side by side, so that a slow one delays no other.
    async fn answer(&self, parts: Vec<Part>) -> Result<(), ClientGone> {
        if let Some(reason) = self.server.replica.reason_not_to_read() {
            return self.fail(parts.into_iter().map(|part| (part, reason.to_owned(), false)).collect()).await;
        }
        if self.server.replica.store().is_none() {
            return self.answer_in_turn(parts).await;
        }
        let each = parts.iter().map(|part| part.count).sum::<u32>().div_ceil(VIEWS_OF_MESSAGE);
        let pieces: Vec<_> = parts.into_iter().flat_map(|part| part.split(each)).map(Ok).collect();
        stream::iter(pieces)
            .try_for_each_concurrent(VIEWS_MAX, |piece| self.answer_in_turn(vec![piece]))
            .await
    }

    /// If necessary, uses several jobs of the replica.
    async fn answer_in_turn(&self, parts: Vec<Part>) -> Result<(), ClientGone> {
        let parts: Arc<[Part]> = parts.into();
        let mut cursor = Cursor::default();
        let queries = parts.iter().map(|part| u64::from(part.count)).sum();
        let size = JobSize::of(queries, parts.iter().map(|part| part.batch.len() as u64).sum());
        let at_least = parts.iter().map(|part| part.at_least).max().unwrap_or(0);
        let begun = Instant::now();
        let mut waited = Waited::default();
        while cursor.part < parts.len() {
            let room = self
                .server
                .shedding
                .wait(self.replies.reserve(), &mut waited)
                .await
                .map_err(|_| ClientGone)?;
            let job_parts = parts.clone();
            let Part { deadline, is_cut_short, .. } = parts[cursor.part];
            let turn = self.server.jobs.clone().acquire_owned();
            let admitting = self.server.shedding.admit(turn, &mut waited, begun.until(deadline));
            let answering = async move {
                let permit = admitting.await.ok_or_else(|| (OVERLOADED.to_owned(), is_cut_short))?;
                let job = move |mut state: Readable<'_>, context: &Context| {
                    let _permit = permit;
                    let ask: Ask<'_> = &mut |query, answers| state.query(context, query, answers);
                    answer_queries(ask, context.index(), &job_parts, cursor)
                };
                self.server
                    .replica
                    .read(size, at_least, job)
                    .await
                    .map_err(|stopped| (stopped.summary().to_owned(), false))
            };
            let timed_out = || (self.server.troubles)().explain("timed out while the query ran");
            let result = match self.server.replica.store() {
                None => answering.await,
                Some(_) => runtime::timeout(Instant::now().until(deadline + OVERTIME), answering)
                    .await
                    .unwrap_or_else(|_| Err((timed_out(), is_cut_short))),
            };
            match result {
                Ok((answers, next)) => {
                    trace::mark(Point::ReplySent, 0);
                    room.send(self.held(answers));
                    cursor = next;
                }
                Err((reason, retry)) => {
                    drop(room);
                    let left = parts[cursor.part..].iter().enumerate().map(|(nth, part)| {
                        let answered = if nth == 0 { cursor.query } else { 0 };
                        let (first, count) = (part.first + answered, part.count - answered);
                        (Part { first, count, ..part.clone() }, reason.clone(), retry)
                    });
                    return self.fail(left.collect()).await;
                }
            }
        }
        Ok(())
    }

    /// Builds the reply, and reserves memory for it on the client's account until the reply is sent. If the account has too little memory
    /// left, the reply contains an error instead of the answers.
    fn held(&self, mut answers: Vec<Answers>) -> Reply {
        if let Some(held) = self.account.hold(answers.iter().map(bytes_of).sum()) {
            return (Ok(QueryReply { id: self.id, answers }), Some(held));
        }
        crate::sometimes!("a node holds no more answers for a sender that does not read them");
        let (busy, applied) = (self.account.refuse(), self.server.replica.applied_index());
        for answers in &mut answers {
            answers.outcome = QueryOutcome::Failed { reason: busy.clone(), applied, retry: true };
        }
        self.held_failures(answers)
    }
}

fn bytes_of(answers: &Answers) -> usize {
    match &answers.outcome {
        QueryOutcome::Answered { answers, .. } => ITEM_BYTES + answers.len(),
        QueryOutcome::Failed { reason, .. } => ITEM_BYTES + reason.len(),
        QueryOutcome::Panicked { .. } => ITEM_BYTES,
    }
}

/// The position of the next query to answer.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    /// Index of the part that contains the next query.
    part: usize,
    /// `query` is the number of queries in this part that are already answered. `byte` is the total size of these queries.
    query: u32,
    byte: usize,
}

/// Answers queries from the current state. Starts at `cursor`, and stops at [`JOB_LIMITS`]. Returns the answers and the new cursor.
fn answer_queries(ask: Ask<'_>, index: u64, parts: &[Part], mut cursor: Cursor) -> (Vec<Answers>, Cursor) {
    let mut limit = TimeLimit::new(JOB_LIMITS.time);
    let (mut count, mut bytes) = (0, 0);
    // Each group holds the answers to consecutive queries: the position of the first query, the number of queries, and the answers.
    let mut groups: Vec<(u32, u32, BytesMut)> = Vec::new();
    // A failure may have ended the view, so the remaining queries get a new one.
    let mut has_failed = false;
    let mut unanswered = Vec::new();
    'parts: while let Some(part) = parts.get(cursor.part) {
        let mut rest = part.batch.slice(cursor.byte..);
        while cursor.query < part.count {
            if count > 0
                && (has_failed || count >= JOB_LIMITS.queries || bytes >= JOB_LIMITS.bytes || limit.is_over())
            {
                crate::sometimes!("a message of queries takes several jobs");
                cursor.byte = part.batch.len() - rest.len();
                break 'parts;
            }
            let at = part.first + cursor.query;
            if groups.last().is_none_or(|(first, count, _)| first + count != at) {
                groups.push((at, 0, BytesMut::new()));
            }
            let Some((_, group_count, answers)) = groups.last_mut() else { break 'parts };
            let query = take_query(&mut rest).expect("the number of queries was checked on arrival");
            let before = answers.len();
            let result = ask(&query, answers);
            has_failed = matches!(result, Err(Unanswered::Damage | Unanswered::Aborted(_)));
            match result {
                Ok(()) => *group_count += 1,
                Err(Unanswered::Interrupted) => break 'parts,
                Err(Unanswered::Damage) => {
                    let reason = "this replica's store is damaged, and waits for its repair".to_owned();
                    unanswered.push((at, QueryOutcome::Failed { reason, applied: index, retry: true }));
                }
                Err(Unanswered::Aborted(error)) => {
                    crate::throttled!(warn, index, %error, "the store has ended a query; the node continues");
                    // Another node would only exceed the same limit, but it may have a better disk.
                    let outcome = match Allowance::is_exceeded(&error) {
                        true => QueryOutcome::Panicked { index },
                        false => QueryOutcome::Failed {
                            reason: "this replica cannot read its store".to_owned(),
                            applied: index,
                            retry: false,
                        },
                    };
                    unanswered.push((at, outcome));
                }
                Err(Unanswered::Failed(panic)) => {
                    crate::throttled!(
                        error, index, %panic,
                        "the state machine panicked on a query; the caller gets an error, and the node continues"
                    );
                    unanswered.push((at, QueryOutcome::Panicked { index }));
                }
            }
            bytes += answers.len() - before;
            count += 1;
            cursor.query += 1;
        }
        cursor = Cursor { part: cursor.part + 1, query: 0, byte: 0 };
    }
    // A group is empty if its first query panicked.
    groups.retain(|(_, count, _)| *count > 0);
    let answered = |(first, count, answers): (u32, u32, BytesMut)| Answers {
        first,
        count,
        outcome: QueryOutcome::Answered { index, answers: answers.freeze() },
    };
    let failed = |(first, outcome)| Answers { first, count: 1, outcome };
    (groups.into_iter().map(answered).chain(unanswered.into_iter().map(failed)).collect(), cursor)
}
