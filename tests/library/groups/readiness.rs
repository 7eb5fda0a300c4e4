//! A rolling restart stops the next node as soon as this one is ready. So a node must be ready exactly when that is safe.

use std::sync::Arc;
use std::time::Duration;

use lovebird::NodeId;
use lovebird::operations::Change;
use lovebird::shards::Arrangement;
use lovebird::status::{Health, ReplicaActivity, ReplicaStatus, Role};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_tests::network::{Fault, Firewall};

use super::service::{Counts, count};
use super::support::{Cluster, Groups, NAME, counts, defining, with_counts, write_to_all};

/// Checks that a node does not become ready. A node that has no reason to wait is ready well within this time.
async fn assert_stays_unready(cluster: &Cluster, id: NodeId) {
    let mut states = cluster.nodes[&id].watch();
    let is_ready = async { while states.next().await.unwrap().health != Health::Ready {} };
    let waited = tokio::time::timeout(cluster.config.election * 5, is_ready).await;
    assert!(waited.is_err(), "node {id} is ready: {:?}", cluster.nodes[&id].groups_report().replicas);
}

async fn until_ready(cluster: &Cluster, id: NodeId) {
    cluster.until("the node is ready", || cluster.nodes[&id].health() == Health::Ready).await;
}

fn panicked(cluster: &Cluster, id: NodeId) -> usize {
    let has_panicked = |replica: &&ReplicaStatus| matches!(&replica.activity, ReplicaActivity::Stopped(why) if why.contains("panicked"));
    cluster.replicas(id).iter().filter(has_panicked).count()
}

pub(super) async fn replace_disk(cluster: &mut Cluster, id: NodeId) {
    cluster.kill(id).await;
    cluster.lose_disk(id);
    cluster.start_again(id, IfEmpty::Replace).await.unwrap();
}

pub(super) fn votes_in_group_0(cluster: &Cluster, id: NodeId) -> bool {
    let status = cluster.nodes[&id].status();
    status.role != Role::Learner && !status.is_joint() && status.members.len() == 3 && status.leader.is_some()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_bad_build_stays_unready_when_another_node_restarts() {
    let mut cluster = with_counts(3, 2, None).await;
    write_to_all(&cluster.counts().await, 1).await;
    cluster.until_asleep().await;
    cluster.shut_down(1).await;
    cluster.config.failed_records = None;
    cluster.define = Box::new(|id| match id {
        1 => vec![GroupDefinition::new(NAME, 2, |group| {
            Counts::hooked(group, Arc::new(|_| panic!("a bad build")))
        })],
        _ => vec![counts(2, None)],
    });
    cluster.restart(1).await;
    cluster.until("both groups have failed", || panicked(&cluster, 1) == 2).await;
    cluster.kill(2).await;
    assert_stays_unready(&cluster, 1).await;
    cluster.restart(2).await;
    until_ready(&cluster, 2).await;
    assert_stays_unready(&cluster, 1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_fixed_build_becomes_ready_while_clients_retry() {
    let poisoned =
        |group: &_| Counts::hooked(group, Arc::new(|command| assert!(*command != count("poison"))));
    let mut cluster = defining(3, move |_| vec![GroupDefinition::new(NAME, 1, poisoned)]);
    cluster.config.failed_records = None;
    let mut cluster = cluster.in_place().await;
    let client = cluster.counts().await.with_timeout(Duration::from_millis(100));
    let load = tokio::spawn(async move {
        loop {
            let _ = client.propose(count("poison")).await;
        }
    });
    cluster
        .until("a majority has stopped", || (1..=3).map(|id| panicked(&cluster, id)).sum::<usize>() >= 2)
        .await;
    let id = (1..=3).find(|id| panicked(&cluster, *id) == 0).unwrap_or(1);
    cluster.shut_down(id).await;
    cluster.define = Box::new(|_| vec![counts(1, None)]);
    cluster.restart(id).await;
    until_ready(&cluster, id).await;
    load.abort();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_voter_that_still_waits_for_its_first_snapshot_is_not_ready() {
    let (firewall, network) = Firewall::closed(Fault::Loss, |envelope| {
        envelope.kind == "snapshot chunk" && envelope.to == "node-3"
    });
    let mut cluster = defining(3, |_| vec![counts(0, None)]).on(network).in_place().await;
    cluster.until("the directory knows the nodes", || cluster.directory().nodes.len() == 3).await;
    cluster.shut_down(3).await;
    let (name, machine) = (NAME.to_owned(), NAME.to_owned());
    let create = Arrangement::Create { name, machine, count: 1, replicas: None, limits: Default::default() };
    cluster.operator().arrange(create).await.unwrap();
    let client = cluster.counts().await;
    for nth in 1..=100 {
        write_to_all(&client, nth).await;
    }
    cluster.until("the group is settled", || cluster.directory().unsettled().next().is_none()).await;
    cluster.restart(3).await;
    assert_stays_unready(&cluster, 3).await;
    firewall.open();
    until_ready(&cluster, 3).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_disk_is_not_ready_before_it_votes_in_the_directory() {
    // A leader promotes a new replica only after it has read that replica's status.
    let (firewall, network) =
        Firewall::closed(Fault::Loss, |envelope| envelope.kind == "status" && envelope.to == "node-3");
    firewall.open();
    let mut cluster = defining(3, |_| vec![counts(0, None)]).on(network).in_place().await;
    cluster.until("the directory knows the nodes", || cluster.directory().nodes.len() == 3).await;
    replace_disk(&mut cluster, 3).await;
    while cluster.nodes[&3].status().role != Role::Follower {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    firewall.close();
    let votes = || cluster.nodes[&3].groups_report().replicas[0].role != Role::Learner;
    tokio::time::sleep(cluster.config.election * 5).await;
    assert!(cluster.nodes[&3].health() != Health::Ready || votes());
    firewall.open();
    until_ready(&cluster, 3).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_was_rolled_back_keeps_the_directory_from_being_founded() {
    let mut cluster = defining(3, |_| Vec::new()).in_place().await;
    cluster.node(1).client().propose(1).await.unwrap();
    cluster.until("a hold is possible", || cluster.nodes[&1].status().versions.allow_hold()).await;
    cluster.change(Change::Hold { version: 1 }).await;
    cluster.define = Box::new(|_| vec![counts(2, None)]);
    for id in 1..=3 {
        cluster.shut_down(id).await;
        cluster.restart(id).await;
        until_ready(&cluster, id).await;
    }
    tokio::time::sleep(cluster.config.election).await;
    let back = (1..=3).find(|id| cluster.nodes[id].status().role == Role::Follower).unwrap();
    cluster.shut_down(back).await;
    cluster.define = Box::new(|_| Vec::new());
    cluster.restart(back).await;
    cluster.change(Change::Release).await;
    // A cluster that may found its directory does so well within this time.
    tokio::time::sleep(cluster.config.election * 6).await;
    assert!(cluster.directory().nodes.is_empty(), "{:?}", cluster.directory());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_cluster_that_has_lost_its_directory_does_not_start_its_names_again() {
    // The directory promotes a new replica only after it has read that replica's status. So it cannot repair itself before node 2 fails.
    let (firewall, network) =
        Firewall::closed(Fault::Loss, |envelope| envelope.kind == "status" && envelope.to == "node-3");
    firewall.open();
    let mut cluster = defining(3, |_| vec![counts(2, None)]).on(network).in_place().await;
    write_to_all(&cluster.counts().await, 1).await;
    firewall.close();
    // The operator does not wait until a node is ready. So node 1 is left with the only copy of the directory.
    for id in [3, 2] {
        replace_disk(&mut cluster, id).await;
        while !votes_in_group_0(&cluster, id) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    firewall.open();
    tokio::time::sleep(cluster.config.election * 2).await;
    cluster.kill(1).await;
    let operator = cluster.operator().with_timeout(cluster.config.election * 10);
    let removal = tokio::time::timeout(
        cluster.config.election * 12,
        operator.change(Change::Remove { node: 1 }, None, |_| {}),
    )
    .await;
    assert!(!matches!(removal, Ok(Ok(_))), "node 1 was removed with the only copy of the groups");
    assert_stays_unready(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_node_whose_disk_hangs_is_not_ready_although_group_0_is_idle() {
    let cluster = with_counts(3, 1, None).await;
    let hanging = cluster.leaders()[&super::support::FIRST] % 3 + 1;
    let gate = lovebird_tests::in_memory::Gate::default();
    let (closed, syncs) = (gate.close(), gate.clone());
    cluster.disk(hanging).on_call(move |call| {
        if matches!(call, lovebird_storage::disk::Call::Sync(_)) {
            syncs.pass();
        }
    });
    write_to_all(&cluster.counts().await, 1).await;
    cluster.until("the node is not ready", || cluster.nodes[&hanging].health() != Health::Ready).await;
    drop(closed);
    until_ready(&cluster, hanging).await;
}
