//! Damage takes the old snapshots of the replica that must fill a new disk.

use std::path::PathBuf;

use lovebird_storage::Disk;

use super::replicas::{RETENTION, assert_all_retain, filled};
use super::*;

/// Changes a byte in the three oldest snapshots of a running node.
fn damage_old_snapshots(cluster: &Cluster, node: u64) {
    let (disk, folder) = (cluster.disk(node), PathBuf::from(format!("snapshots/group-{GROUP}")));
    for name in &disk.list(&folder).unwrap()[..3] {
        let file = disk.open(&folder.join(name)).unwrap();
        file.write_at(file.len().unwrap() / 2, b"!?").and_then(|()| file.sync_data()).unwrap();
    }
}

/// The leader, and then the other nodes.
async fn roles(cluster: &Cluster) -> [u64; 3] {
    let leader = status(cluster, 1).await.leader.unwrap();
    [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
}

async fn troubles(cluster: &Cluster) -> String {
    let reports = cluster.operator().reports().await;
    reports.into_iter().flat_map(|(_, report)| report.unwrap().troubles).collect()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_disk_gets_its_records_from_the_voter_that_has_the_oldest_snapshot() {
    let mut cluster = filled(nodes(3, RETENTION)).await;
    let [leader, _, new] = roles(&cluster).await;
    damage_old_snapshots(&cluster, leader);
    replace_disk(&mut cluster, new).await;
    assert_all_retain(&cluster, 199).await;
    assert!(!troubles(&cluster).await.contains("gets no records"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn without_such_a_voter_the_disk_is_filled_and_an_alarm_names_the_missing_records() {
    let mut cluster = filled(nodes(3, RETENTION)).await;
    let [leader, other, new] = roles(&cluster).await;
    damage_old_snapshots(&cluster, leader);
    damage_old_snapshots(&cluster, other);
    replace_disk(&mut cluster, new).await;
    let (missing, troubles) = (status(&cluster, new).await.first - 1, troubles(&cluster).await);
    assert!(
        troubles.contains(&format!("node {new} gets no records up to log index {missing},")),
        "{troubles}"
    );
    assert!(status(&cluster, other).await.first < 109);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn records_that_went_before_the_retention_grew_raise_no_alarm() {
    let mut cluster = filled(nodes(3, RETENTION)).await.with_retention(NAME, Retention::forever());
    cluster.kill_all().await;
    cluster.start_all([1, 2, 3]).await;
    cluster.until_in_place().await;
    replace_disk(&mut cluster, 3).await;
    assert_all_retain(&cluster, 199).await;
    assert!(!troubles(&cluster).await.contains("gets no records"));
}

/// A service with a state, whose retained records need a snapshot from before them.
async fn with_purged_log() -> Cluster {
    let options = Config { keep_records: 1, keep_bytes: 1, catch_up_bytes: 1, ..Config::default() };
    let cluster = Cluster::new(3, Sum::for_node).with_config(options).with_groups(NAME, 1, Sum::for_group);
    let cluster = cluster.with_retention(NAME, Retention::time(Duration::from_secs(16))).started().await;
    let client = cluster.groups::<Sum>(NAME).await.group(0);
    client.propose(1).await.unwrap();
    // While a log is whole, it needs no snapshot. So the first record must go.
    for _ in 0..24 {
        client.propose(1).await.unwrap();
        pass(1).await;
    }
    cluster
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn repairs_of_all_replicas_at_once_spare_the_retained_records() {
    let cluster = with_purged_log().await;
    let transport = cluster.network.transport("operator");
    let operator = cluster.operator().for_group(GROUP);
    let results =
        futures_util::future::join_all([1, 2, 3].map(|node| operator.repair(&transport, node))).await;
    pass(6).await;
    for node in [1, 2, 3] {
        let first = status(&cluster, node).await.history.unwrap().first;
        assert!(first < 25, "node {node} can pass on no record before {first}, after {results:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_repair_spares_the_last_replica_that_can_pass_on_the_retained_records() {
    let cluster = with_purged_log().await;
    let transport = cluster.network.transport("operator");
    let operator = cluster.operator().for_group(GROUP);
    for node in [1, 2] {
        operator.repair(&transport, node).await.unwrap();
    }
    let refusal = operator.repair(&transport, 3).await.unwrap_err().to_string();
    assert!(refusal.contains("retained records up to log index"), "{refusal}");

    // Each repaired replica borrows a snapshot from before the records. So one after the other can be repaired.
    pass(6).await;
    operator.repair(&transport, 3).await.unwrap();
    pass(6).await;
    for node in [1, 2, 3] {
        let first = status(&cluster, node).await.history.unwrap().first;
        assert!(first < 25, "node {node} can pass on no record before {first}");
    }
}
