//! A primary with a slow service still makes progress.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lovebird::{ClientOptions, Context, Primary, PrimaryBackup, ProposeError, StateMachine};

use lovebird_tests::in_memory::{Cluster, quick};

/// Time that the service needs for each kind of work.
#[derive(Clone, Copy, Default)]
struct Delays {
    /// Time that the service needs to execute a request. A request to add 0 takes no time.
    request: Duration,
    clone: Duration,
    drop: Duration,
}

/// Adds numbers. A request to add 13 makes the service panic.
struct SlowSum {
    sum: u64,
    delays: Delays,
}

impl Drop for SlowSum {
    fn drop(&mut self) {
        std::thread::sleep(self.delays.drop);
    }
}

impl Clone for SlowSum {
    fn clone(&self) -> Self {
        std::thread::sleep(self.delays.clone);
        SlowSum { sum: self.sum, delays: self.delays }
    }
}

impl StateMachine for SlowSum {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        self.sum += add;
        self.sum
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.sum
    }

    fn snapshot(&self) -> u64 {
        self.sum
    }

    fn restore(&mut self, sum: u64) {
        self.sum = sum;
    }
}

impl PrimaryBackup for SlowSum {
    type Request = u64;

    fn execute(&self, _: &Context, add: u64) -> u64 {
        assert!(add != 13, "unlucky");
        if add > 0 {
            std::thread::sleep(self.delays.request);
        }
        add
    }
}

/// Three nodes. In this cluster, a leader steps down after 0.6 seconds without progress.
async fn cluster(delays: Delays) -> Cluster<Primary<SlowSum>> {
    let cluster = Cluster::start_with(3, quick(), move |_| Primary(SlowSum { sum: 0, delays })).await;
    cluster.client_at("the first client", &[1, 2, 3]).propose(0).await.unwrap();
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_primary_executes_many_short_requests_without_stepping_down() {
    let mut cluster = cluster(Delays { request: Duration::from_millis(10), ..Delays::default() }).await;
    let term = cluster.node(1).status().term;
    let client = cluster.client_at("client", &[1, 2, 3]);
    for committed in join_all((0..200).map(|_| client.propose(1))).await {
        committed.unwrap();
    }
    assert_eq!(cluster.node(1).status().term, term, "the leader has stepped down");
    cluster.kill_all().await;
}

/// A primary steps down if it makes no progress for too long. After that, it waits longer before it steps down again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_that_takes_longer_than_the_stall_timeout_is_executed() {
    let mut cluster = cluster(Delays { request: Duration::from_millis(1500), ..Delays::default() }).await;
    assert_eq!(cluster.client_at("client", &[1, 2, 3]).propose(1).await.unwrap().reply, 1);
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_that_is_slow_to_clone_still_gets_a_primary() {
    let mut cluster = cluster(Delays { clone: Duration::from_secs(2), ..Delays::default() }).await;
    assert!(cluster.node(1).status().term <= 3, "one leader after another has stepped down");
    cluster.kill_all().await;
}

/// All requests together need eight seconds of work, but each caller has a timeout of five seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_of_many_requests_are_answered_before_the_last_are_executed() {
    let mut cluster = cluster(Delays { request: Duration::from_millis(10), ..Delays::default() }).await;
    let client = cluster.client_with("client", &[1, 2, 3], ClientOptions::default());
    let outcomes = join_all((0..800).map(|_| client.propose(1))).await;
    let acknowledged = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    assert!(acknowledged > 100, "{acknowledged} requests were acknowledged");
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_is_slow_to_drop_delays_no_request() {
    let mut cluster = cluster(Delays { drop: Duration::from_secs(3), ..Delays::default() }).await;
    let started_at = Instant::now();
    let refused = cluster.client_at("client", &[1, 2, 3]).propose(13).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NotCommitted { .. }), "{refused}");
    cluster.client_at("another", &[1, 2, 3]).propose(1).await.unwrap();
    assert!(started_at.elapsed() < Duration::from_secs(2), "it took {:?}", started_at.elapsed());
    cluster.kill_all().await;
}
