//! Feeds that are declared wrongly, changed, or taken out.

use std::time::Duration;

use lovebird::feeds::{FIRST, Feed, FeedOperator};
use lovebird::{Read, StartError};
use lovebird_core::node::formation::IfEmpty;
use lovebird_tests::in_memory::Cluster;
use tokio::time::sleep;

use lovebird_tests::services::shop::*;

#[tokio::test(start_paused = true)]
async fn a_node_refuses_to_start_with_a_feed_that_cannot_work() {
    let feed = |name: &str, source| Ledger::new().at_least_once(name, source);
    let link = |source: lovebird::feeds::Source<Shop, u64>, target| {
        source.link::<Shop, _>("x", target, |number| [sell([number])])
    };
    let cases: [(Vec<Feed>, &str); 8] = [
        (vec![feed("daily report", sales("a"))], "a feed has an invalid name \"daily report\""),
        (vec![feed("", sales("a"))], "a feed has an invalid name"),
        (vec![feed("x", sales("a")), feed("x", sales(FIRST))], "two feeds have the name x"),
        (vec![feed("x", sales("A"))], "the feed x uses \"A\", but the node has no such groups"),
        (vec![feed("x", sales("a").only_group(2))], "the groups of its source are 0 to 1"),
        (vec![link(sales("a"), "b")], "the feed x uses \"b\""),
        (vec![feed("x", sales("a")), feed("y", sales("a")).formerly("x")], "two feeds have the name x"),
        (vec![sales("a").starting_now().view("x", Ledger::new()).feed()], "cannot begin now"),
    ];
    for (feeds, text) in cases {
        let cluster = Cluster::new(1, Shop::for_node).with_groups("a", 2, Shop::for_group);
        let mut cluster =
            cluster.with_plan(move |_, plan| feeds.iter().for_each(|feed| plan.add(feed.clone())));
        let result = cluster.start_again(1, IfEmpty::Form).await;
        assert!(
            matches!(&result, Err(StartError::Config(reason)) if reason.contains(text)),
            "{text}: {result:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_rolling_restart_adds_a_feed_and_another_one_takes_it_out() {
    let (cluster, ledger) = (Cluster::start(3, Shop::default).await, Ledger::new());
    assert_eq!(FeedOperator::new(&cluster.operator()).status().await.unwrap(), []);
    let sink = ledger.clone();
    let mut cluster = cluster.with_feed(move |_| sales(FIRST).exactly_once("report", sink.clone()));
    for id in 1..=3 {
        cluster.client().propose(sell([id])).await.unwrap();
        cluster.shut_down(id).await;
        cluster.restart(id).await;
        if id == 1 {
            sleep(Duration::from_secs(35)).await;
            let feeds = FeedOperator::new(&cluster.operator()).status().await.unwrap();
            assert!(feeds[0].error.as_ref().unwrap().contains("every node must have a feed"), "{feeds:?}");
        }
    }
    cluster.feeds_delivered().await;
    assert_eq!(ledger.first(), [1, 2, 3]);

    cluster.feeds.clear();
    for id in 1..=3 {
        cluster.shut_down(id).await;
        cluster.restart(id).await;
    }
    assert_eq!(cluster.client().query((), Read::Linearizable).await.unwrap().answer, [1, 2, 3]);
    FeedOperator::new(&cluster.operator()).remove("report").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_name_cannot_get_another_source_until_its_feed_is_removed() {
    let ledger = Ledger::new();
    let (old, new) = (ledger.clone(), ledger.clone());
    let cluster = Cluster::new(1, Shop::for_node).with_groups("a", 1, Shop::for_group);
    let mut cluster =
        cluster.with_feed(move |_| sales(FIRST).exactly_once("report", old.clone())).started().await;
    cluster.client().propose(sell([1])).await.unwrap();
    cluster.groups::<Shop>("a").await.propose(sell([2])).await.unwrap();
    cluster.feeds_delivered().await;
    cluster.kill(1).await;
    cluster.feeds.clear();
    let mut cluster = cluster.with_feed(move |_| sales("a").exactly_once("report", new.clone()));
    cluster.restart(1).await;
    sleep(Duration::from_secs(5)).await;
    let operator = cluster.operator();
    let feeds = FeedOperator::new(&operator).status().await.unwrap();
    assert!(
        feeds[0].error.as_ref().unwrap().contains("with another source or kind") && ledger.first() == [1],
        "{feeds:?}"
    );
    FeedOperator::new(&operator).remove("report").await.unwrap();
    lovebird_tests::in_memory::until("the new source arrives", || (ledger.first() == [1, 2]).then_some(()))
        .await;
}
