//! State machines that are stuck or damaged do no harm to the groups of another name.

use std::sync::Arc;

use lovebird::shards::directory::MOVES_AT_ONCE;
use lovebird::status::{Health, ReplicaActivity, ReplicaStatus, Role};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_tests::in_memory::{Gate, LONG};

use super::service::{Count, Counts, count};
use super::support::{Cluster, FIRST, Groups, NAME, counts, defining, keys, with_counts, write_to_all};

/// This name comes first in the directory.
const STUCK: &str = "blocked";

async fn beside_gate(nodes: u64, groups: u32, gate: &Gate) -> Cluster {
    let gate = gate.clone();
    let hook = Arc::new(move |_: &Count| gate.pass());
    let define = move |_| {
        let hook = hook.clone();
        let stuck = GroupDefinition::new(STUCK, groups, move |group| Counts::hooked(group, hook.clone()));
        vec![stuck, counts(4, None)]
    };
    let cluster = defining(nodes, define).in_place().await;
    write_to_all(&cluster.groups::<Counts>(STUCK).await, 1).await;
    write_to_all(&cluster.counts().await, 1).await;
    cluster
}

/// Sends each group of the stuck name a command. Returns when so many replicas wait at the closed gate.
async fn block(cluster: &Cluster, gate: &Gate, replicas: u32) {
    let client = cluster.groups::<Counts>(STUCK).await;
    for key in keys(&client) {
        let client = client.clone();
        tokio::spawn(async move { client.propose(count(key)).await });
    }
    cluster.until("the groups are stuck", || gate.waiting() >= replicas as usize).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn stuck_groups_do_not_stop_the_repair_of_another_name() {
    let gate = Gate::default();
    let mut cluster = beside_gate(3, MOVES_AT_ONCE, &gate).await;
    cluster.kill(3).await;
    cluster.lose_disk(3);
    write_to_all(&cluster.groups::<Counts>(STUCK).await, 2).await;
    let closed = gate.close();
    block(&cluster, &gate, 2 * MOVES_AT_ONCE).await;
    cluster.start_again(3, IfEmpty::Replace).await.unwrap();
    let groups = cluster.directory().names[NAME].groups();
    let repaired = || {
        let replicas = cluster.replicas(3).into_iter().filter(|replica| groups.contains(&replica.group));
        replicas.filter(|replica| replica.applied > 0 && replica.role != Role::Learner).count()
    };
    cluster.until("the healthy groups are repaired", || repaired() == 4).await;
    drop(closed);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_audit_of_the_first_group_takes_no_majority_from_another_group() {
    let mut cluster = with_counts(5, 1, Some(3)).await;
    let holders: Vec<u64> = cluster.directory().placements[&FIRST].voting_nodes().into_iter().collect();
    let client = cluster.counts().await;
    cluster.kill(holders[1]).await;
    cluster.damage(holders[1]);
    cluster.restart(holders[1]).await;
    cluster.kill(holders[2]).await;
    cluster.node(holders[0]).client().with_timeout(LONG).propose(1).await.unwrap();
    let damaged = cluster.node(holders[1]).clone();
    cluster.until("the audit stops the node", || damaged.health() == Health::Stopped).await;
    write_to_all(&client, 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_the_audit_has_stopped_still_completes_a_majority() {
    let define = |node| {
        let hook = Arc::new(move |_: &Count| assert_ne!(node, 2, "a planted panic"));
        vec![GroupDefinition::new(NAME, 1, move |group| Counts::hooked(group, hook.clone()))]
    };
    let mut cluster = defining(3, define);
    cluster.config.failed_records = None;
    cluster.damage(3);
    let cluster = cluster.in_place().await;
    let client = cluster.counts().await;
    write_to_all(&client, 1).await;
    let has_stopped = |replica: &ReplicaStatus| matches!(replica.activity, ReplicaActivity::Stopped(_));
    cluster.until("the replica on node 2 has stopped", || cluster.replicas(2).iter().any(has_stopped)).await;
    cluster.node(1).client().with_timeout(LONG).propose(1).await.unwrap();
    cluster.until("the audit stops node 3", || cluster.nodes[&3].health() == Health::Stopped).await;
    write_to_all(&client, 2).await;
}
