//! Each change enters its target once.

use std::time::Duration;

use lovebird::services::NoService;
use lovebird::sources::{RowChange, connect};
use lovebird::tables::{Step, TableClient};
use lovebird::{Primary, Read};
use lovebird_tests::in_memory::{Cluster, until};

use super::queue::*;
use crate::reshapes::site::Successor;
use lovebird_tests::services::counts::Owners;
use lovebird_tests::services::shop::*;

pub async fn with_owners(queue: &Queue) -> Cluster<NoService> {
    let cluster = Cluster::new(1, |_| NoService::default()).with_groups("owners", 2, |_| Owners::default());
    cluster.with_source(queue.to_owners()).started().await
}

/// Waits for the source first.
pub async fn owners(cluster: &Cluster<NoService>) -> Vec<Row> {
    cluster.feeds_delivered().await;
    owners_now(cluster).await
}

pub async fn owners_now(cluster: &Cluster<NoService>) -> Vec<Row> {
    let rows = TableClient::from(cluster.groups::<Owners>("owners").await).range(..).all().await.unwrap();
    rows.into_iter().map(|row| (row.key, row.value)).collect()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_source_moves_after_each_kill_and_partition_and_repeats_nothing() {
    let queue = Queue::default();
    let cluster = Cluster::new(3, |_| NoService::default()).with_groups("shops", 3, |_| Shop::default());
    let mut cluster = cluster.with_source(queue.to_shops::<Shop>("shops")).started().await;
    for round in 0..4 {
        let has_read = |count: u64| (queue.state().forgotten as u64 >= 200 * round + count).then_some(());
        queue.insert(200 * round..200 * (round + 1));
        until("the source reads", || has_read(30)).await;
        let node = cluster.leader().await;
        if round % 2 == 0 {
            cluster.kill(node).await;
            until("another node reads", || has_read(200)).await;
            cluster.restart(node).await;
        } else {
            cluster.isolate(node);
            until("another node reads", || has_read(200)).await;
            cluster.heal_all();
        }
    }
    cluster.feeds_delivered().await;
    let expected = Numbers::from([(0, Vec::from_iter(0..800))]);
    assert_linked(&expected, &numbers_in(&cluster.groups::<Shop>("shops").await).await);
}

#[tokio::test(start_paused = true)]
async fn a_table_follows_inserts_new_keys_deletes_and_truncates() {
    let queue = Queue::default();
    let cluster = with_owners(&queue).await;
    queue.insert(1..4);
    queue.state().changes.extend([
        RowChange::Update { before: row("1", 1), after: row("1", 10) },
        RowChange::Update { before: row("2", 2), after: row("moved", 2) },
        RowChange::Delete(row("3", 3)),
    ]);
    assert_eq!(owners(&cluster).await, [row("1", 10), row("moved", 2)]);

    queue.insert(10..40);
    queue.state().changes.push(RowChange::Truncate);
    queue.insert(7..8);
    assert_eq!(owners(&cluster).await, [row("7", 7)]);
}

#[tokio::test(start_paused = true)]
async fn a_panic_stops_only_the_source_and_a_primary_gets_each_request_once() {
    let queue = Queue::default();
    let source = queue.incoming().into_first::<Primary<Shop>, _>(|change| match change {
        RowChange::Insert((_, number)) => Some(sell([number])),
        _ => panic!("only inserts"),
    });
    let cluster = Cluster::new(1, |_| Primary::<Shop>::default()).with_source(source).started().await;
    queue.insert(0..30);
    queue.state().changes.push(RowChange::Truncate);
    let stopped = until_feed(&cluster.operator(), SOURCE, 0, |at| at.is_stopped).await;
    assert!(stopped.last_error.unwrap().contains("only inserts"));
    queue.state().changes.pop();
    cluster.feeds_delivered().await;
    assert_eq!(cluster.client().query((), Read::Linearizable).await.unwrap().answer, Vec::from_iter(0..30));
}

#[tokio::test(start_paused = true)]
async fn items_without_a_new_position_are_refused() {
    let queue = Queue::default();
    queue.insert(1..2);
    let cluster = with_owners(&queue).await;
    cluster.feeds_delivered().await;
    queue.state().keeps_position = true;
    queue.insert(2..3);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let stopped = until_feed(&cluster.operator(), SOURCE, 0, |at| at.is_stopped).await;
    assert!(stopped.last_error.unwrap().contains("without a new position"));
    assert_eq!(owners_now(&cluster).await, [row("1", 1)]);
}

#[tokio::test]
async fn a_node_does_not_start_with_a_wrong_target_or_a_repeated_name() {
    let source = Queue::default().to_owners();
    let program =
        lovebird::NodeBuilder::only_groups().groups("shops", 1, |_| Shop::default()).source(source.clone());
    assert!(Successor::new(program.clone()).refusal().await.contains("has no such groups"));
    assert!(Successor::new(program.source(source)).refusal().await.contains("two sources have the name"));
}

#[tokio::test]
async fn the_table_of_a_source_takes_no_other_source_and_no_link() {
    let program = || super::resets::program(&Queue::default(), 1).groups("shops", 1, |_| Shop::default());
    let source = connect("second", Queue::default).into_table::<Owners>("owners", |row| row);
    let link = sales("shops").link::<Owners, _>("second", "owners", |_| None::<Step<String, u64>>);
    for program in [program().source(source), program().feed(link)] {
        let refusal = Successor::new(program).refusal().await;
        assert!(refusal.contains("so second must not write into the same table"), "{refusal}");
    }
}
