//! A node ends while its handles are still in use, or while its state machine is busy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use lovebird::settings::Config;
use lovebird::{Node, ProposeError, QueryError, Read};
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::transport::{AppendRequest, Route};
use lovebird_storage::{LogOptions, MemoryDisk};
use lovebird_transport::MemoryNetwork;

use super::single_node::{GatedSum, NodeSetup, add, block_with_command, block_with_query};
use lovebird_tests::fake_node::empty_append;
use lovebird_tests::in_memory::parts;
use lovebird_tests::in_memory::{LONG, stopping, until};
use lovebird_tests::services::fragile::assert_skipped;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handles_of_an_ended_node_return_errors_and_hold_no_resources() {
    let setup = NodeSetup::new();
    let machine = GatedSum::default();
    let alive = Arc::downgrade(&machine.alive);
    let node = setup.node(machine).start().await.unwrap();
    assert_eq!(add(&node, 2).await, 2);
    let (client, endpoint) = (node.client(), node.endpoint());
    let mut resting = client.subscribe(1);
    resting.next().await.unwrap();
    let mut waiting = client.subscribe(3);
    let waiting = tokio::spawn(async move { waiting.next().await.map(drop) });
    node.shutdown().await;
    assert_eq!(setup.open_files(), [""; 0]);
    assert!(alive.upgrade().is_none(), "the state must be dropped");

    let refused = client.propose(1).await.unwrap_err();
    assert!(
        matches!(&refused, ProposeError::NotCommitted { reason, .. } if reason.contains("shut down")),
        "{refused}"
    );
    let refused = client.query((), Read::Stale).await.unwrap_err();
    assert!(
        matches!(&refused, QueryError::Unavailable { reason, .. } if reason.contains("shut down")),
        "{refused}"
    );
    resting.next().await.unwrap();
    let ended = [
        tokio::time::timeout(LONG, waiting).await.expect("a subscription must end with its node").unwrap(),
        tokio::time::timeout(LONG, resting.next())
            .await
            .expect("a subscription must end with its node")
            .map(drop),
        client.subscribe_with_state().next().await.map(drop),
    ];
    for ended in ended {
        let error = ended.unwrap_err().to_string();
        assert!(error.contains("shut down"), "{error}");
    }
    assert_eq!(node.status().applied, 2);
    node.hand_over(None).await.unwrap_err();
    drop(endpoint);
}

/// The node fails, and is shut down afterwards. Callers must see the failure as the reason, because the failure came before the shutdown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_say_why_a_node_has_stopped() {
    let setup = NodeSetup::new();
    let node = setup.node(GatedSum::default()).start().await.unwrap();
    let client = node.client();
    node.fail("its socket is gone");
    node.shutdown().await;
    let refused = client.propose(1).await.unwrap_err();
    assert!(refused.to_string().contains("because it failed"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_slow_command_delays_neither_the_shutdown_nor_the_next_start() {
    let setup = NodeSetup::new();
    let machine = GatedSum::default();
    let first = setup.node(machine.clone()).start().await.unwrap();
    assert_eq!(add(&first, 5).await, 5);
    block_with_command(&first, &machine).await;
    first.shutdown().await;
    drop(first);
    let second = setup.node(GatedSum::default()).start().await.unwrap();
    assert_eq!(add(&second, 5).await, 10);
    machine.work.set_closed(false);
    let alive = Arc::downgrade(&machine.alive);
    drop(machine);
    until("the first state machine is dropped", || alive.upgrade().is_none().then_some(())).await;
    second.shutdown().await;
    let third = setup.node(GatedSum::default()).start().await.unwrap();
    assert_eq!(add(&third, 1).await, 11);
    third.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn every_shutdown_call_waits_for_the_end_even_if_another_call_is_cancelled() {
    let setup = NodeSetup::new();
    for run in 1..=5 {
        let node = setup.node(GatedSum::default()).start().await.unwrap();
        assert_eq!(add(&node, 1).await, run);
        for micros in [0, 100, 1000] {
            // If a call is cancelled, the other calls must finish the shutdown.
            let _ = tokio::time::timeout(Duration::from_micros(micros), node.abort()).await;
        }
        let others: Vec<_> = (0..3)
            .map(|_| {
                tokio::spawn({
                    let node = node.clone();
                    async move { node.shutdown().await }
                })
            })
            .collect();
        node.shutdown().await;
        assert_eq!(setup.open_files(), [""; 0]);
        for other in others {
            other.await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_state_machine_that_has_panicked_is_dropped_with_its_node() {
    let setup = NodeSetup::new();
    let machine = GatedSum::default();
    let alive = Arc::downgrade(&machine.alive);
    let node = setup.node(machine).start().await.unwrap();
    assert_eq!(add(&node, 1).await, 1);
    assert_skipped(&node.client().propose(u64::MAX).await.unwrap_err());
    assert_eq!(add(&node, 1).await, 2);
    node.shutdown().await;
    assert!(alive.upgrade().is_none(), "the state must be dropped");
    assert_eq!(setup.open_files(), [""; 0]);
}

/// openraft passes committed entries to the state machine through a queue of about two thousand entries. While this queue is full, openraft
/// waits.
#[tokio::test(start_paused = true)]
async fn a_follower_shuts_down_while_openraft_waits_for_its_busy_state_machine() {
    const REQUESTS: u64 = 3000;
    let (follower, leader) = (RaftId::new(1, 1), RaftId::new(2, 2));
    let members = (1..=3).map(|id| (id, format!("node-{id}"))).collect();
    let disk = Arc::new(MemoryDisk::new());
    let parts = parts(&MemoryNetwork::new(), disk, follower, members, &LogOptions::default());
    let route =
        Route { cluster: parts.identity.cluster, cluster_key: 0, group: 0, from: leader, to: follower };
    let machine = GatedSum::default();
    // Only in this mode is the queue of the state machine bounded.
    let node = Node::open(machine.service(), parts, stopping(Config::default())).await.unwrap();
    node.join().await.unwrap();
    block_with_query(&node, &machine).await;

    let request = move |number: u64| {
        let mut entry = Entry::new(EntryKind::Blank, Bytes::new());
        (entry.header.term, entry.header.raft_index) = (1, number);
        AppendRequest {
            previous: number.checked_sub(1).map(|number| EntryId::new(1, number)),
            committed: Some(entry.id()),
            entries: vec![entry],
            ..empty_append(Vote { term: 1, node: leader, committed: true })
        }
    };
    let requests = stream::iter((0..REQUESTS).map(request)).chain(stream::pending()).boxed();
    let mut replies = node.endpoint().append(route, requests).await.unwrap();
    let mut taken = 0;
    // If no reply comes for a while, the queue is full, and openraft is waiting for the state machine.
    while let Ok(Some(_)) = tokio::time::timeout(Duration::from_millis(300), replies.next()).await {
        taken += 1;
    }
    assert!(taken < REQUESTS, "openraft did not wait for the state machine");
    tokio::time::timeout(LONG, node.shutdown()).await.expect("the node must end");
    machine.work.set_closed(false);
}
