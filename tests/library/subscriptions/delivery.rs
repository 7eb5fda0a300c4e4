//! A subscriber gets every committed record, once and in order.

use std::time::Duration;

use lovebird::settings::Config;
use lovebird::subscriptions::{Event, SubscribeError};
use lovebird_tests::in_memory::{ALL, Sum, increment, quick, steady, three_nodes, until};

/// Returns the log indexes of the next `count` events and checks their contents. An event is a record or a whole state.
async fn follow(subscription: &mut lovebird::subscriptions::Subscription<Sum>, count: usize) -> Vec<u64> {
    let mut indexes = Vec::new();
    for _ in 0..count {
        match subscription.next().await.unwrap() {
            Event::Record(record) => {
                assert_eq!(record.command, 1);
                indexes.push(record.index);
            }
            Event::Wake { .. } => panic!("the service has no timers"),
            Event::State { index, snapshot, .. } => {
                assert_eq!(snapshot, index);
                indexes.push(index);
            }
        }
    }
    indexes
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_subscriber_gets_every_record_once_even_if_its_node_dies() {
    let mut cluster = three_nodes::<Sum>(quick()).await;
    increment(&cluster, &ALL, 5).await;
    let reader = cluster.client_at("reader", &ALL);
    let mut subscription = reader.subscribe(3);
    assert_eq!(follow(&mut subscription, 3).await, [3, 4, 5]);
    // At the end of the log, the subscription waits.
    assert!(tokio::time::timeout(Duration::from_millis(200), subscription.next()).await.is_err());
    let following = tokio::spawn(async move {
        let indexes = follow(&mut subscription, 90).await;
        (subscription, indexes)
    });
    for id in ALL {
        increment(&cluster, &ALL, 15).await;
        cluster.kill(id).await;
        increment(&cluster, &cluster.others(id), 15).await;
        cluster.restart(id).await;
    }
    let (_, indexes) = following.await.unwrap();
    assert_eq!(indexes, (6..=95).collect::<Vec<u64>>());
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_subscriber_never_sees_uncommitted_records() {
    let mut cluster = three_nodes::<Sum>(steady()).await;
    increment(&cluster, &ALL, 1).await;
    let leader = cluster.leader().await;
    let mut at_leader = cluster.client_at("reader", &[leader]).subscribe(1);
    assert_eq!(follow(&mut at_leader, 1).await, [1]);
    for other in cluster.others(leader) {
        cluster.cut(leader, other);
    }
    let last = cluster.node(leader).status().last;
    let writer = cluster.client_at("cut-off writer", &[leader]).without_session();
    let lost = tokio::spawn(async move { writer.propose(77).await });
    until("the leader appends", || (cluster.node(leader).status().last > last).then_some(())).await;
    // The leader's log now contains an uncommitted command. A new subscriber reads from this log, but must not see the command.
    let mut newcomer = cluster.client_at("newcomer", &[leader]).subscribe(1);
    assert_eq!(follow(&mut newcomer, 1).await, [1]);
    assert!(tokio::time::timeout(Duration::from_millis(200), newcomer.next()).await.is_err());
    assert!(tokio::time::timeout(Duration::from_millis(200), at_leader.next()).await.is_err());
    cluster.isolate(leader);
    cluster.leader_among(&cluster.others(leader)).await;
    increment(&cluster, &cluster.others(leader), 3).await;
    cluster.rejoin(leader);
    assert_eq!(follow(&mut at_leader, 3).await, [2, 3, 4]);
    lost.await.unwrap().unwrap_err();
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_subscriber_that_comes_too_late_gets_an_error_or_the_state_at_an_exact_index() {
    let options = Config { snapshot_records: 10, keep_records: 3, ..quick() };
    let mut cluster = three_nodes::<Sum>(options).await;
    increment(&cluster, &ALL, 50).await;
    until("all logs are purged", || ALL.iter().all(|id| cluster.node(*id).status().first > 12).then_some(()))
        .await;
    let reader = cluster.client_at("reader", &[1]);
    let mut late = reader.subscribe(5);
    let error = late.next().await.unwrap_err();
    let SubscribeError::Purged { next: 5, first } = error else { panic!("{error:?}") };
    assert!(first > 12);
    let mut late = reader.subscribe(5).or_state();
    let Event::State { index, snapshot, .. } = late.next().await.unwrap() else { panic!("expected a state") };
    assert_eq!(snapshot, index);
    increment(&cluster, &ALL, 75 - 50).await;
    // The subscriber gets the state first, and then the records. If the subscriber is so slow that its next records are purged, it gets a
    // newer state instead. In both cases, no record may be missing from the sum.
    let mut sum = snapshot;
    while sum < 75 {
        match late.next().await.unwrap() {
            Event::Record(record) => {
                sum += record.command;
                assert_eq!(record.index, sum);
            }
            Event::Wake { .. } => panic!("the service has no timers"),
            Event::State { index, snapshot, .. } => {
                assert!(index >= sum && snapshot == index);
                sum = snapshot;
            }
        }
    }
    cluster.applied(75).await;
    // A subscriber can ask for the state at any time.
    let mut now = reader.subscribe_with_state();
    let Event::State { index: 75, snapshot: 75, .. } = now.next().await.unwrap() else {
        panic!("expected a state")
    };
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_does_not_read_blocks_nobody() {
    let options = Config { snapshot_records: 500, keep_records: 10, ..quick() };
    let mut cluster = three_nodes::<Sum>(options).await;
    let reader = cluster.client_at("reader", &ALL);
    let mut idle = reader.subscribe(1).or_state();
    increment(&cluster, &ALL, 1).await;
    assert_eq!(follow(&mut idle, 1).await, [1]);
    let writer = cluster.client_at("writer", &ALL);
    for _ in 0..8 {
        let writing: Vec<_> = (0..500)
            .map(|_| {
                let writer = writer.clone();
                tokio::spawn(async move { writer.propose(1).await.unwrap() })
            })
            .collect();
        for write in writing {
            write.await.unwrap();
        }
    }
    // The log is purged before the subscriber has read all of it. The subscriber may first get records that were already in flight. Instead
    // of purged records it gets the whole state, and after that all later records.
    until("the log is purged", || (cluster.node(1).status().first > 1_000).then_some(())).await;
    let mut last = 1;
    while last < 4_001 {
        match idle.next().await.unwrap() {
            Event::Record(record) => {
                assert_eq!(record.index, last + 1);
                last = record.index;
            }
            Event::Wake { .. } => panic!("the service has no timers"),
            Event::State { index, snapshot, .. } => {
                assert!(index > last && snapshot == index);
                last = index;
            }
        }
    }
    cluster.kill_all().await;
}
