//! Tests `lovebird::testing`, the cluster in memory for the users' own tests.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use lovebird::testing::Cluster;
use lovebird::{Context, ProposeError, Read, StateMachine};

use lovebird_tests::in_memory::{HookedSum, quick, restart_all, until};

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

    fn snapshot(&self, _version: u32) -> Option<SystemTime> {
        self.0
    }

    fn restore(&mut self, _version: u32, snapshot: Option<SystemTime>) {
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

/// A service that is not deterministic. All nodes share one counter, so each node gets a different state. Its `restore` is wrong, too.
struct Random(u64);

static NEXT: AtomicU64 = AtomicU64::new(1);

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

    fn snapshot(&self, _version: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _version: u32, _: u64) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_that_is_not_deterministic_or_does_not_restore_is_noticed() {
    for (size, expected) in [(3, "differ"), (1, "`restore`")] {
        let cluster = Cluster::start(size, || Random(0)).await;
        cluster.client().propose(()).await.unwrap();
        let panic = AssertUnwindSafe(cluster.assert_equal_states()).catch_unwind().await.unwrap_err();
        let text = panic.downcast::<String>().unwrap();
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_node_is_not_the_leader_and_its_links_stay_cut() {
    let mut cluster = Cluster::start(3, Clock::default).await;
    cluster.client().propose(()).await.unwrap();
    let killed = cluster.leader().await;
    cluster.isolate(killed);
    cluster.kill(killed).await;
    let leader = cluster.leader().await;
    assert_ne!(leader, killed);
    assert!(cluster.network.is_cut(&cluster.address(killed), &cluster.address(leader)));
    // The new leader may not know yet that the command is committed.
    cluster.applied(1).await;
    cluster.assert_equal_states().await;
    tokio::time::timeout(Duration::from_millis(20), cluster.make_leader(4)).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_advances_during_a_partition_and_survives_a_restart_of_all_nodes() {
    let mut cluster = Cluster::start(3, Clock::default).await;
    cluster.client().propose(()).await.unwrap();
    cluster.isolate(3);
    cluster.advance_time(HOUR).await;
    cluster.heal_all();
    restart_all(&mut cluster).await;
    let passed = cluster.client().propose(()).await.unwrap().reply.unwrap();
    assert!(passed >= HOUR && passed < 2 * HOUR, "{passed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_cluster_drops_its_services() {
    let alive = Arc::new(());
    let shared = alive.clone();
    let cluster = Cluster::start_with(3, quick(), HookedSum::factory(move |_, _| drop(shared.clone()))).await;
    cluster.client().propose(1).await.unwrap();
    drop(cluster);
    until("all services are dropped", || (Arc::strong_count(&alive) == 1).then_some(())).await;
}
