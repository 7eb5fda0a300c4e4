//! Slows down the connections whose commands keep being skipped. Each skip holds up all other writes of its shard.
//!
//! All connections share the node's session, so the leader cannot tell them apart. Instead, the connections that have failed repeatedly
//! take turns here: only one of them has a request at a time, and they all pause after a skip. So their number does not matter.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use lovebird_core::ports::runtime::{self, Instant};
use tokio::sync::Mutex;

use super::Failure;
use super::stay::Stay;
use crate::embed::failure::Skipped;

/// The pause after a skip is this many times as long as its request has taken.
const PAUSE_FACTOR: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// A request waits at most this long for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// A skip adds this many strikes to its connection, and a success takes one away.
const STRIKES_PER_SKIP: u8 = 2;
const STRIKES_MAX: u8 = 3 * STRIKES_PER_SKIP;

/// How often one connection has failed lately. A connection has one request at a time.
#[derive(Default)]
pub(super) struct Strikes(AtomicU8);

impl Strikes {
    /// One skip is not enough, because the callers behind a proxy share its connections.
    fn are_too_many(&self) -> bool {
        self.0.load(Ordering::Relaxed) > STRIKES_PER_SKIP
    }

    fn note(&self, response: &Response) {
        let before = self.0.load(Ordering::Relaxed);
        let after = match has_skip(response) {
            true => (before + STRIKES_PER_SKIP).min(STRIKES_MAX),
            false => before.saturating_sub(u8::from(response.status().is_success())),
        };
        self.0.store(after, Ordering::Relaxed);
    }
}

fn has_skip(response: &Response) -> bool {
    response.extensions().get::<Skipped>().is_some()
}

/// What a request may do to a shard.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    Read,
    Write,
}

impl Intent {
    pub(super) fn of(request: &Request) -> Intent {
        if request.method().is_safe() { Intent::Read } else { Intent::Write }
    }
}

/// The turns of all connections of a node. The lock is the turn, and its value is the end of the last pause.
pub(super) struct Turns(Mutex<Instant>);

impl Turns {
    pub(super) fn new() -> Turns {
        Turns(Mutex::new(Instant::now()))
    }

    /// Runs the handler of a request on the connection with these strikes. A request that waits for an event gives up its turn.
    pub(super) async fn run(
        &self,
        stay: &Stay,
        strikes: &Strikes,
        intent: Intent,
        handler: impl Future<Output = Response>,
    ) -> Response {
        if intent == Intent::Read {
            return handler.await;
        }
        let mut turn = None;
        if strikes.are_too_many() {
            let waiting = async {
                let pause_ends = self.0.lock().await;
                runtime::sleep(Instant::now().until(*pause_ends)).await;
                pause_ends
            };
            let Ok(taken) = runtime::timeout(TURN_TIMEOUT, waiting).await else {
                return refusal().into_response();
            };
            turn = Some((taken, Instant::now()));
        }
        let response = stay.release_when_seated(&mut turn, handler).await;
        strikes.note(&response);
        if let Some((mut pause_ends, begun)) = turn.filter(|_| has_skip(&response)) {
            let now = Instant::now();
            *pause_ends = now + (begun.until(now) * PAUSE_FACTOR).min(PAUSE_MAX);
        }
        response
    }
}

fn refusal() -> Failure {
    let text = "commands of this connection keep failing and being skipped, so the node takes its requests slowly: try again later";
    Failure::new(StatusCode::SERVICE_UNAVAILABLE, text).with("outcome", "not-committed")
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;
    use crate::ProposeError;
    use crate::clients::Cause;
    use crate::serve::places::Places;
    use crate::serve::refusals::Refusals;

    fn stay() -> std::sync::Arc<Stay> {
        Stay::on(Places::new(1, Refusals::default()).try_take().expect("the place is free"))
    }

    fn skipped() -> Response {
        Failure::from(ProposeError::NotCommitted { reason: String::new(), cause: Cause::Skipped })
            .into_response()
    }

    async fn failed_twice(turns: &Turns) -> Strikes {
        let strikes = Strikes::default();
        for is_slowed in [false, true] {
            turns.run(&stay(), &strikes, Intent::Write, async { skipped() }).await;
            assert_eq!(strikes.are_too_many(), is_slowed);
        }
        strikes
    }

    #[tokio::test(start_paused = true)]
    async fn any_number_of_failing_connections_together_get_one_skip_in_the_time_of_three() {
        for connections in [1, 100] {
            let turns = Turns::new();
            let end = Instant::now() + Duration::from_secs(30);
            let skips = Cell::new(0_u32);
            join_all((0..connections).map(async |_| {
                let strikes = failed_twice(&turns).await;
                while Instant::now() < end {
                    let handler = async {
                        skips.set(skips.get() + u32::from(Instant::now() < end));
                        runtime::sleep(Duration::from_millis(100)).await;
                        skipped()
                    };
                    turns.run(&stay(), &strikes, Intent::Write, handler).await;
                }
            }))
            .await;
            assert!((90..=100).contains(&skips.get()), "{connections} connections: {}", skips.get());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_writes_of_a_failing_connection_wait_and_successes_free_it() {
        let turns = Turns::new();
        let failing = failed_twice(&turns).await;
        let other = Strikes::default();
        let status = async |strikes: &Strikes, intent: Intent| {
            turns
                .run(&stay(), strikes, intent, async { StatusCode::OK.into_response() })
                .await
                .status()
                .as_u16()
        };
        let held = turns.0.lock().await;
        assert_eq!(status(&other, Intent::Write).await, 200);
        assert_eq!(status(&failing, Intent::Read).await, 200);
        assert_eq!(status(&failing, Intent::Write).await, 503);
        drop(held);
        for is_slowed in [true, false] {
            assert_eq!(status(&failing, Intent::Write).await, 200);
            assert_eq!(failing.are_too_many(), is_slowed);
        }
    }
}
