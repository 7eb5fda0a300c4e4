//! A cut is one instant, and costs a cluster little. These tests run in virtual time.

use std::time::Duration;

use lovebird::status::ReplicaActivity;
use lovebird_core::ports::transport::backups::Cut;
use lovebird_core::ports::transport::{GroupsRequest, Transport, calls};
use lovebird_tests::in_memory::{Cluster, LONG, List};
use tokio::time::sleep;

const GROUPS: u32 = 6;

async fn start(nodes: u64) -> Cluster<List> {
    let cluster = Cluster::new(nodes, |_| List::default()).with_groups("lists", GROUPS, |_| List::default());
    let cluster = cluster.with_replicas(3).started().await;
    for number in 0..GROUPS {
        cluster.groups::<List>("lists").await.group(number).with_timeout(LONG).propose(0).await.unwrap();
    }
    cluster
}

async fn try_cut(cluster: &Cluster<List>) -> Cut {
    let node = cluster.network.transport("operator").endpoint(&cluster.address(1));
    calls::cut(&*node, 0, None, true).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn sleeping_groups_sleep_through_a_cut_even_without_one_node() {
    let mut cluster = start(3).await;
    cluster.kill(3).await;
    sleep(Duration::from_secs(20)).await;
    let cut = try_cut(&cluster).await;
    assert!(cut.obstacle.is_none(), "{cut:?}");
    assert_eq!(Vec::from_iter(cut.groups.range(2..).map(|(_, group)| group.end.index)), [1; GROUPS as usize]);
    let node = cluster.network.transport("operator").endpoint(&cluster.address(2));
    let report =
        node.groups(GroupsRequest { with_replicas: true, ..GroupsRequest::default() }).await.unwrap();
    assert!(
        report.replicas[1..].iter().all(|replica| replica.activity == ReplicaActivity::Asleep),
        "{report:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_group_without_a_majority_prevents_the_cut_and_delays_no_other() {
    let mut cluster = start(5).await;
    sleep(Duration::from_secs(5)).await;
    let holders = try_cut(&cluster).await.groups[&2].holders.clone();
    for node in holders.into_iter().filter(|node| *node != 1).take(2) {
        cluster.kill(node).await;
    }
    sleep(Duration::from_secs(20)).await;
    let cut = try_cut(&cluster).await;
    assert!(format!("{:?}", cut.obstacle).contains("lists/0 has no leader"), "{cut:?}");
    assert_eq!(cut.pause, Duration::ZERO);
}
