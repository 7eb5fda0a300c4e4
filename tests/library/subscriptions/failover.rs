//! A subscriber must not stay on a node that gets no new records.

use lovebird::Read;
use lovebird::subscriptions::Event;
use tokio::time::timeout;

use lovebird_tests::in_memory::{
    ALL, Cluster, Gate, HookedSum, LONG, ServiceCall, Sum, increment, quick, steady, three_nodes,
};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_subscriber_leaves_a_node_that_is_cut_off_from_its_cluster() {
    let cluster = three_nodes::<Sum>(quick()).await;
    let reader = cluster.client_at("reader", &ALL);
    let mut subscription = reader.subscribe(1);
    increment(&cluster, &ALL, 1).await;
    subscription.next().await.unwrap();
    cluster.isolate(1);
    increment(&cluster, &[2, 3], 1).await;
    timeout(LONG, subscription.next()).await.expect("two reachable nodes have the record").unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_subscriber_leaves_a_follower_whose_service_is_blocked() {
    let gate = Gate::default();
    let (make, _closed) = (HookedSum::blocked_in(ServiceCall::Query, &gate), gate.close());
    let cluster = Cluster::start_with(3, quick(), make).await;
    cluster.make_leader(2).await;
    let (writer, reader) = (cluster.client_at("writer", &[2]), cluster.client_at("reader", &ALL));
    writer.propose(1).await.unwrap();
    let mut subscription = reader.subscribe(1);
    subscription.next().await.unwrap();
    let blocker = cluster.client_at("blocker", &[1]);
    tokio::spawn(async move { blocker.query((), Read::Stale).await });
    gate.until_blocking().await;
    writer.propose(1).await.unwrap();
    timeout(LONG, subscription.next()).await.expect("two nodes have applied the record").unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_subscriber_gets_the_state_from_another_node_if_the_service_is_blocked() {
    let gate = Gate::default();
    let (make, _closed) = (HookedSum::blocked_in(ServiceCall::Query, &gate), gate.close());
    let cluster = Cluster::start_with(3, quick(), make).await;
    cluster.make_leader(2).await;
    cluster.client_at("writer", &[2]).propose(7).await.unwrap();
    let blocker = cluster.client_at("blocker", &[1]);
    tokio::spawn(async move { blocker.query((), Read::Stale).await });
    gate.until_blocking().await;
    let reader = cluster.client_at("reader", &ALL);
    let first = timeout(LONG, reader.subscribe_with_state().next()).await.expect("two nodes have the state");
    assert!(matches!(first, Ok(Event::State { index: 1, .. })));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_subscriber_leaves_a_node_that_hangs_while_it_prepares_the_state() {
    for hanging in [ServiceCall::Snapshot, ServiceCall::WriteSnapshot] {
        let gate = Gate::default();
        let shared = gate.clone();
        let make = HookedSum::factory(move |node, call| {
            if node == 1 && call == hanging {
                shared.pass();
            }
        });
        let cluster = Cluster::start_with(3, steady(), make).await;
        cluster.make_leader(2).await;
        cluster.client_at("writer", &[2]).propose(7).await.unwrap();
        cluster.applied(1).await;
        let _closed = gate.close();
        let mut subscription = cluster.client_at("reader", &ALL).subscribe_with_state();
        let first = timeout(LONG, subscription.next()).await.expect("two nodes have the state");
        assert!(matches!(first, Ok(Event::State { index: 1, .. })));
        assert_eq!(gate.waiting(), 1);
    }
}
