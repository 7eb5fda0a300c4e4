//! Each replica gets all retained records: after an outage, on a new disk, on another node, and after damage.

use std::path::Path;

use lovebird::operations::Change;
use lovebird_storage::Disk;
use lovebird_tests::in_memory::ALL;

use super::*;

/// More than 90 items.
pub(super) const RETENTION: Retention = Retention::bytes(160_000);

/// Starts the nodes, and appends up to 199. The oldest items are gone then, so a new replica needs a snapshot.
pub(super) async fn filled(cluster: Cluster) -> Cluster {
    let cluster = cluster.in_place().await;
    append(&cluster, 1..200).await;
    pass(2).await;
    assert_all_retain(&cluster, 199).await;
    cluster
}

pub(super) async fn assert_all_retain(cluster: &Cluster, last: u64) {
    let firsts = firsts(cluster).await;
    assert!(firsts.iter().all(|first| (2..last - 90).contains(first)), "{firsts:?}");
    assert!(read_up_to(cluster, last).await < last - 90);
}

/// Changes a byte of an item in a node's log.
fn damage(cluster: &Cluster, node: u64, index: u64) {
    let (disk, item) = (cluster.disk(node), format!("_{index}_"));
    for name in disk.list("log".as_ref()).unwrap() {
        let file = disk.open(&Path::new("log").join(name)).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(0, &mut bytes).unwrap();
        if let Some(at) = bytes.windows(item.len()).position(|part| part == item.as_bytes()) {
            return file.write_at(at as u64, b"!").and_then(|()| file.sync_data()).unwrap();
        }
    }
    panic!("node {node} lacks item {index}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_follower_that_was_away_gets_all_retained_records() {
    let mut cluster = filled(nodes(3, RETENTION)).await;
    // The second outage is longer than the retention.
    for missed in [200..260, 260..460] {
        cluster.kill(3).await;
        append(&cluster, missed.clone()).await;
        cluster.restart(3).await;
        pass(5).await;
        assert_eq!(status(&cluster, 3).await.applied, missed.end - 1);
        assert_all_retain(&cluster, missed.end - 1).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn all_replicas_are_repaired_and_then_all_disks_are_replaced() {
    let mut cluster = filled(nodes(3, RETENTION)).await;
    for node in ALL {
        cluster
            .operator()
            .for_group(GROUP)
            .repair(&cluster.network.transport("operator"), node)
            .await
            .unwrap();
    }
    for node in ALL {
        replace_disk(&mut cluster, node).await;
        append(&cluster, 190 + node * 10..200 + node * 10).await;
    }
    assert_all_retain(&cluster, 229).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_only_replica_moves_to_another_node() {
    let mut cluster = filled(nodes(1, RETENTION).with_replicas(1)).await;
    cluster.add(2).await;
    cluster.change(Change::Remove { node: 1 }).await;
    cluster.kill(1).await;
    assert_all_retain(&cluster, 199).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_damaged_entry_waits_for_a_good_copy_and_takes_no_earlier_record() {
    let mut cluster = nodes(3, Retention::forever()).in_place().await;
    append(&cluster, 1..200).await;
    cluster.kill_all().await;
    damage(&cluster, 1, 50);
    damage(&cluster, 2, 50);
    cluster.start_all([1, 2]).await;
    pass(22).await;
    assert_eq!(firsts(&cluster).await, [1; 2]);
    cluster.restart(3).await;
    pass(12).await;
    cluster.kill(3).await;
    assert_eq!(read_up_to(&cluster, 199).await, 1);
}
