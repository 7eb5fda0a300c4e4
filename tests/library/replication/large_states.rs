//! With a state that is larger than the log, snapshots are rare, and the log waits for a member that is away.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::shards::GroupId;
use lovebird::status::Status;
use lovebird::{Client, Read};
use lovebird_tests::in_memory::{
    Cluster, HookedSum, LONG, ServiceCall, SnapshotFormat, operator, steady, until,
};
use tokio::time::sleep;

/// The size of a [`SnapshotFormat::Padded`] snapshot, in records of 21 bytes.
const STATE_RECORDS: usize = (3 << 20) / 21;

/// The nodes that have restored a snapshot.
type Restores = Arc<Mutex<Vec<u64>>>;

async fn start(size: u64, snapshot_records: u64, format: SnapshotFormat) -> (Cluster<HookedSum>, Restores) {
    let restores = Restores::default();
    let noted = restores.clone();
    let make = HookedSum::factory(move |id, call| {
        noted.lock().unwrap().extend((call == ServiceCall::Restore).then_some(id))
    });
    let options = Config { snapshot_records, keep_records: 2, ..steady() };
    let mut cluster = Cluster::new(size, move |id| make(id).with_format(format)).with_config(options);
    cluster.config.delays_snapshots = Some(true);
    cluster.config.waits_for_members = Some(true);
    (1..=size).for_each(|id| cluster.disk(id).set_size(Some(1 << 30)));
    (cluster.started().await, restores)
}

async fn write(cluster: &Cluster<HookedSum>, records: usize) {
    write_through(&cluster.client_at("writer", &[1]).with_timeout(LONG), records).await;
}

async fn write_through(client: &Client<HookedSum>, records: usize) {
    for _ in 0..10 {
        client.propose_all(&vec![1; records / 10]).await.unwrap();
    }
    sleep(Duration::from_secs(1)).await;
}

async fn write_and_snapshot(cluster: &Cluster<HookedSum>, records: usize) {
    write(cluster, records).await;
    for id in [1, 2] {
        operator(cluster, &[id]).take_snapshot().await.unwrap();
    }
    sleep(Duration::from_secs(5)).await;
}

/// Node 3 has 10 records. The others have 110, and a snapshot of them.
async fn without_node_3(format: SnapshotFormat) -> (Cluster<HookedSum>, Restores) {
    let (mut cluster, restores) = start(3, u64::MAX, format).await;
    cluster.make_leader(1).await;
    write(&cluster, 10).await;
    cluster.shut_down(3).await;
    write_and_snapshot(&cluster, 100).await;
    (cluster, restores)
}

fn has_purged(cluster: &Cluster<HookedSum>) -> [bool; 2] {
    [1, 2].map(|id| cluster.node(id).status().first > 11)
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_away_gets_only_the_log_even_from_a_new_leader() {
    let (mut cluster, restores) = without_node_3(SnapshotFormat::Padded).await;
    sleep(Duration::from_secs(60)).await;
    let holds = operator(&cluster, &[2]).holds().await.remove(0).1.unwrap();
    assert!(matches!(&holds[..], [(holder, 2000..)] if holder == "a member that is away"), "{holds:?}");
    cluster.make_leader(2).await;
    cluster.restart(3).await;
    assert_eq!(
        cluster.node(3).client().with_timeout(LONG).query((), Read::AtLeast(110)).await.unwrap().answer,
        110
    );
    assert!(restores.lock().unwrap().is_empty());
    until("the others purge", || (has_purged(&cluster) == [true; 2]).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn the_log_of_a_small_state_does_not_wait() {
    let (cluster, _) = without_node_3(SnapshotFormat::Plain).await;
    assert_eq!(has_purged(&cluster), [true; 2]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_log_waits_neither_on_a_full_disk_nor_for_more_than_ten_minutes_of_one_absence() {
    let (mut cluster, _) = without_node_3(SnapshotFormat::Padded).await;
    assert_eq!(has_purged(&cluster), [false; 2]);
    cluster.disk(2).leave_free(80 << 20);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(has_purged(&cluster), [false, true]);

    sleep(Duration::from_mins(10)).await;
    assert_eq!(has_purged(&cluster), [true; 2]);
    write_and_snapshot(&cluster, 100).await;
    assert!(cluster.node(1).status().first > 150, "the same absence counts again");

    // The member catches up, and leaves again before any purge has seen that.
    cluster.restart(3).await;
    cluster.applied(210).await;
    sleep(Duration::from_secs(15)).await;
    cluster.shut_down(3).await;
    write_and_snapshot(&cluster, 100).await;
    assert!(cluster.node(1).status().first <= 211, "the new absence does not count");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_log_that_waits_stays_smaller_than_the_state() {
    let (cluster, _) = without_node_3(SnapshotFormat::Padded).await;
    write_and_snapshot(&cluster, STATE_RECORDS / 2).await;
    assert_eq!(has_purged(&cluster), [false; 2]);
    write_and_snapshot(&cluster, STATE_RECORDS * 2 / 3).await;
    assert_eq!(has_purged(&cluster), [true; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_waits_until_the_log_is_more_than_half_as_large_as_the_last_one() {
    let (mut cluster, _) = start(1, 100, SnapshotFormat::Padded).await;
    let newest = |cluster: &Cluster<HookedSum>| cluster.node(1).status().snapshot;
    write(&cluster, 100).await;
    assert_eq!(newest(&cluster), 100);

    write(&cluster, STATE_RECORDS / 4).await;
    cluster.shut_down(1).await;
    cluster.restart(1).await;
    write(&cluster, STATE_RECORDS / 4).await;
    assert_eq!(newest(&cluster), 100);
    write(&cluster, STATE_RECORDS / 3).await;
    until("the next snapshot is taken", || (newest(&cluster) > 100).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_does_not_wait_until_the_disk_is_too_full_for_it() {
    let (cluster, _) = start(1, 100, SnapshotFormat::Padded).await;
    write(&cluster, 100).await;
    write(&cluster, 10_000).await;
    assert_eq!(cluster.node(1).status().snapshot, 100);

    // The node has no shortage yet: that begins at four fiftieths of the disk.
    cluster.disk(1).leave_free((1 << 30) / 50 * 4 + (150 << 10));
    sleep(Duration::from_secs(2)).await;
    write(&cluster, 20).await;
    assert!(cluster.node(1).status().snapshot > 10_000);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_short_of_room_neither_keeps_its_log_nor_delays_its_snapshot() {
    let (mut cluster, _) = start(3, 100, SnapshotFormat::Padded).await;
    cluster.make_leader(1).await;
    cluster.shut_down(3).await;
    write(&cluster, 100).await;
    write(&cluster, 1000).await;
    assert_eq!(has_purged(&cluster), [false; 2]);

    cluster.disk(2).leave_free(80 << 20);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(has_purged(&cluster), [false, true]);
    assert_eq!(cluster.node(1).status().snapshot, 100);
    let Status { snapshot, first, .. } = cluster.node(2).status();
    assert_eq!((snapshot, first), (1100, 1001));
}

#[tokio::test(start_paused = true)]
async fn the_budget_of_the_shards_ends_both_the_wait_for_a_member_and_the_delay_of_a_snapshot() {
    const SHARD: GroupId = 2;
    const BUDGET_RECORDS: u64 = 4000;
    let mut cluster = Cluster::new(3, |_| HookedSum::new(|_| {}))
        .with_config(Config { snapshot_records: 100, keep_records: 2, ..steady() })
        .with_groups("large", 1, |_| HookedSum::new(|_| {}).with_format(SnapshotFormat::Padded));
    cluster.config.delays_snapshots = Some(true);
    cluster.config.waits_for_members = Some(true);
    cluster.config.log_bytes = Some(BUDGET_RECORDS * 21);
    let mut cluster = cluster.started().await;
    let shard = cluster.groups::<HookedSum>("large").await.group(0);
    write_through(&shard, 10).await;
    cluster.shut_down(3).await;
    let status = async |id| cluster.node(id).endpoint().status(SHARD).await.unwrap();

    // Within the budget, both wait.
    write_through(&shard, 90).await;
    write_through(&shard, 2000).await;
    sleep(Duration::from_secs(5)).await;
    for id in [1, 2] {
        let Status { snapshot, first, .. } = status(id).await;
        assert_eq!((snapshot, first), (100, 1));
    }

    // The log is still far smaller than the state.
    write_through(&shard, 6000).await;
    sleep(Duration::from_secs(5)).await;
    for id in [1, 2] {
        let Status { snapshot, first, applied, .. } = status(id).await;
        assert!(snapshot > BUDGET_RECORDS, "the snapshot ends at {snapshot}");
        assert!(applied - first < BUDGET_RECORDS, "the log has the records {first} to {applied}");
    }
}
