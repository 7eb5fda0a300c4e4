//! A node purges its log after a snapshot.

use lovebird::{Event, Options};
use lovebird_tests::in_memory::{Cluster, Sum, quick, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_keeps_at_most_keep_bytes_before_a_snapshot() {
    let options = Options { snapshot_records: 20, keep_records: u64::MAX, keep_bytes: 5_000, ..quick() };
    let mut cluster = Cluster::start_with(1, options, |_| Sum::default()).await;
    let client = cluster.client_at("client", &[1]);
    for _ in 0..200 {
        client.propose(1).await.unwrap();
    }
    // The log keeps at most 5,000 bytes of records that the snapshot covers. Each record has more than 100 bytes, so these are fewer than
    // 50 records.
    until("the log is purged", || (cluster.node(1).status().first > 130).then_some(())).await;
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_also_purged_if_snapshots_are_taken_early() {
    let options = Options { snapshot_records: 50, keep_records: 10, ..quick() };
    let mut cluster = Cluster::start_with(1, options, |_| Sum::default()).await;
    let client = cluster.client_at("client", &[1]);
    for round in 1..=10 {
        for _ in 1..20 {
            client.propose(1).await.unwrap();
        }
        let event = client.subscribe_with_state().next().await.unwrap();
        assert!(
            matches!(event, Event::State { index, snapshot, .. } if index == round * 20 - 1 && snapshot == round * 19)
        );
        client.propose(0).await.unwrap();
        cluster.node(1).endpoint().take_snapshot(0).await.unwrap();
    }
    until("the log is purged", || (cluster.node(1).status().first > 100).then_some(())).await;
    cluster.kill_all().await;
}
