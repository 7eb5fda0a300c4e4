//! The questions about a log's end, on which jobs and the figures of feeds rest.

use std::time::Duration;

use lovebird::feeds::FeedOperator;
use lovebird_tests::in_memory::{ALL, Cluster};
use tokio::time::{Instant, sleep};

use lovebird_tests::services::shop::*;

#[tokio::test(start_paused = true)]
async fn a_backlog_keeps_its_age_through_a_restart_of_all_nodes() {
    let cluster = Cluster::new(3, Shop::for_node).with_groups("a", 2, Shop::for_group);
    let mut cluster = cluster.with_feed(|_| sales("a").exactly_once("report", Ledger::new())).started().await;
    cluster.feeds_delivered().await;
    FeedOperator::new(&cluster.operator()).pause("report").await.unwrap();
    sleep(Duration::from_secs(2)).await;
    cluster.groups::<Shop>("a").await.group(0).propose(sell([1])).await.unwrap();
    sleep(Duration::from_secs(20)).await;
    cluster.client().propose(sell([2])).await.unwrap();
    cluster.kill_all().await;
    let cluster = cluster.started().await;
    sleep(Duration::from_secs(5)).await;
    for id in ALL {
        let operator =
            lovebird::Operator::over(&cluster.network.transport("operator"), [cluster.address(id)]);
        let at = until_feed(&operator, "report", 0, |at| at.lag_records == Some(1)).await;
        assert!(at.lag >= Duration::from_secs(20), "node {id}: {at:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_broken_link_delays_only_the_first_question() {
    let cluster = Cluster::new(3, Shop::for_node).with_groups("a", 1, Shop::for_group).started().await;
    let leader = cluster.group_leader("a", 0).await;
    let follower = leader % 3 + 1;
    let log = cluster.node(follower).groups::<Shop>("a").await.unwrap().group(0);
    log.propose(sell([1])).await.unwrap();
    cluster.cut(follower, leader);
    cluster.cut(leader, follower);
    let begun = Instant::now();
    for _ in 0..5 {
        assert_eq!(log.backlog(0, true).await.unwrap().end.index(), 1);
    }
    assert!(begun.elapsed() < Duration::from_secs(1), "{:?} of virtual time", begun.elapsed());
}
