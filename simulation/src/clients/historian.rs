//! A client that looks at the past. It reads past states, and follows replies and events from a past record on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use lovebird_core::client::Client;
use lovebird_core::error::{Cause, QueryError, SubscribeError};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;

use crate::check::{Checker, Invariant, ReceivedOutput};
use crate::plan::Rng;
use crate::service::{Answer, Query, StampEvent, Subject, encode, faults, nanos};

/// Timeout for one answer or output.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The client begins at most this many records before the end of the log. Some nodes keep that many, and others do not.
const REACH: u64 = 120;

pub(super) struct Historian<S: Subject> {
    pub(super) id: u64,
    pub(super) client: Client<S::Service>,
    pub(super) checker: Checker,
    pub(super) stop: Arc<AtomicBool>,
    pub(super) rng: Rng,
    /// Whether the plan may damage the disks of all nodes that this client knows. Then no node may be able to replay a record.
    pub(super) may_lose_all: bool,
}

impl<S: Subject> Historian<S> {
    pub(super) async fn run(mut self) {
        while !self.stop.load(Ordering::Relaxed) {
            runtime::sleep(Duration::from_millis(self.rng.between(200, 3000))).await;
            let index = self.checker.highest_observed().saturating_sub(self.rng.below(REACH));
            // Only the user's feeds know the type of the user's events.
            if self.rng.coin_flip() || faults::emits_user_events() {
                self.read_around(index).await
            } else if self.rng.once_in(3) {
                self.follow_key(index + 1).await
            } else {
                self.follow(index + 1).await
            }
        }
    }

    /// Reads a state, and then some of its neighbours.
    async fn read_around(&mut self, mut index: u64) {
        for _ in 0..4 {
            match self.client.with_timeout(TIMEOUT).query(Query::Digest, Read::AsOf(index)).await {
                Ok(answered) => match answered.answer {
                    Answer::Digest(found, digest) if answered.index == index => {
                        self.checker.on_past_state(self.id, index, found, digest);
                    }
                    _ => return self.violation("got the answer to another query"),
                },
                Err(QueryError::NotKept { first, .. }) => {
                    return self.checker.on_past_not_kept(self.id, index, first);
                }
                Err(QueryError::Unavailable { .. }) => return,
                Err(error) => return self.violation(&error.to_string()),
            }
            index = (index + 3).saturating_sub(self.rng.below(12));
        }
    }

    /// Follows the outputs, often until they come from the live replica.
    async fn follow(&mut self, first: u64) {
        let mut outputs = self.client.outputs::<u64>(first);
        for next in first..first + self.rng.below(2 * REACH) {
            let output = match runtime::timeout(TIMEOUT, outputs.next()).await {
                Ok(Ok(output)) => output,
                Ok(Err(SubscribeError::Purged { first, .. })) => {
                    return self.checker.on_past_not_kept(self.id, next, first);
                }
                Ok(Err(SubscribeError::Ended { cause: Cause::Refused, .. })) if self.may_lose_all => return,
                Ok(Err(error)) => return self.violation(&error.to_string()),
                Err(_) => return,
            };
            let received = ReceivedOutput {
                index: output.index,
                term: output.term,
                time: nanos(output.time),
                command: output.command.as_ref().map_or_else(Bytes::new, encode::<S::Service>),
                reply: output.reply.as_ref().map_or_else(Bytes::new, encode::<S::Service>),
                events: output.events,
            };
            self.checker.on_output(self.id, next, &received);
        }
    }

    /// Follows the events of one key.
    async fn follow_key(&mut self, mut next: u64) {
        let key = StampEvent::class_of(self.rng.below(100));
        let mut reader = self.client.events::<StampEvent>(next).of_key(&key);
        for _ in 0..self.rng.below(REACH / 2) {
            let emitted = match runtime::timeout(TIMEOUT, reader.next()).await {
                Ok(Ok(emitted)) => emitted,
                Ok(Err(SubscribeError::Purged { next, first })) => {
                    return self.checker.on_past_not_kept(self.id, next, first);
                }
                Ok(Err(SubscribeError::Ended { cause: Cause::Refused, .. })) if self.may_lose_all => return,
                Ok(Err(error)) => return self.violation(&error.to_string()),
                Err(_) => return,
            };
            self.checker.on_events_of_key(self.id, &key, next, (emitted.index, emitted.events));
            next = emitted.index + 1;
        }
    }

    fn violation(&self, text: &str) {
        self.checker.violation(Invariant::History, format!("client {}, in the past: {text}", self.id));
    }
}
