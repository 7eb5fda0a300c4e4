//! Some records make replicas panic, in the mode in which these then stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::select_all;
use lovebird::status::Stopped;
use lovebird::{ProposeError, Read};
use lovebird_core::node::formation::IfEmpty;

use lovebird_tests::in_memory::{ALL, Cluster, HookedSum, ServiceCall, quick, stop_reason, stopping, until};

/// The command on which `apply` panics.
const POISON: u64 = 13;
/// The test sets the id of the node that panics. This special id stands for all nodes.
const EVERYWHERE: u64 = 0;
/// This special id stands for no node, as if somebody had repaired the state machine.
const NOWHERE: u64 = u64::MAX;

async fn start() -> (Cluster<HookedSum>, Arc<AtomicU64>) {
    let panics = Arc::new(AtomicU64::new(NOWHERE));
    let shared = panics.clone();
    let make = HookedSum::factory(move |node, call| {
        let panics_here = [EVERYWHERE, node].contains(&shared.load(Ordering::SeqCst));
        assert!(!(panics_here && call == ServiceCall::Apply(POISON)), "out of luck with {POISON}");
    });
    (Cluster::start_with(3, stopping(quick()), make).await, panics)
}

/// Waits until one of the nodes stops, and returns the reason.
async fn first_reason(cluster: &Cluster<HookedSum>) -> Stopped {
    select_all(ALL.map(|id| Box::pin(stop_reason(cluster.node(id))))).await.0
}

#[tokio::test(start_paused = true)]
async fn a_leader_steps_down_if_only_its_state_machine_panics() {
    let (mut cluster, panics) = start().await;
    let leader = cluster.leader().await;
    panics.store(leader, Ordering::SeqCst);
    let client = cluster.client_at("client", &ALL);
    assert_eq!(client.propose(POISON).await.unwrap().reply, POISON, "the other nodes must apply the command");
    let reason = stop_reason(cluster.node(leader)).await;
    let Stopped::StateMachine { index: 1, panic } = reason else { panic!("{reason:?}") };
    assert!(panic.contains("out of luck with 13"), "{panic}");
    // The failed node is not shut down, but another node must still become the leader.
    let other = cluster.others(leader)[0];
    until("another node leads", || cluster.node(other).status().leader.filter(|now| *now != leader)).await;
    let refused = cluster.node(leader).client().propose(1).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NotCommitted { .. }), "{refused}");
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_cluster_that_stopped_on_a_record_continues_with_a_fixed_state_machine() {
    let (mut cluster, panics) = start().await;
    cluster.leader().await;
    let client = cluster.client_at("client", &ALL);
    for _ in 0..5 {
        client.propose(1).await.unwrap();
    }
    panics.store(EVERYWHERE, Ordering::SeqCst);
    let outcome = client.with_timeout(Duration::from_secs(3)).propose(POISON).await;
    assert!(matches!(outcome, Err(ProposeError::Unknown { .. })), "{outcome:?}");
    let reason = first_reason(&cluster).await;
    assert!(reason.to_string().contains("record 6"), "{reason}");
    cluster.kill_all().await;
    // If a node knows that the record is committed, its start fails. The other nodes start, commit the record again, and then stop.
    let mut reasons = Vec::new();
    for id in ALL {
        reasons.extend(cluster.start_again(id, IfEmpty::Form).await.err().map(|error| error.to_string()));
    }
    if reasons.is_empty() {
        reasons.push(first_reason(&cluster).await.to_string());
    }
    assert!(reasons.iter().all(|reason| reason.contains("record 6")), "{reasons:?}");
    cluster.kill_all().await;
    panics.store(NOWHERE, Ordering::SeqCst);
    for id in ALL {
        cluster.restart(id).await;
    }
    let client = cluster.client_at("client of the fixed service", &ALL);
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 5 + POISON);
    assert_eq!(client.propose(1).await.unwrap().index, 7);
    cluster.kill_all().await;
}
