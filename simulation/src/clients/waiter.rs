//! A client that waits for the event of a future record, and notices if its wake-up is lost.
//!
//! The wrapper's events follow from the log index, so the client knows their keys in advance. No other record has such a key, so no later
//! event can hide a lost one.
//!
//! During faults, no time limit tells a lost wake-up from a slow node. So a *witness* waits on a key that all events have, through the
//! same client. A client hears of events in the order of the log. Once the witness is woken for a later record, the waiter must be awake.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lovebird_core::client::Client;
use lovebird_core::error::QueryError;
use lovebird_core::ports::runtime;

use crate::check::{Checker, Invariant};
use crate::plan::Rng;
use crate::service::{Answer, Query, StampEvent, Subject, faults};

/// The client's timeout.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A waiter that is awake needs at most three timeouts for its answer or its error.
const AWAKE_MAX: Duration = Duration::from_secs(4);

/// The client gives up a record that does not come.
const PATIENCE: Duration = Duration::from_secs(10);

pub(super) struct Waiter<S: Subject> {
    pub(super) id: u64,
    pub(super) client: Client<S::Service>,
    pub(super) checker: Checker,
    pub(super) stop: Arc<AtomicBool>,
    pub(super) rng: Rng,
}

impl<S: Subject> Waiter<S> {
    pub(super) async fn run(mut self) {
        self.client = self.client.with_timeout(TIMEOUT);
        // The simulator knows no keys of the user's events.
        while !faults::emits_user_events() {
            runtime::sleep(Duration::from_millis(self.rng.between(50, 1500))).await;
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            let Some((index, event)) = self.checker.future_event(self.rng.below(12)) else { continue };
            tokio::select! {
                biased;
                () = self.wait(index, event) => {}
                () = self.witness(index) => self.checker.on_lost_wake_up(self.id, index, event),
                () = runtime::sleep(PATIENCE) => {}
            }
        }
    }

    async fn wait(&self, index: u64, event: u64) {
        let observed = self.checker.highest_observed();
        let has_record =
            |answer: &Answer<_>| matches!(answer, Answer::Digest(reached, _) if *reached >= index);
        match self.client.wait(&event.to_string(), Query::Digest, has_record).await.map(|found| found.answer)
        {
            Ok(Answer::Digest(reached, digest)) => {
                self.checker.on_wake_up(self.id, observed, reached, digest)
            }
            Err(error) if error.is_retryable() => {}
            Ok(_) => unreachable!("only a digest meets the condition"),
            Err(error) => self.checker.violation(Invariant::Waiters, format!("client {}: {error}", self.id)),
        }
    }

    /// Returns some time after the client has surely heard of the record `index`.
    async fn witness(&self, index: u64) {
        let heard = async {
            let mut witness = self.client.waiter(StampEvent::ANY, Query::Digest).await?;
            while witness.next().await?.index < index {}
            // The first of these wake-ups may come from a poll that began before the waiter did.
            witness.next().await?;
            witness.next().await?;
            Ok::<_, QueryError>(())
        };
        match heard.await {
            Ok(()) => runtime::sleep(AWAKE_MAX).await,
            Err(_) => std::future::pending().await,
        }
    }
}
