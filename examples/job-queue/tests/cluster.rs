//! Tests of the client, with three nodes in memory and in virtual time.
#![cfg(not(madsim))]

use std::time::Duration;

use job_queue::client::{Error, QueueClient};
use job_queue::service::{Job, Queue, Refusal};
use lovebird::testing::Cluster;
use tokio::task::JoinHandle;

const HOUR: Duration = Duration::from_secs(3600);

/// Lets a worker wait in the background. Returns when its first `Take` is in the log, at this log index.
async fn idle_worker(cluster: &Cluster<Queue>, worker: &'static str, index: u64) -> JoinHandle<Job> {
    let queue = QueueClient::new(cluster.client());
    let waiting = tokio::spawn(async move { queue.take(worker, HOUR).await.unwrap() });
    cluster.client().subscribe(index).next().await.unwrap();
    waiting
}

#[tokio::test(start_paused = true)]
async fn an_idle_worker_gets_a_new_job() {
    let cluster = Cluster::start(3, Queue::default).await;
    let queue = QueueClient::new(cluster.client());
    let alice = idle_worker(&cluster, "alice", 1).await;
    assert_eq!(queue.add("mail", "send the invoice", 0, 1).await.unwrap().added, 2);
    assert_eq!(alice.await.unwrap().task, "send the invoice");
    queue.finish("mail", "alice").await.unwrap();
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
async fn another_worker_gets_the_job_after_the_timeout_under_a_new_leader() {
    let mut cluster = Cluster::start(3, Queue::default).await;
    let queue = QueueClient::new(cluster.client());
    queue.add("mail", "send the invoice", 0, 2).await.unwrap();
    queue.take("alice", HOUR).await.unwrap();
    let bob = idle_worker(&cluster, "bob", 3).await;

    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    cluster.advance_time(HOUR).await;
    assert_eq!(bob.await.unwrap().attempts, 2);
    assert!(matches!(queue.finish("mail", "alice").await, Err(Error::Refused(Refusal::NotRunning))));

    cluster.restart(leader).await;
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_worker_gets_a_revived_job() {
    let cluster = Cluster::start(3, Queue::default).await;
    let queue = QueueClient::new(cluster.client());
    queue.add("mail", "send the invoice", 0, 1).await.unwrap();
    queue.take("alice", HOUR).await.unwrap();
    let failed = queue.fail("mail", "alice").await.unwrap();
    assert_eq!(queue.dead(None).await.unwrap(), [failed]);

    let bob = idle_worker(&cluster, "bob", 4).await;
    queue.revive("mail").await.unwrap();
    assert_eq!(bob.await.unwrap().name, "mail");
    cluster.assert_equal_states().await;
}
