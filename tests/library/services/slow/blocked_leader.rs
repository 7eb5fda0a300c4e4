//! A query or a request that never returns blocks its own node, but it must not block the other nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use lovebird::{Context, Primary, PrimaryBackup, Read, StateMachine};

use lovebird_tests::in_memory::{Cluster, HookedSum, quick};

/// Lets the blocked query return, even if the test fails. Otherwise the node could not end.
struct Release(Arc<AtomicBool>);

impl Drop for Release {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_blocked_by_a_query_steps_down() {
    let released = Arc::new(AtomicBool::new(false));
    let release = Release(released.clone());
    let make = move |_| {
        let released = released.clone();
        HookedSum::on_query(move || {
            while !released.load(Ordering::SeqCst) {
                std::thread::sleep(Duration::from_millis(5));
            }
        })
    };
    let mut cluster = Cluster::start_with(3, quick(), make).await;
    let leader = cluster.leader().await;
    let client = cluster.client_at("client", &[1, 2, 3]).with_timeout(Duration::from_secs(20));
    assert_eq!(client.propose(1).await.unwrap().reply, 1);
    let at_leader = cluster.client_at("another client", &[leader]).with_timeout(Duration::from_millis(200));
    at_leader.query((), Read::Stale).await.unwrap_err();
    // The old leader can commit this command. But it cannot apply the command, because the query blocks the state machine. So the next
    // leader sends the reply.
    assert_eq!(client.propose(1).await.unwrap().reply, 2);
    assert_ne!(cluster.leader().await, leader);
    drop(release);
    cluster.applied(2).await;
    cluster.kill_all().await;
}

/// Adds numbers. On the first primary, a request to add 13 blocks until the test releases it.
#[derive(Clone)]
struct Stuck {
    sum: u64,
    is_first: Arc<AtomicBool>,
    released: Arc<AtomicBool>,
}

impl StateMachine for Stuck {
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

impl PrimaryBackup for Stuck {
    type Request = u64;

    fn execute(&self, _: &Context, add: u64) -> u64 {
        if add == 13 && self.is_first.swap(false, Ordering::SeqCst) {
            while !self.released.load(Ordering::SeqCst) {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        add
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_is_blocked_by_a_request_steps_down() {
    let released = Arc::new(AtomicBool::new(false));
    let (release, is_first) = (Release(released.clone()), Arc::new(AtomicBool::new(true)));
    let make = move |_| Primary(Stuck { sum: 0, is_first: is_first.clone(), released: released.clone() });
    let mut cluster = Cluster::start_with(3, quick(), make).await;
    let leader = cluster.leader().await;
    let client = cluster.client_at("client", &[1, 2, 3]).with_timeout(Duration::from_secs(20));
    client.propose(1).await.unwrap();
    client.with_timeout(Duration::from_millis(100)).propose(13).await.unwrap_err();
    cluster.client_at("another client", &[1, 2, 3]).propose(1).await.unwrap();
    assert_ne!(cluster.leader().await, leader);
    // The old leader forwards new commands to the new leader.
    cluster.client_at("a third client", &[leader]).propose(1).await.unwrap();
    drop(release);
    cluster.kill_all().await;
}

/// A caller sends many slow queries, and gives up on each of them. The next command must wait for only a few of these queries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_queries_do_not_pile_up() {
    let asked = Arc::new(AtomicU64::new(0));
    let counter = asked.clone();
    let make = move |_| {
        let counter = counter.clone();
        HookedSum::on_query(move || {
            counter.fetch_add(1, Ordering::SeqCst);
            std::thread::sleep(Duration::from_millis(100));
        })
    };
    let mut cluster = Cluster::start_with(1, quick(), make).await;
    let writer = cluster.client_at("writer", &[1]);
    writer.propose(1).await.unwrap();
    let reader = cluster.client_at("reader", &[1]).with_timeout(Duration::from_millis(10));
    for _ in 0..60 {
        let _ = reader.query((), Read::Stale).await;
    }
    let before = asked.load(Ordering::SeqCst);
    writer.propose(1).await.unwrap();
    let ahead = asked.load(Ordering::SeqCst) - before;
    assert!(ahead <= 5, "{ahead} abandoned queries ran before a command");
    cluster.kill_all().await;
}
