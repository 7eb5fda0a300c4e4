//! The task that asks a node for the events of all keys on a client's board, with one call at a time.

use std::sync::Arc;
use std::time::Duration;

use super::board::Board;
use crate::client::{Denials, Nodes};
use crate::error::{Cause, QueryError};
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::events::{EventNews, EventPoll, KeyHash};
use crate::ports::transport::refusal::Code;
use crate::ports::transport::request_stream::no_answer;
use crate::ports::transport::{Endpoint, TransportError, TransportResult, calls};

/// A node answers a poll within two seconds. After this time, the client asks another node.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Pause after a poll that has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A service may change an answer without an event. So waiters query again at this interval, if the log has grown.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Poller {
    board: Arc<Board>,
    nodes: Arc<Nodes>,
    /// See [`EventPoll::origin`]. `None` at first, and after a failure.
    origin: Option<u64>,
    /// The board knows what has happened to its keys up to this record.
    index: u64,
    rechecked: Instant,
    denials: Denials,
    /// The nodes whose build cannot serve waiters, since the last success.
    unable: Vec<Arc<dyn Endpoint>>,
    is_done: bool,
}

impl Poller {
    pub(super) fn new(board: Arc<Board>, nodes: Arc<Nodes>) -> Self {
        let (origin, index, denials, unable, is_done) = Default::default();
        Poller { board, nodes, origin, index, rechecked: Instant::now(), denials, unable, is_done }
    }

    /// Polls until nobody waits.
    pub(super) async fn run(mut self) {
        loop {
            let keys_added = self.board.key_added.count();
            let Some(keys) = self.board.begin_poll() else { break };
            let (turn, node) = self.nodes.preferred();
            let outcome = tokio::select! {
                biased;
                outcome = self.poll(&*node, keys) => outcome,
                () = self.board.key_added.after(keys_added), if self.origin.is_some() => continue,
            };
            match outcome {
                Ok((origin, news)) => self.take(origin, &news),
                Err(error) => {
                    crate::sometimes!("a poll for events fails, and the waiters go on at another node");
                    tracing::debug!(%error, "waiters go on at another node");
                    let error = self.judge(&node, &error);
                    self.board.fail(error);
                    // The node's state may have been wrong, so its log indexes prove nothing.
                    self.origin = None;
                    self.nodes.try_next(turn);
                    runtime::sleep(RETRY_INTERVAL).await;
                }
            }
            runtime::yield_if_busy().await;
        }
        self.is_done = true;
    }

    async fn poll(
        &self,
        node: &dyn Endpoint,
        keys: Option<Vec<KeyHash>>,
    ) -> TransportResult<(u64, EventNews)> {
        let Poller { nodes, origin, index, .. } = self;
        let poll = EventPoll { cluster: nodes.cluster.0, origin: *origin, after: *index, keys };
        let call = calls::poll_events(node, nodes.group, poll);
        match origin {
            // The origin in the answer shows whether the node means the same group.
            Some(_) => runtime::timeout(SILENCE_MAX, call).await.unwrap_or_else(|_| Err(no_answer())),
            None => nodes.open_timeout.limit(nodes.checked(node, call)).await,
        }
    }

    fn take(&mut self, origin: u64, news: &EventNews) {
        if self.origin.is_none() {
            (self.origin, self.index, self.rechecked) = (Some(origin), news.index, Instant::now());
            self.denials.clear();
            self.unable.clear();
            return self.board.begin_epoch();
        }
        if self.origin != Some(origin) {
            return self.origin = None;
        }
        if self.board.hear(news) {
            self.index = self.index.max(news.index);
        }
        if self.rechecked.until(Instant::now()) >= RECHECK_INTERVAL {
            self.rechecked = Instant::now();
            self.board.doubt_up_to(self.index);
        }
    }

    /// The error for the waiters. It is temporary while another node may serve them.
    fn judge(&mut self, node: &Arc<dyn Endpoint>, error: &TransportError) -> QueryError {
        if let Some(reason) = self.nodes.ended() {
            return unavailable(reason.to_owned(), Cause::Closed);
        }
        if self.denials.are_final(&self.nodes, node, error) {
            return unavailable(error.to_string(), Cause::Denied);
        }
        if !matches!(error, TransportError::Refused(refusal) if refusal.code == Code::UnknownCall) {
            return unavailable(format!("no node serves this waiter: {error}"), Cause::Temporary);
        }
        self.unable.retain(|other| !Arc::ptr_eq(other, node));
        self.unable.push(node.clone());
        let is_unable = |node| self.unable.iter().any(|other| Arc::ptr_eq(other, node));
        let is_final = self.nodes.distinct().iter().all(|(_, node)| is_unable(node));
        let reason = "no node serves this waiter: a node needs a release after 0.2.4, and a build whose service sets `EVENTS`";
        unavailable(reason.to_owned(), if is_final { Cause::Refused } else { Cause::Temporary })
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        if !self.is_done {
            let reason = "the runtime that this client was made in has ended: create a new client";
            self.board.fail(unavailable(reason.to_owned(), Cause::Closed));
        }
    }
}

pub(super) fn unavailable(reason: String, cause: Cause) -> QueryError {
    QueryError::Unavailable { reason, cause, applied: None }
}
