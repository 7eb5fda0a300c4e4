//! While the node has no memory to spare, requests and responses wait for their turn.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use lovebird::Client;
use lovebird::limits::Limits;
use lovebird::security::Caller;
use lovebird::settings::Config;
use lovebird_tests::kafka::Consumer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep};

use super::{Lines, NAME, lines, nodes};
use crate::groups::support::{Cluster, Groups};

const SECOND: Duration = Duration::from_secs(1);

async fn node_without_memory() -> Cluster {
    let config = Config { limits: Limits::default().with_held_bytes(1), ..Config::default() };
    nodes(1, 1).with_config(config).in_place().await
}

fn consumers(cluster: &Cluster, count: usize) -> Vec<Consumer> {
    let streams = lines().in_memory_many(cluster.node(1), Caller::default(), count);
    let consumer = |stream| Consumer { stream, topic: NAME, wait_ms: 0, bytes_min: 1, bytes_max: i32::MAX };
    streams.into_iter().map(consumer).collect()
}

#[tokio::test(start_paused = true)]
async fn large_requests_outlast_stalled_senders_and_small_ones_pass_them() {
    const METADATA: u8 = 3;
    const LARGEST: usize = 2 << 20;
    let cluster = node_without_memory().await;
    let mut stalled = consumers(&cluster, 23);
    let mut small = stalled.pop().unwrap();
    let mut large = stalled.split_off(12);
    let begun = Instant::now();
    for consumer in &mut stalled {
        consumer.stream.write_u32(LARGEST as u32).await.unwrap();
    }
    sleep(SECOND).await;
    assert_eq!(small.brokers().await, [1]);
    assert!(begun.elapsed() < 10 * SECOND);

    // It asks for all topics, and the port ignores the rest.
    let body = &vec![0; LARGEST - 10];
    let answered = large.iter_mut().map(|consumer| async move {
        consumer.send(METADATA, 0, body).await;
        assert!(consumer.stream.read_u32().await.unwrap() > 0);
        begun.elapsed().as_secs()
    });
    // Six stalled senders at a time have room, each for 30 s. The wait does not count as the time of a transfer.
    let seconds = join_all(answered).await;
    assert!(seconds.iter().all(|seconds| (60..70).contains(seconds)), "{seconds:?}");
}

#[tokio::test(start_paused = true)]
async fn large_responses_outlast_a_caller_that_never_reads() {
    let cluster = node_without_memory().await;
    let client: Client<Lines> = cluster.node(1).groups(NAME).await.unwrap().group(0);
    client.propose("x".repeat(200_000)).await.unwrap();
    let mut readers = consumers(&cluster, 5);
    let mut deaf = readers.pop().unwrap();
    sleep(SECOND).await;
    let begun = Instant::now();
    assert!(deaf.fetch(1).now_or_never().is_none());
    sleep(5 * SECOND).await;

    let fetched = readers.iter_mut().map(|consumer| async move {
        let offsets = consumer.fetch(1).await.offsets;
        (offsets, begun.elapsed() >= 30 * SECOND)
    });
    assert_eq!(join_all(fetched).await, vec![(vec![1_i64], true); 4]);
}
