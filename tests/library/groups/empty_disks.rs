//! Nodes that join automatically, or replace their disks, start on empty disks, although their groups may need the former ones.

use std::time::Duration;

use lovebird::status::Health;
use lovebird::{NodeId, StartError};
use lovebird_core::node::formation::IfEmpty;
use lovebird_tests::in_memory::{operator, until};
use lovebird_tests::services::fragile::until_trouble;

use super::support::{Cluster, FIRST, Groups, with_counts, write_to_all};

/// Writes once to one group, and kills `lost` of its nodes. Returns those nodes.
async fn after_loss(size: u64, replicas: u32, lost: usize) -> (Cluster, Vec<NodeId>) {
    let mut cluster = with_counts(size, 1, Some(replicas)).await;
    cluster.joins_automatically = true;
    write_to_all(&cluster.counts().await, 1).await;
    let lost: Vec<NodeId> =
        cluster.directory().placements[&FIRST].voting_nodes().into_iter().take(lost).collect();
    for id in &lost {
        cluster.kill(*id).await;
    }
    (cluster, lost)
}

/// Starts these nodes on empty disks, and gives them the virtual time to take their places.
async fn start_empty(cluster: &mut Cluster, ids: &[NodeId]) {
    for id in ids {
        cluster.lose_disk(*id);
        cluster.restart(*id).await;
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_empty_mount_point_does_not_replace_a_disk_that_a_group_needs() {
    for (size, replicas, lost) in [(5, 3, 2), (3, 1, 1)] {
        let (mut cluster, lost) = after_loss(size, replicas, lost).await;
        let disks: Vec<_> = lost.iter().map(|id| cluster.disk(*id).copy()).collect();
        start_empty(&mut cluster, &lost).await;
        for (id, disk) in lost.into_iter().zip(disks) {
            assert_ne!(cluster.node(id).health(), Health::Ready);
            cluster.kill(id).await;
            cluster.put_disk(id, disk);
        }
        for id in cluster.ids() {
            if !cluster.nodes.contains_key(&id) {
                cluster.restart(id).await;
            }
        }
        write_to_all(&cluster.counts().await, 2).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_empty_disk_replaces_one_whose_records_the_other_replicas_have() {
    for replicas in [2, 3] {
        let (mut cluster, lost) = after_loss(3, replicas, 1).await;
        start_empty(&mut cluster, &lost).await;
        cluster.until_in_place().await;
        write_to_all(&cluster.counts().await, 2).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn empty_disks_join_once_an_operator_has_given_up_the_former_ones() {
    let (mut cluster, lost) = after_loss(5, 3, 2).await;
    start_empty(&mut cluster, &lost).await;
    until_trouble(&operator(&cluster, &lost), "lovebird groups revive").await;
    let member = cluster.ids().into_iter().find(|id| !lost.contains(id)).unwrap();
    operator(&cluster, &[member]).for_group(FIRST).revive(&lost).await.unwrap();
    cluster.until_in_place().await;
    write_to_all(&cluster.counts().await, 2).await;
}

/// Like [`after_loss`] of one node, in a cluster whose nodes replace their disks as `NodeBuilder::replace` does.
async fn before_replacement(replicas: u32) -> (Cluster, NodeId) {
    let (mut cluster, lost) = after_loss(3, replicas, 1).await;
    cluster.joins_automatically = false;
    cluster.config.checks_replacement = true;
    (cluster, lost[0])
}

#[tokio::test(start_paused = true)]
async fn a_replacement_waits_for_the_elections_that_the_loss_has_caused() {
    let (mut cluster, mut lost) = before_replacement(3).await;
    // One of these nodes leads the first group when it dies, and one the directory.
    for nth in 2..5 {
        cluster.lose_disk(lost);
        cluster.start_again(lost, IfEmpty::Replace).await.unwrap();
        until("it is ready", || (cluster.node(lost).health() == Health::Ready).then_some(())).await;
        cluster.until_in_place().await;
        write_to_all(&cluster.counts().await, nth).await;
        lost = lost % 3 + 1;
        cluster.kill(lost).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_replacement_spares_a_needed_disk_even_after_a_refused_start_has_left_a_directory() {
    for has_left_directory in [false, true] {
        let (mut cluster, lost) = before_replacement(1).await;
        let disk = cluster.disk(lost).copy();
        cluster.lose_disk(lost);
        if has_left_directory {
            let refusal = cluster.start_again(lost, IfEmpty::Form).await.unwrap_err();
            assert!(matches!(refusal, StartError::DiskLost { .. }), "{refusal}");
        }
        let refusal = cluster.start_again(lost, IfEmpty::Replace).await.unwrap_err().to_string();
        assert!(refusal.contains("the group counts/0 has no majority without it"), "{refusal}");
        cluster.put_disk(lost, disk);
        cluster.restart(lost).await;
        write_to_all(&cluster.counts().await, 2).await;
    }
}
