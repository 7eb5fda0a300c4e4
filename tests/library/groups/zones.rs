//! No zone holds the majority of a group, if the nodes allow that.

use std::collections::BTreeSet;

use lovebird::NodeId;
use lovebird::shards::Directory;
use lovebird_tests::in_memory::LONG;

use super::service::count;
use super::support::{Cluster, Groups, counts, defining, keys};

const GROUPS: u32 = 16;
const ZONES: [[NodeId; 2]; 3] = [[1, 2], [3, 4], [5, 6]];

/// Without zones, the planner would put the groups on the nodes 1 to 3, and 4 to 6.
fn zone_of(node: NodeId) -> String {
    format!("zone-{}", (node - 1) / 2 % 3)
}

fn six_nodes() -> Cluster {
    defining(6, |_| vec![counts(GROUPS, Some(3))])
}

fn is_spread(directory: &Directory) -> bool {
    let zones = |nodes: BTreeSet<NodeId>| nodes.into_iter().map(zone_of).collect::<BTreeSet<_>>().len();
    directory.placements.values().all(|placement| zones(placement.voting_nodes()) == 3)
}

#[tokio::test(start_paused = true)]
async fn all_groups_serve_without_any_one_zone_and_none_moves() {
    let mut cluster = six_nodes().with_zones(zone_of).in_place().await;
    let client = cluster.counts().await.with_timeout(LONG);
    // The directory may learn the versions of a group after that group is in place.
    let without_versions = |mut directory: Directory| {
        directory.placements.values_mut().for_each(|placement| placement.versions = Default::default());
        directory.placements
    };
    let placements = without_versions(cluster.directory());
    assert!(is_spread(&cluster.directory()));
    for id in 1..=6 {
        assert_eq!(cluster.replicas(id).len(), 8, "node {id}");
    }
    for zone in ZONES {
        for id in zone {
            cluster.kill(id).await;
        }
        for key in keys(&client) {
            client.propose(count(&key)).await.unwrap();
        }
        tokio::time::sleep(std::time::Duration::from_secs(20)).await;
        cluster.start_all(zone).await;
        cluster.until_in_place().await;
        assert_eq!(without_versions(cluster.directory()), placements);
    }
}

#[tokio::test(start_paused = true)]
async fn a_running_cluster_gets_zones_in_a_rolling_restart() {
    let cluster = six_nodes().in_place().await;
    assert!(!is_spread(&cluster.directory()) && !cluster.operator().zones().await.has_zones());
    let mut cluster = cluster.with_zones(zone_of);
    for id in 1..=6 {
        cluster.shut_down(id).await;
        cluster.restart(id).await;
    }
    cluster.until("the groups are spread", || is_spread(&cluster.directory())).await;
    cluster.until_in_place().await;
    assert_eq!(cluster.operator().zones().await.of(4), Some("zone-1"));
}

#[tokio::test(start_paused = true)]
async fn the_zone_of_failed_nodes_stays_known() {
    for zone in ZONES {
        let mut cluster = six_nodes().with_zones(zone_of).in_place().await;
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        for id in zone {
            cluster.kill(id).await;
        }
        let zones = cluster.operator().zones().await;
        for id in zone {
            assert_eq!(zones.of(id), Some(zone_of(id).as_str()), "node {id}");
        }
    }
}
