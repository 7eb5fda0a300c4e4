//! A source needs versions of its target and of its own group, which a pin or a member can keep back.

use std::time::Duration;

use lovebird::NodeBuilder;
use lovebird::feeds::FeedOperator;
use lovebird::operations::Change;
use lovebird::services::NoService;
use lovebird_feeds::sources::SOURCES_NAME;
use lovebird_tests::in_memory::{Cluster, restart_all};
use lovebird_tests::services::counts::Owners;
use lovebird_tests::services::shop::until_feed;

use super::delivery::owners;
use super::queue::*;
use super::resets::{begin_copy, program, table_becomes};
use crate::reshapes::site::{Site, becomes};

/// The source has a row to deliver, but its target cannot agree on the version for that while node 3 is down.
async fn with_undecided_target() -> Cluster<NoService> {
    let queue = Queue::default();
    let cluster = Cluster::new(3, |_| NoService::default())
        .with_config(lovebird::settings::Config { library_version: 2, ..lovebird::testing::quick() })
        .with_groups("owners", 1, |_| Owners::default())
        .started()
        .await;
    let group = cluster.groups::<Owners>("owners").await.directory().names["owners"].first;
    let target = cluster.operator().for_group(group);
    target.change(Change::Hold { version: 1 }, None, drop).await.unwrap();

    let mut cluster = cluster.with_source(queue.to_owners());
    cluster.config = lovebird::testing::quick();
    restart_all(&mut cluster).await;
    until_feed(&cluster.operator(), SOURCE, 0, |at| at.lag_records == Some(0)).await;
    cluster.shut_down(3).await;
    target.change(Change::Release, None, drop).await.unwrap();
    queue.insert(0..1);
    becomes(1, async || queue.state().forgotten).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_target_that_is_slow_to_agree_on_its_version_leaves_no_error() {
    let mut cluster = with_undecided_target().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.restart(3).await;
    assert_eq!(owners(&cluster).await, [row("0", 0)]);
    assert_eq!(until_feed(&cluster.operator(), SOURCE, 0, |_| true).await.last_error, None);
}

#[tokio::test(start_paused = true)]
async fn a_target_that_never_agrees_is_reported() {
    let cluster = with_undecided_target().await;
    let stopped = until_feed(&cluster.operator(), SOURCE, 0, |at| at.is_stopped).await;
    assert!(stopped.last_error.unwrap().contains("links need version 3"));
}

#[tokio::test]
async fn under_version_1_a_reset_empties_the_table_and_a_fresh_copy_waits_for_an_operator() {
    // The group has no records yet, so any service with version 1 can stand for that of release 0.2.2.
    let site = Site::new(NodeBuilder::only_groups().groups(SOURCES_NAME, 1, |_| Owners::default()), 0).await;
    let group = site.groups::<Owners>(SOURCES_NAME).await.directory().names[SOURCES_NAME].first;
    let hold = async || {
        site.operator().for_group(group).change(Change::Hold { version: 1 }, None, drop).await.is_ok()
    };
    becomes(true, hold).await;

    let queue = Queue::default();
    queue.insert(10..20);
    let site = site.restart(program(&queue, 1)).await;
    let operator = site.operator();
    let table = site.groups::<Owners>("owners").await.into();
    table_becomes(&table, 10..20).await;
    begin_copy(&operator, &queue, 15..25).await;
    table_becomes(&table, 15..25).await;

    queue.state().needs_copy = true;
    until_feed(&operator, SOURCE, 0, |at| at.is_lost).await;
    assert_eq!(queue.state().releases, 1);

    // Under version 2, the source resets itself, and the rows stay while that copy lasts.
    queue.state().changes.clear();
    queue.insert(20..30);
    operator.for_group(group).change(Change::Release, None, drop).await.unwrap();
    let sources = site.groups::<Owners>(SOURCES_NAME).await.group(0);
    becomes(2, async || sources.replica_status().await.unwrap().versions.service).await;
    FeedOperator::new(&operator).resume(SOURCE).await.unwrap();
    table_becomes(&table, 15..30).await;
    site.stop().await;
}
