//! A feed holds the log, up to its cap.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::Client;
use lovebird::feeds::{FIRST, FeedOperator, Start};
use lovebird::operations::Standing;
use lovebird::settings::Config;
use lovebird_core::node::formation::IfEmpty;
use lovebird_tests::in_memory::{ALL, Cluster, quick, until};
use tokio::time::sleep;

use lovebird_tests::services::shop::*;

fn purging(size: u64) -> Cluster<Shop> {
    Cluster::new(size, Shop::for_node).with_config(Config {
        snapshot_records: 20,
        keep_records: 2,
        ..quick()
    })
}

async fn write(client: &Client<Shop>, numbers: std::ops::Range<u64>) {
    for number in numbers {
        client.propose(Sell { padding: "x".repeat(1000), ..sell([number]) }).await.unwrap();
        sleep(Duration::from_millis(10)).await;
    }
}

async fn until_purged(cluster: &Cluster<Shop>, index: u64) {
    until("all nodes have purged", || {
        cluster.nodes.values().all(|node| node.status().first > index).then_some(())
    })
    .await;
}

async fn pause(cluster: &Cluster<Shop>) {
    FeedOperator::new(&cluster.operator()).pause("report").await.unwrap();
    sleep(Duration::from_secs(1)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_paused_feed_misses_nothing_although_all_nodes_restart_and_all_disks_are_replaced() {
    let ledger = Ledger::new();
    let sink = ledger.clone();
    let mut cluster =
        purging(3).with_feed(move |_| sales(FIRST).exactly_once("report", sink.clone())).started().await;
    write(&cluster.client(), 0..70).await;
    cluster.feeds_delivered().await;
    until_purged(&cluster, 30).await;
    pause(&cluster).await;
    write(&cluster.client(), 70..130).await;
    lovebird_tests::in_memory::restart_all(&mut cluster).await;
    for id in ALL {
        write(&cluster.client(), 100 + id * 30..130 + id * 30).await;
        cluster.kill(id).await;
        cluster.lose_disk(id);
        cluster.start_again(id, IfEmpty::Replace).await.unwrap();
        until("the new disk votes in all groups", || {
            let (status, report) = (cluster.node(id).status(), cluster.node(id).groups_report());
            let votes = status.members.len() == 3
                && status.members.iter().all(|member| member.standing == Standing::Voter);
            let directory = report
                .directory
                .filter(|it| it.nodes.get(&id).is_some_and(|node| node.disk.incarnation > 1000))?;
            (votes && directory.unsettled().count() == 0 && report.replicas.iter().any(|it| it.group == 2))
                .then_some(())
        })
        .await;
        sleep(Duration::from_secs(3)).await;
    }
    assert_eq!(ledger.first().len(), 70);
    FeedOperator::new(&cluster.operator()).resume("report").await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(ledger.first(), Vec::from_iter(0..220));
    until_purged(&cluster, 170).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_disk_gets_the_held_records_although_a_repair_has_taken_the_snapshots_of_the_leader() {
    let sink = Ledger::new();
    let mut cluster =
        purging(3).with_feed(move |_| sales(FIRST).exactly_once("report", sink.clone())).started().await;
    write(&cluster.client(), 0..70).await;
    cluster.feeds_delivered().await;
    until_purged(&cluster, 30).await;
    pause(&cluster).await;
    write(&cluster.client(), 70..130).await;
    cluster.operator().repair(&cluster.network.transport("operator"), 1).await.unwrap();
    cluster.operator().hand_over(Some(1)).await.unwrap();
    cluster.kill(3).await;
    cluster.lose_disk(3);
    cluster.start_again(3, IfEmpty::Replace).await.unwrap();
    let status =
        until("the new disk is filled", || Some(cluster.node(3).status()).filter(|it| it.applied >= 130))
            .await;
    assert!(status.first <= 71, "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_feed_of_another_process_holds_the_log_while_that_process_is_down() {
    let (ledger, mut plan) = (Ledger::new(), lovebird_feeds::runner::Plan::default());
    plan.add(ledger.at_least_once("report", sales(FIRST)));
    let mut cluster =
        purging(1).with_plan(|_, plan| plan.add_live(lovebird::feeds::LiveFeeds::new())).started().await;
    let (transport, address) = (Arc::new(cluster.network.transport("outside")), cluster.address(1));
    let start = || {
        tokio::spawn(plan.clone().run_outside(transport.clone(), vec![address.clone()], Default::default()))
    };
    let process = start();
    write(&cluster.client(), 0..5).await;
    until_feed(&cluster.operator(), "report", 0, |at| at.cursor == 5).await;
    process.abort();
    write(&cluster.client(), 5..60).await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    write(&cluster.client(), 60..120).await;
    start();
    cluster.feeds_delivered().await;
    assert_eq!(ledger.first(), Vec::from_iter(0..120));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn beyond_its_cap_a_feed_is_visibly_lost_and_begins_again_with_the_state() {
    let ledger = Ledger::new();
    let (sink, source) = (ledger.clone(), sales(FIRST).starting_with_state(|sold| [sold.len() as u64]));
    let cluster = purging(3)
        .with_feed(move |_| source.clone().exactly_once("report", sink.clone()).hold_bytes(50_000))
        .started()
        .await;
    let operator = cluster.operator();
    cluster.feeds_delivered().await;
    write(&cluster.client(), 1..3).await;
    cluster.feeds_delivered().await;
    pause(&cluster).await;
    write(&cluster.client(), 3..45).await;
    sleep(Duration::from_secs(3)).await;
    assert!(!until_feed(&operator, "report", 0, |_| true).await.is_lost);
    write(&cluster.client(), 45..151).await;
    until_purged(&cluster, 40).await;
    until_feed(&operator, "report", 0, |at| at.is_lost).await;

    FeedOperator::new(&operator).resume("report").await.unwrap();
    let is_told = |error: &String| {
        error.starts_with("the feed is lost: it needs record 3, but the log now begins with")
    };
    until_feed(&operator, "report", 0, |at| at.last_error.as_ref().is_some_and(is_told)).await;
    FeedOperator::new(&operator).reset("report", None, Start::State).await.unwrap();
    until("the state arrives", || (ledger.first().len() > 3).then_some(())).await;
    write(&cluster.client(), 7..8).await;
    cluster.feeds_delivered().await;
    assert_eq!(ledger.first(), [0, 1, 2, 150, 7]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn neither_a_removed_feed_nor_one_that_gets_no_events_holds_the_log() {
    let (stuck, idle) = (Ledger::new(), Ledger::new());
    stuck.refuse(|_| true);
    let sink = idle.clone();
    let cluster = purging(1).with_feed(move |_| stuck.at_least_once("stuck", sales(FIRST)));
    let mut cluster =
        cluster.with_feed(move |_| sales(FIRST).exactly_once("idle", sink.clone())).started().await;
    cluster.client().propose(sell([1])).await.unwrap();
    for _ in 0..100 {
        cluster.client().propose(sell([])).await.unwrap();
    }
    sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.node(1).status().first, 1);
    FeedOperator::new(&cluster.operator()).remove("stuck").await.unwrap();
    until_purged(&cluster, 50).await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.client().propose(sell([2])).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(idle.first(), [1, 2]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_build_raises_the_cap_of_a_paused_feed_and_an_impossible_reset_is_refused() {
    let (ledger, cap) = (Ledger::new(), Arc::new(AtomicU64::new(20_000)));
    let (sink, read) = (ledger.clone(), cap.clone());
    let feed =
        move |_| sales(FIRST).exactly_once("report", sink.clone()).hold_bytes(read.load(Ordering::Relaxed));
    let mut cluster = purging(1).with_feed(feed).started().await;
    pause(&cluster).await;
    cap.store(1 << 30, Ordering::Relaxed);
    cluster.kill(1).await;
    cluster.restart(1).await;
    write(&cluster.client(), 0..150).await;
    sleep(Duration::from_secs(3)).await;
    let operator = cluster.operator();
    let feeds = FeedOperator::new(&operator);
    assert_eq!(feeds.status().await.unwrap()[0].hold_bytes, 1 << 30);
    feeds.resume("report").await.unwrap();
    until_purged(&cluster, 100).await;

    let refusal = feeds.reset_even_healthy("report", Start::First).await.unwrap_err().to_string();
    assert!(refusal.contains("no longer has its first record"), "{refusal}");
    write(&cluster.client(), 150..151).await;
    cluster.feeds_delivered().await;
    assert_eq!(ledger.first(), Vec::from_iter(0..151));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_build_that_lacks_the_feed_says_so_and_holds_its_log() {
    let ledger = Ledger::new();
    let sink = ledger.clone();
    let mut cluster =
        purging(1).with_feed(move |_| sales(FIRST).exactly_once("report", sink.clone())).started().await;
    write(&cluster.client(), 0..50).await;
    let feeds = std::mem::take(&mut cluster.feeds);
    for numbers in [50..130, 130..200] {
        cluster.kill(1).await;
        cluster.restart(1).await;
        write(&cluster.client(), numbers).await;
    }
    let error = FeedOperator::new(&cluster.operator()).status().await.unwrap().remove(0).error;
    assert!(error.unwrap().starts_with("the program of node 1 lacks the feed"));
    cluster.kill(1).await;
    cluster.feeds = feeds;
    cluster.restart(1).await;
    cluster.feeds_delivered().await;
    assert_eq!(ledger.first(), Vec::from_iter(0..200));
}
