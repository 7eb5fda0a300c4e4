//! A node purges its log after a snapshot.

use std::sync::Mutex;
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::subscriptions::Event;
use lovebird_tests::in_memory::{Cluster, LONG, Sizes, Sum, quick, until, without_timers};
use lovebird_tests::network::{Fault, faulty_network};
use tokio::time::Instant;

const COMMAND_BYTES: usize = 1000;

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_log_keeps_at_most_keep_bytes_before_a_snapshot() {
    let options = Config { snapshot_records: 20, keep_records: u64::MAX, keep_bytes: 5_000, ..quick() };
    let mut cluster = Cluster::start_with(1, options, Sum::for_node).await;
    let client = cluster.client_at("client", &[1]);
    for _ in 0..200 {
        client.propose(1).await.unwrap();
    }
    // The log keeps at most 5,000 bytes of records that the snapshot covers. Each record has more than 100 bytes, so these are fewer than
    // 50 records.
    until("the log is purged", || (cluster.node(1).status().first > 130).then_some(())).await;
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_log_is_also_purged_if_snapshots_are_taken_early() {
    let options = Config { snapshot_records: 50, keep_records: 10, ..quick() };
    let mut cluster = Cluster::start_with(1, options, Sum::for_node).await;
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

/// Starts a cluster that node 1 leads. The link to node 3 needs `per_command` for each command. It never breaks or times out.
async fn cluster_with_slow_follower(per_command: Duration, options: Config) -> Cluster<Sizes> {
    let busy_until = Mutex::new(Instant::now());
    let network = faulty_network(move |message| {
        let (mut busy_until, now) = (busy_until.lock().unwrap(), Instant::now());
        match (message.to, message.kind) {
            ("node-3", "append opening") => *busy_until = now,
            ("node-3", "append") => {
                *busy_until = now.max(*busy_until) + per_command * (message.bytes / COMMAND_BYTES) as u32;
            }
            _ => return None,
        }
        Some(Fault::Delay(*busy_until - now))
    });
    let options = Config { snapshot_records: 5, keep_records: 0, ..options };
    let cluster = Cluster::start_on(network, 3, options, Sizes::for_node).await;
    cluster.client_at("client", &[1]).propose(Sizes::command(0)).await.unwrap();
    until("node 3 holds the log", || (cluster.last_entry(3) == cluster.last_entry(1)).then_some(())).await;
    cluster
}

/// Writes far faster than node 3 receives, until node 1 has purged the record `index`.
async fn write_until_purged(cluster: &Cluster<Sizes>, index: u64) {
    let (client, begun) = (cluster.client_at("client", &[1]), Instant::now());
    while cluster.node(1).status().first <= index {
        assert!(begun.elapsed() < LONG, "the log is not purged: {:?}", cluster.node(1).status());
        client.propose(Sizes::command(COMMAND_BYTES)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_leader_purges_the_records_that_a_slow_follower_has_received() {
    let cluster = cluster_with_slow_follower(Duration::from_millis(500), without_timers()).await;
    write_until_purged(&cluster, 1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_slow_follower_holds_back_at_most_catch_up_bytes_of_the_leaders_log() {
    let options = Config { catch_up_bytes: 10 * COMMAND_BYTES as u64, ..without_timers() };
    let cluster = cluster_with_slow_follower(Duration::from_secs(2), options).await;
    // The first purge ends at record 5. The second one would wait longer than `LONG` for the follower.
    write_until_purged(&cluster, 10).await;
}
