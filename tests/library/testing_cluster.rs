//! Tests `lovebird::testing`, the cluster in memory for the users' own tests.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use lovebird::testing::Cluster;
use lovebird::{Context, ProposeError, Read, StateMachine};

/// Remembers the time of the last command. A query returns the time since the last command.
#[derive(Default)]
struct Clock(Option<SystemTime>);

impl StateMachine for Clock {
    type Command = ();
    type Reply = Option<Duration>;
    type Query = ();
    type Answer = (u64, Duration);
    type Snapshot = Option<SystemTime>;

    fn apply(&mut self, context: &Context, (): ()) -> Option<Duration> {
        let before = self.0.replace(context.time());
        before.map(|before| context.time().duration_since(before).unwrap())
    }

    fn query(&self, context: &Context, (): ()) -> (u64, Duration) {
        let since = self.0.map_or(Duration::ZERO, |last| context.time().duration_since(last).unwrap());
        (context.index(), since)
    }

    fn snapshot(&self) -> Option<SystemTime> {
        self.0
    }

    fn restore(&mut self, snapshot: Option<SystemTime>) {
        self.0 = snapshot;
    }
}

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advanced_log_time_survives_a_leader_change() {
    let mut cluster = Cluster::start(3, Clock::default).await;
    let client = cluster.client();
    client.propose(()).await.unwrap();
    cluster.advance_time(HOUR).await;
    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    let passed = client.propose(()).await.unwrap().reply.unwrap();
    assert!(passed >= HOUR && passed < 2 * HOUR, "{passed:?}");
    let (index, since) = client.query((), Read::Linearizable).await.unwrap().answer;
    assert!(index == 2 && since < HOUR, "{since:?} since record {index}");
    cluster.restart(leader).await;
    cluster.assert_equal_states().await;
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_commits_nothing_until_the_network_is_healed() {
    let mut cluster = Cluster::start(3, Clock::default).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    cluster.partition(&[follower]);
    let alone = cluster.node(follower).client();
    let refused = alone.with_timeout(Duration::from_millis(500)).propose(()).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NotCommitted { .. }), "{refused}");
    cluster.client().propose(()).await.unwrap();
    cluster.heal_all();
    cluster.assert_equal_states().await;
    cluster.kill_all().await;
}

/// A service that is not deterministic. All nodes share one counter, so each node gets a different state.
struct Random(u64);

static NEXT: AtomicU64 = AtomicU64::new(0);

impl StateMachine for Random {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, (): ()) {
        self.0 = NEXT.fetch_add(1, Ordering::Relaxed);
    }

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self) -> u64 {
        self.0
    }

    fn restore(&mut self, snapshot: u64) {
        self.0 = snapshot;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_that_is_not_deterministic_is_noticed() {
    let mut cluster = Cluster::start(3, || Random(0)).await;
    cluster.client().propose(()).await.unwrap();
    let compared = AssertUnwindSafe(cluster.assert_equal_states()).catch_unwind().await;
    assert!(compared.is_err(), "different states count as equal");
    cluster.kill_all().await;
}
