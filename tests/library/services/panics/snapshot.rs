//! If a snapshot fails, the node reports it, continues, and tries again later.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lovebird::Read;
use lovebird::settings::Config;
use lovebird_storage::disk::Space;

use lovebird_tests::in_memory::{Cluster, HookedSum, ServiceCall, quick, until};

/// Starts a node whose service panics in the call `panics_in`. Also returns a function that repairs the service.
async fn start(panics_in: Option<ServiceCall>) -> (Cluster<HookedSum>, impl FnOnce()) {
    let is_repaired = Arc::new(AtomicBool::new(false));
    let shared = is_repaired.clone();
    let make =
        HookedSum::factory(move |_, call| assert!(Some(call) != panics_in || shared.load(Ordering::SeqCst)));
    let options = Config { snapshot_records: 10, keep_records: 0, ..quick() };
    (Cluster::start_with(1, options, make).await, move || is_repaired.store(true, Ordering::SeqCst))
}

/// Checks that the node works while snapshots fail, and that a later snapshot succeeds after `repair`.
async fn assert_works_without_snapshots(mut cluster: Cluster<HookedSum>, repair: impl FnOnce()) {
    let client = cluster.client_at("client", &[1]);
    for sum in 1..=20 {
        assert_eq!(client.propose(1).await.unwrap().reply, sum);
    }
    let refused = cluster.node(1).endpoint().take_snapshot(0).await.unwrap_err().to_string();
    assert!(refused.contains("no snapshot could be taken"), "{refused}");
    assert_eq!(client.propose(1).await.unwrap().reply, 21);
    let status = cluster.node(1).status();
    assert_eq!(
        (status.snapshot, status.first),
        (0, 1),
        "there must be no snapshot, and the log must be complete"
    );
    repair();
    until("a later snapshot replaces the log", || {
        let status = cluster.node(1).status();
        (status.snapshot == 21 && status.first == 22).then_some(())
    })
    .await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    let client = cluster.client_at("client after the restart", &[1]);
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 21);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_continues_if_capturing_its_state_panics() {
    let (cluster, repair) = start(Some(ServiceCall::Snapshot)).await;
    assert_works_without_snapshots(cluster, repair).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_continues_if_writing_its_state_panics() {
    let (cluster, repair) = start(Some(ServiceCall::WriteSnapshot)).await;
    assert_works_without_snapshots(cluster, repair).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_continues_if_there_is_no_space_for_a_snapshot() {
    let (cluster, _) = start(None).await;
    let disk = cluster.disk(1).clone();
    // The disk is full, but the log can continue, because it has reserved its space already.
    disk.set_space(Space::Full);
    assert_works_without_snapshots(cluster, || disk.set_space(Space::Free)).await;
}
