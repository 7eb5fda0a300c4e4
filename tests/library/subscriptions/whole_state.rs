//! Subscribers that ask for the whole state first, and for records after that. If many subscribers ask for the state at the same time, they
//! share one copy.

use std::time::Duration;

use futures_util::StreamExt;
use lovebird::Node;
use lovebird_core::ports::transport::{IfPurged, Replies, SubscribeReply, SubscribeRequest};

use futures_util::future::join_all;
use lovebird_tests::in_memory::{Cluster, Gate, HookedSum, LONG, ServiceCall, quick};

/// Starts a node whose sum is 7. The node passes the gate whenever it writes its state.
async fn start() -> (Cluster<HookedSum>, Gate) {
    let gate = Gate::default();
    let shared = gate.clone();
    let make = HookedSum::factory(move |_, call| {
        if call == ServiceCall::WriteSnapshot {
            shared.pass();
        }
    });
    let cluster = Cluster::start_with(1, quick(), make).await;
    cluster.client().propose(7).await.unwrap();
    (cluster, gate)
}

async fn ask_for_state(node: &Node<HookedSum>) -> Replies<SubscribeReply> {
    let request = SubscribeRequest {
        with_outputs: false,
        events: None,
        cluster: Default::default(),
        group: 0,
        from: 0,
        if_purged: IfPurged::SendState,
        incarnation: 0,
    };
    node.endpoint().subscribe(request).await.unwrap()
}

async fn expect_heartbeat(replies: &mut Replies<SubscribeReply>) {
    let reply = tokio::time::timeout(Duration::from_secs(4), replies.next()).await;
    assert_eq!(reply.expect("the node sends no heartbeat"), Some(Ok(SubscribeReply::Idle)));
}

async fn expect_state(replies: &mut Replies<SubscribeReply>) {
    let mut others = replies.filter(|reply| std::future::ready(*reply != Ok(SubscribeReply::Idle)));
    let state = tokio::time::timeout(LONG, others.next()).await.unwrap().unwrap().unwrap();
    let SubscribeReply::State { index: 1, bytes, .. } = state else { panic!("{state:?}") };
    assert_eq!(&bytes[..], 7_u64.to_le_bytes(), "the reply must hold the state without the sessions");
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_gets_heartbeats_while_the_state_is_written() {
    let (mut cluster, gate) = start().await;
    let closed = gate.close();
    let mut replies = ask_for_state(cluster.node(1)).await;
    for _ in 0..2 {
        expect_heartbeat(&mut replies).await;
    }
    drop(closed);
    expect_state(&mut replies).await;
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn subscribers_that_ask_for_the_state_together_share_one_copy() {
    let (mut cluster, gate) = start().await;
    let closed = gate.close();
    let earlier = gate.arrivals();
    let mut subscribers = join_all((0..30).map(|_| ask_for_state(cluster.node(1)))).await;
    // A heartbeat shows that the subscriber waits for the state.
    join_all(subscribers.iter_mut().map(expect_heartbeat)).await;
    drop(closed);
    join_all(subscribers.into_iter().map(async |mut replies| expect_state(&mut replies).await)).await;
    assert_eq!(gate.arrivals(), earlier + 1);
    cluster.kill_all().await;
}
