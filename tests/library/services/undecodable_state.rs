//! A node may write a snapshot that it cannot read again. Such a snapshot must never replace the log.

use lovebird::settings::Config;
use lovebird_core::node::formation::IfEmpty;
use lovebird_tests::in_memory::{Cluster, quick, until};
use lovebird_tests::services::odd_state::{OddState, Order};

#[tokio::test(start_paused = true)]
async fn a_state_that_cannot_be_decoded_does_not_replace_the_log() {
    let options = Config { snapshot_records: 10, keep_records: 0, ..quick() };
    let mut cluster = Cluster::start_with(1, options, |_| OddState::Notes(Vec::new())).await;
    let client = cluster.client_at("client", &[1]);
    for number in 1..=50 {
        assert_eq!(client.propose(format!("note {number}")).await.unwrap().reply, number.to_string());
    }
    let refused = cluster.node(1).endpoint().take_snapshot(0).await;
    assert!(refused.is_err(), "{refused:?}");
    assert_eq!((cluster.node(1).status().first, cluster.node(1).status().snapshot), (1, 0));
    cluster.kill_all().await;
    cluster.start_again(1, IfEmpty::Form).await.unwrap();
    until("all notes are there again", || (cluster.node(1).status().applied == 50).then_some(())).await;
    cluster.kill_all().await;
}

/// The first snapshot contains an empty state, which can be decoded. The second snapshot is large. The node begins to check the second
/// snapshot before this snapshot is complete.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_large_state_that_cannot_be_decoded_does_not_replace_an_older_snapshot() {
    let options = Config { snapshot_records: 20, keep_records: 0, ..quick() };
    let mut cluster = Cluster::start_with(1, options, |_| OddState::Notes(Vec::new())).await;
    let client = cluster.client_at("client", &[1]);
    client.propose(String::new()).await.unwrap();
    cluster.node(1).endpoint().take_snapshot(0).await.unwrap();
    let status = cluster.node(1).status();
    for _ in 0..18 {
        client.propose("x".repeat(1 << 20)).await.unwrap();
    }
    let refused = cluster.node(1).endpoint().take_snapshot(0).await;
    assert!(refused.is_err(), "{refused:?}");
    assert_eq!(cluster.node(1).status().snapshot, status.snapshot);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_state_that_would_be_read_as_another_does_not_replace_the_log() {
    let mut cluster = Cluster::start(1, || OddState::Order(Order::Draft)).await;
    cluster.client().propose(String::new()).await.unwrap();
    cluster.node(1).endpoint().take_snapshot(0).await.unwrap_err();
    cluster.kill(1).await;
    cluster.restart(1).await;
    assert_eq!(cluster.client().propose(String::new()).await.unwrap().reply, "Paid");
}
