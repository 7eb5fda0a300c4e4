//! A query or a request that never returns blocks its own node, but it must not block the other nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::{Primary, Read};

use lovebird_tests::in_memory::{Cluster, Gate, HookedSum, ServiceCall, quick, rest, until};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_leader_that_is_blocked_by_a_query_steps_down() {
    let gate = Gate::default();
    let shared = gate.clone();
    let make = HookedSum::factory(move |_, call| {
        if call == ServiceCall::Query {
            shared.pass();
        }
    });
    let mut cluster = Cluster::start_with(3, quick(), make).await;
    let leader = cluster.leader().await;
    let client = cluster.client_at("client", &[1, 2, 3]).with_timeout(Duration::from_secs(20));
    assert_eq!(client.propose(1).await.unwrap().reply, 1);
    let at_leader = cluster.client_at("another client", &[leader]);
    let closed = gate.close();
    tokio::select! {
        biased;
        early = at_leader.query((), Read::Stale) => panic!("got {early:?} from a blocked node"),
        () = gate.until_blocking() => {}
    }
    // The old leader can commit this command. But it cannot apply the command, because the query blocks the state machine. So the next
    // leader sends the reply.
    assert_eq!(client.propose(1).await.unwrap().reply, 2);
    assert_ne!(cluster.leader().await, leader);
    drop(closed);
    cluster.applied(2).await;
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_primary_that_is_blocked_by_a_request_steps_down() {
    // The request blocks only the first primary.
    let gate = Gate::default();
    let shared = gate.clone();
    let blocked = Arc::new(AtomicU64::new(0));
    let shared_blocked = blocked.clone();
    let make = HookedSum::factory(move |node, call| {
        if call == ServiceCall::Execute(13) && shared.arrivals() == 0 {
            shared_blocked.store(node, Ordering::SeqCst);
            shared.pass();
        }
    });
    let mut cluster = Cluster::start_with(3, quick(), move |node| Primary(make(node))).await;
    let client = cluster.client_at("client", &[1, 2, 3]).with_timeout(Duration::from_secs(20));
    client.propose(1).await.unwrap();
    let closed = gate.close();
    tokio::select! {
        biased;
        early = client.propose(13) => panic!("got {early:?} from a blocked node"),
        () = gate.until_blocking() => {}
    }
    let leader = blocked.load(Ordering::SeqCst);
    cluster.client_at("another client", &[1, 2, 3]).propose(1).await.unwrap();
    assert_ne!(cluster.leader().await, leader);
    // The old leader forwards new commands to the new leader.
    cluster.client_at("a third client", &[leader]).propose(1).await.unwrap();
    drop(closed);
    cluster.kill_all().await;
}

/// A caller sends many slow queries, and gives up on each of them. The next command must wait for only a few of these queries.
#[tokio::test(start_paused = true)]
async fn abandoned_queries_do_not_pile_up() {
    let asked = Arc::new(AtomicU64::new(0));
    let counter = asked.clone();
    let make = HookedSum::factory(move |_, call| {
        if call == ServiceCall::Query {
            counter.fetch_add(1, Ordering::SeqCst);
            rest(Duration::from_millis(100));
        }
    });
    let mut cluster = Cluster::start_with(1, quick(), make).await;
    let writer = cluster.client_at("writer", &[1]);
    writer.propose(1).await.unwrap();
    let reader = cluster.client_at("reader", &[1]).with_timeout(Duration::from_millis(10));
    for _ in 0..60 {
        let _ = reader.query((), Read::Stale).await;
    }
    let before = asked.load(Ordering::SeqCst);
    writer.propose(1).await.unwrap();
    let ahead = asked.load(Ordering::SeqCst) - before;
    // If the node kept abandoned queries, more than 50 would run first.
    assert!(ahead <= 20, "{ahead} abandoned queries ran before a command");
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn writes_continue_after_one_request_has_blocked_every_primary() {
    let gate = Gate::default();
    let (shared, _closed) = (gate.clone(), gate.close());
    let make = HookedSum::factory(move |_, call| {
        if call == ServiceCall::Execute(13) && shared.arrivals() < 3 {
            shared.pass();
        }
    });
    let cluster = Cluster::start_with(3, quick(), move |node| Primary(make(node))).await;
    assert_eq!(cluster.client().propose(13).await.unwrap().reply, 13);
    assert_eq!(gate.waiting(), 3);
}

/// The runtime has one thread, so the request shares a message with a good one.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_client_stops_retrying_a_request_that_never_returns() {
    let gate = Gate::default();
    let (make, _closed) = (HookedSum::blocked_in(ServiceCall::Execute(13), &gate), gate.close());
    let cluster = Cluster::start_with(3, quick(), move |node| Primary(make(node))).await;
    let client = cluster.client();
    client.propose(1).await.unwrap();
    let impatient = client.with_timeout(Duration::from_millis(500));
    let (good, blocked) = tokio::join!(biased; client.propose(1), impatient.propose(13));
    blocked.unwrap_err();
    assert_eq!(good.unwrap().reply, 2);
    assert_eq!(client.propose(1).await.unwrap().reply, 3);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn two_blocked_nodes_of_five_hand_over_to_a_healthy_node() {
    let gate = Gate::default();
    let (make, _closed) = (HookedSum::blocked_in(ServiceCall::Query, &gate), gate.close());
    let cluster = Cluster::start_with(5, Config::default(), make).await;
    cluster.make_leader(1).await;
    cluster.client().propose(1).await.unwrap();
    cluster.applied(1).await;
    for id in [1, 2] {
        let reader = cluster.client_at("reader", &[id]);
        tokio::spawn(async move { reader.query((), Read::Stale).await });
    }
    until("two nodes are blocked", || (gate.waiting() == 2).then_some(())).await;
    cluster.client().propose(1).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_leader_that_cannot_clone_its_state_steps_down() {
    let make = HookedSum::factory(|node, call| {
        if node == 2 && call == ServiceCall::Clone {
            std::panic::resume_unwind(Box::new("no clone"));
        }
    });
    let cluster = Cluster::start_with(3, Config::default(), move |node| Primary(make(node))).await;
    cluster.make_leader(2).await;
    cluster.client().propose(1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_request_does_not_block_a_restarted_node() {
    let gate = Gate::default();
    let (make, _closed) = (HookedSum::blocked_in(ServiceCall::Execute(13), &gate), gate.close());
    let mut cluster = Cluster::start_with(1, quick(), move |node| Primary(make(node))).await;
    let client = cluster.client();
    client.propose(1).await.unwrap();
    let impatient = client.with_timeout(Duration::from_secs(2));
    let kill = async {
        gate.until_blocking().await;
        cluster.kill(1).await;
    };
    tokio::join!(impatient.propose(13), kill).0.unwrap_err();
    cluster.restart(1).await;
    assert_eq!(client.propose(1).await.unwrap().reply, 2);
}
