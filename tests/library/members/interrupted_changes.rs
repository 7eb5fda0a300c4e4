//! A change of the members meets a handover, a power failure or lost disks.

use std::collections::BTreeSet;
use std::time::Duration;

use lovebird::operations::{Change, Standing};
use lovebird_core::node::formation::IfEmpty;
use tokio::time::{sleep, timeout};

use lovebird_tests::in_memory::{
    ALL, Cluster, Gate, HookedSum, LONG, ServiceCall, Sum, operator, steady, until,
};

async fn add(cluster: &mut Cluster<Sum>, node: u64, standing: Standing) {
    cluster.join(node).await;
    let change = Change::Add { node, address: cluster.address(node), standing };
    operator(cluster, &[1, 2]).change(change, None, |_| {}).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leader_continues_if_its_successor_is_removed_during_the_handover() {
    let gate = Gate::default();
    let (shared, closed) = (gate.clone(), gate.close());
    let make = HookedSum::factory(move |node, call| {
        if node == 2 && call == ServiceCall::Apply(1) {
            shared.pass();
        }
    });
    let cluster = Cluster::start_with(2, steady(), make).await;
    cluster.make_leader(1).await;
    let client = cluster.client_at("client", &[1]);
    client.propose(1).await.unwrap();
    let remove = async {
        operator(&cluster, &[1]).change(Change::Remove { node: 2 }, None, |_| {}).await.unwrap();
        drop(closed);
    };
    let (handed_over, ()) = tokio::join!(biased; cluster.node(1).hand_over(None), remove);
    handed_over.unwrap_err();
    client.propose(1).await.unwrap();
}

/// Node 4 replaces node 3 when all nodes lose power. Nodes 1 and 2 come back. They are a majority of the old and of the new voters.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_majority_serves_after_a_power_failure_during_a_replacement() {
    // The new leader may finish the change before or after it asks for the voters' clocks.
    let rounds = (0..6).map(|_| async {
        let mut cluster = Cluster::start_with(3, steady(), Sum::for_node).await;
        cluster.make_leader(1).await;
        add(&mut cluster, 4, Standing::Learner).await;
        cluster.client().propose(5).await.unwrap();
        cluster.applied(1).await;
        cluster.partition(&[2, 4]);
        let (operator, change) =
            (operator(&cluster, &ALL), Change::Voters { nodes: BTreeSet::from([1, 2, 4]) });
        tokio::select! {
            biased;
            () = until("the change is half done", || cluster.node(3).status().is_joint().then_some(())) => {}
            // On a busy machine, the leader may notice the partition and refuse the change.
            _ = timeout(LONG / 20, operator.change(change, None, |_| {})) => {}
        }
        cluster.kill_all().await;
        cluster.heal_all();
        cluster.restart(2).await;
        cluster.restart(1).await;
        assert_eq!(cluster.client_at("client", &[1, 2]).propose(1).await.unwrap().reply, 6);
    });
    futures_util::future::join_all(rounds).await;
}

/// Nodes 1 and 2 formed the cluster, which has grown to five voters. Both lose their disks, while node 1 leads.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn initial_members_with_lost_disks_form_no_second_cluster() {
    tokio::join!(lose_initial_disks(None), lose_initial_disks(Some(Duration::from_secs(4))));
}

/// After its start, the founder has no network for the time `offline`.
async fn lose_initial_disks(offline: Option<Duration>) {
    let mut cluster = Cluster::start_with(2, steady(), Sum::for_node).await;
    for node in [3, 4, 5] {
        add(&mut cluster, node, Standing::Voter).await;
    }
    cluster.make_leader(1).await;
    cluster.client().propose(5).await.unwrap();
    for id in [1, 2] {
        cluster.kill(id).await;
        cluster.lose_disk(id);
    }
    if offline.is_some() {
        cluster.isolate(1);
    }
    // The others stay silent until their election timeouts end.
    for id in [2, 1] {
        cluster.start_again(id, IfEmpty::Form).await.unwrap();
    }
    if let Some(offline) = offline {
        sleep(offline).await;
        cluster.heal(1, 2);
        cluster.heal(2, 1);
        sleep(Duration::from_millis(1_200)).await;
        cluster.heal_all();
    }
    let stopped = timeout(LONG, cluster.node(1).stopped()).await.unwrap();
    assert!(stopped.to_string().contains("--replace"), "{stopped}");
    assert_eq!(cluster.client_at("client", &[1, 3]).propose(1).await.unwrap().reply, 6);
}
