//! A primary with a slow service still makes progress.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join_all, ready};
use futures_util::stream::FuturesUnordered;
use lovebird::clients::ClientOptions;
use lovebird::settings::Config;
use lovebird::{Primary, ProposeError};

use lovebird_tests::in_memory::{Cluster, Gate, HookedSum, ServiceCall, quick, rest, steady};

/// Starts three nodes whose service sleeps in the call `slow`. A leader steps down after three election timeouts without progress.
async fn start(options: Config, slow: ServiceCall, delay_ms: u64) -> Cluster<Primary<HookedSum>> {
    let make = HookedSum::factory(move |_, call| {
        if call == slow {
            rest(Duration::from_millis(delay_ms));
        }
    });
    let cluster = Cluster::start_with(3, options, move |node| Primary(make(node))).await;
    cluster.client_at("the first client", &[1, 2, 3]).propose(0).await.unwrap();
    cluster
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn one_primary_executes_many_short_requests_without_stepping_down() {
    let mut cluster = start(Config::default(), ServiceCall::Execute(1), 10).await;
    let term = cluster.node(1).status().term;
    let client = cluster.client_at("client", &[1, 2, 3]);
    for committed in join_all((0..300).map(|_| client.propose(1))).await {
        committed.unwrap();
    }
    assert_eq!(cluster.node(1).status().term, term, "the leader has stepped down");
    cluster.kill_all().await;
}

/// A primary steps down if it makes no progress for too long. After that, it waits longer before it steps down again.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn request_that_takes_longer_than_the_stall_timeout_is_executed() {
    let mut cluster = start(quick(), ServiceCall::Execute(1), 1100).await;
    assert_eq!(cluster.client_at("client", &[1, 2, 3]).propose(1).await.unwrap().reply, 1);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn state_that_is_slow_to_clone_still_gets_a_primary() {
    let mut cluster = start(quick(), ServiceCall::Clone, 2000).await;
    assert!(cluster.node(1).status().term <= 3, "one leader after another has stepped down");
    cluster.kill_all().await;
}

/// All requests together need eight seconds of work, but each caller has a timeout of five seconds.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn first_of_many_requests_are_answered_before_the_last_are_executed() {
    let mut cluster = start(quick(), ServiceCall::Execute(1), 10).await;
    let client = cluster.client_with("client", &[1, 2, 3], ClientOptions::default());
    let outcomes: FuturesUnordered<_> = (0..800).map(|_| client.propose(1)).collect();
    let acknowledged = outcomes.filter(|outcome| ready(outcome.is_ok())).take(101).count().await;
    assert!(acknowledged > 100, "{acknowledged} requests were acknowledged");
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_copy_that_is_slow_to_drop_delays_no_request() {
    let gate = Gate::default();
    let shared = gate.clone();
    let make = HookedSum::factory(move |_, call| match call {
        // This panic makes the primary drop its copy of the state. It prints no backtrace, which could stall the primary.
        ServiceCall::Execute(13) => std::panic::resume_unwind(Box::new("out of luck")),
        ServiceCall::Drop => shared.pass(),
        _ => {}
    });
    let mut cluster = Cluster::start_with(3, steady(), move |node| Primary(make(node))).await;
    cluster.client().propose(0).await.unwrap();
    let term = cluster.node(1).status().term;
    let closed = gate.close();
    let refused = cluster.client_at("client", &[1, 2, 3]).propose(13).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NotCommitted { .. }), "{refused}");
    cluster.client_at("another", &[1, 2, 3]).propose(1).await.unwrap();
    gate.until_blocking().await;
    assert_eq!(cluster.node(1).status().term, term, "the leader has stepped down");
    drop(closed);
    cluster.kill_all().await;
}
