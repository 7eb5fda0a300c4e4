//! A stream of appends to one follower.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use openraft::RPCTypes;
use openraft::entry::RaftEntry;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::sync::Notify;

use super::Connection;
use crate::format::entry::EntryId;
use crate::planted::{self, Bug};
use crate::ports::runtime::Instant;
use crate::ports::runtime::lock;
use crate::ports::runtime::trace::{self, Point};
use crate::ports::transport::{AppendReply, AppendRequest, Replies, TransportError};
use crate::raft::log::LastDurable;
use crate::raft::log_time::LogClock;
use crate::raft::types::{LogEntry, Types, from_log_id, from_raft_vote, to_log_id, to_raft_vote};

pub(super) fn to_append_request(
    request: AppendEntriesRequest<Types>,
    clock: &LogClock,
    durable: &LastDurable,
    asks_for_lease: bool,
) -> AppendRequest {
    let vote = from_raft_vote(&request.vote);
    AppendRequest {
        vote,
        previous: request.prev_log_id.map(from_log_id),
        entries: request.entries.into_iter().map(|entry| entry.into_entry()).collect(),
        committed: request.leader_commit.map(from_log_id),
        acknowledged: None,
        // This field may only contain an entry of the current term. The log may already have dropped entries of earlier terms, even if they
        // were durable.
        held: durable.last().filter(|last| last.term == vote.term),
        log_time_ns: clock.now(vote.term),
        asks_for_lease,
    }
}

fn to_append_result(reply: AppendReply) -> AppendResult<Types> {
    match reply {
        AppendReply::Accepted(id) => Ok(id.map(to_log_id)),
        AppendReply::Conflict(id) => Err(AppendError::Conflict { log_id: to_log_id(id), hint: None }),
        AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(to_raft_vote(vote))),
    }
}

/// The requests sent on an append stream.
#[derive(Debug, Default)]
pub(super) struct SentAppends {
    /// Number of requests, plus one as soon as the request stream has ended.
    requests: AtomicU64,
    /// Whether an idle stream waits for the next request.
    is_awaited: AtomicBool,
    counted: Notify,
    /// The leader's term; 0 before the first request. All requests have the same term.
    pub(super) term: AtomicU64,
    /// The requests that have no reply yet.
    in_flight: Mutex<VecDeque<InFlight>>,
    /// The raft index at which the latest request ends.
    end: AtomicU64,
}

/// A request that has no reply yet.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    at: Instant,
    bytes: usize,
    /// `previous` is the entry before the first entry of the request, and `last` is the last entry of the request.
    previous: Option<EntryId>,
    last: Option<EntryId>,
    committed: Option<EntryId>,
    asks_for_lease: bool,
}

impl InFlight {
    /// Whether an honest follower could send this reply to the request.
    fn allows(&self, reply: &AppendReply) -> bool {
        match reply {
            AppendReply::Accepted(upto) => (self.previous..=self.last).contains(upto),
            AppendReply::Conflict(at) => self.previous == Some(*at),
            AppendReply::HigherVote(_) => true,
        }
    }
}

impl SentAppends {
    /// Called before a request is sent. Stores the request until its reply arrives.
    pub(super) fn begin(&self, request: &AppendEntriesRequest<Types>, asks_for_lease: bool) {
        let previous = request.prev_log_id.map(from_log_id);
        let last = request.entries.last().map(|entry| from_log_id(entry.log_id())).or(previous);
        if let Some(entry) = request.entries.last() {
            trace::mark(Point::AppendSent, entry.index());
        }
        let bytes = request.entries.iter().map(LogEntry::encoded_bytes).sum();
        let committed = request.leader_commit.map(from_log_id);
        self.end.store(last.map_or(0, |last| last.raft_index), Ordering::Relaxed);
        let request = InFlight { at: Instant::now(), bytes, previous, last, committed, asks_for_lease };
        lock(&self.in_flight).push_back(request);
    }

    /// Counts a request, or the end of the requests. Returns the number before it.
    pub(super) fn count(&self) -> u64 {
        let before = self.requests.fetch_add(1, Ordering::SeqCst);
        if self.is_awaited.load(Ordering::SeqCst) {
            self.counted.notify_one();
        }
        before
    }

    /// Waits until more than `count` requests were sent.
    async fn more_than(&self, count: u64) {
        self.is_awaited.store(true, Ordering::SeqCst);
        while self.requests.load(Ordering::SeqCst) <= count {
            self.counted.notified().await;
        }
        self.is_awaited.store(false, Ordering::SeqCst);
    }

    /// The raft index of the entry before the oldest one that has no reply yet. `None` if no entry is in flight.
    fn before_unanswered_entries(&self) -> Option<u64> {
        let in_flight = lock(&self.in_flight);
        let oldest = in_flight.iter().find(|request| request.bytes > 0)?;
        Some(oldest.previous.map_or(0, |previous| previous.raft_index))
    }

    /// `None` before the first request.
    fn end(&self) -> Option<u64> {
        (self.requests.load(Ordering::SeqCst) > 0).then(|| self.end.load(Ordering::Relaxed))
    }

    /// Returns the request that the next reply answers.
    fn answered(&self) -> Option<InFlight> {
        lock(&self.in_flight).pop_front()
    }
}

/// An append stream that its peer has accepted. The stream fails with a timeout if requests are in flight and no reply arrives in time.
pub(super) struct AppendStream {
    replies: Replies<AppendReply>,
    sent: Arc<SentAppends>,
    received: u64,
    ended: bool,
}

impl AppendStream {
    pub(super) fn new(replies: Replies<AppendReply>, sent: Arc<SentAppends>) -> Self {
        AppendStream { replies, sent, received: 0, ended: false }
    }

    pub(super) fn into_replies(
        self,
        connection: &Connection,
    ) -> BoxStream<'_, Result<AppendResult<Types>, RPCError<Types>>> {
        stream::unfold(self, move |mut stream| async move {
            let (node, sent) = (connection.target.node, stream.sent.clone());
            // openraft postpones each purge for the entries that it is sending. Only an error makes it let go of them.
            let refusal = tokio::select! {
                biased;
                // On a slow link, the next reply may take minutes.
                () = connection.follower.until_too_far_behind(|| sent.before_unanswered_entries(), || sent.end()) => {
                    crate::throttled!(warn, node, "a follower is too slow for the writes, or its disk is full: it needs a snapshot instead");
                    format!("node {node} is too far behind")
                }
                reply = stream.next(connection) => match reply {
                    Some(reply) => return Some((reply, stream)),
                    None if sent.before_unanswered_entries().is_none() => return None,
                    // A full follower ends the stream without an answer.
                    None => {
                        connection.follower.stall();
                        format!("node {node} takes no entries")
                    }
                },
            };
            stream.ended = true;
            lock(&sent.in_flight).clear();
            Some((Err(connection.error(TransportError::refusal(refusal))), stream))
        })
        .boxed()
    }

    pub(super) async fn next(
        &mut self,
        connection: &Connection,
    ) -> Option<Result<AppendResult<Types>, RPCError<Types>>> {
        let next = self.wait(connection).await;
        if matches!(next, Some(Err(_))) {
            connection.follower.suspect(true);
        }
        next
    }

    async fn wait(
        &mut self,
        connection: &Connection,
    ) -> Option<Result<AppendResult<Types>, RPCError<Types>>> {
        let stall = connection.stall;
        let mut is_idle = false;
        while !self.ended {
            // An idle stream needs no timer. Otherwise each sleeping group would wake a core once a second.
            let mut early = None;
            if std::mem::take(&mut is_idle) {
                tokio::select! {
                    biased;
                    reply = self.replies.next() => early = Some(reply),
                    () = self.sent.more_than(self.received) => {}
                }
            }
            let in_flight = self.sent.requests.load(Ordering::Relaxed) > self.received;
            let bytes = lock(&self.sent.in_flight).front().map_or(0, |request| request.bytes);
            let reply = match early {
                Some(reply) => Ok(reply),
                None => connection.reply_to(bytes, self.replies.next()).await,
            };
            match reply {
                Ok(Some(Ok(reply))) => {
                    self.received += 1;
                    connection.link.note_reply();
                    let checked = self.check(connection, reply);
                    self.ended = checked.is_err();
                    return Some(checked.map(to_append_result));
                }
                Ok(Some(Err(error))) => {
                    self.ended = true;
                    return Some(Err(connection.error(error)));
                }
                Ok(None) => self.ended = true,
                Err(_) if in_flight && !planted::is(Bug::WaitForever) => {
                    crate::sometimes!("an append stream times out");
                    self.ended = true;
                    return Some(Err(connection.timeout(RPCTypes::AppendEntries, stall)));
                }
                Err(_) => is_idle = true,
            }
        }
        None
    }

    /// Checks a reply, and stores the entry that the follower has acknowledged. Fails if the follower reports a conflict with an entry that
    /// it has already acknowledged.
    fn check(&self, connection: &Connection, reply: AppendReply) -> Result<AppendReply, RPCError<Types>> {
        let Connection { follower, target, .. } = connection;
        let term = self.sent.term.load(Ordering::Relaxed);
        match self.sent.answered() {
            Some(request) if request.allows(&reply) => {
                if !matches!(reply, AppendReply::HigherVote(_)) {
                    follower.answer(term, request.at, request.asks_for_lease);
                }
                if let AppendReply::Accepted(upto) = reply {
                    follower.inform(term, request.committed.min(upto), request.at);
                    if let Some(last) = upto.filter(|_| request.bytes > 0) {
                        connection.runner.finish(last.raft_index, request.at);
                    }
                }
            }
            // openraft must not get this reply. Otherwise openraft could commit entries that no majority has.
            _ => {
                let text = format!("{target} has sent the reply {reply:?}, which does not fit the request");
                return Err(connection.error(TransportError::refusal(text)));
            }
        }
        match reply {
            AppendReply::Accepted(Some(last)) => {
                trace::mark(Point::AcknowledgementReceived, last.raft_index);
                follower.acknowledge(term, last);
            }
            AppendReply::Conflict(at)
                if follower.acknowledged(term).is_some_and(|last| at.raft_index <= last.raft_index) =>
            {
                crate::throttled!(
                    error,
                    node = target.node,
                    entry = %at,
                    "a follower lacks an entry that it has acknowledged: its data directory is an older copy. Start it on its real \
                     one. If that is lost, move the copy aside, and use --replace (`NodeBuilder::replace`)"
                );
                let text = format!("{target} lacks the entry {at}, which it has acknowledged");
                return Err(connection.error(TransportError::refusal(text)));
            }
            AppendReply::HigherVote(vote) => {
                return connection.check_term(term, vote).map(AppendReply::HigherVote);
            }
            AppendReply::Accepted(None) | AppendReply::Conflict(_) => {}
        }
        Ok(reply)
    }
}
