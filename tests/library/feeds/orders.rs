//! An operator's orders destroy nothing that a feed still needs.

use lovebird::feeds::{FIRST, FeedOperator, InMemory, Start};
use lovebird::operations::OperatorError;
use lovebird_tests::in_memory::{Cluster, until};

use lovebird_tests::services::shop::{Ledger, Numbers, Shop, sales, sell, until_feed};

#[tokio::test(start_paused = true)]
async fn a_mirror_keeps_its_rows_at_a_reset_that_does_not_deliver_them_again() {
    let mirror = InMemory::new(|numbers: &mut Vec<u64>, _, number| numbers.push(number));
    let feed = sales(FIRST).exactly_once("mirror", mirror.clone());
    let cluster = Cluster::new(1, Shop::for_node).with_feed(move |_| feed.clone()).started().await;
    cluster.client().propose(sell([1])).await.unwrap();
    cluster.feeds_delivered().await;
    for (start, number) in [(Start::Now, 2), (Start::First, 3)] {
        FeedOperator::new(&cluster.operator()).reset_even_healthy("mirror", start).await.unwrap();
        cluster.client().propose(sell([number])).await.unwrap();
        cluster.feeds_delivered().await;
        assert_eq!(mirror.read(0, Vec::clone), Vec::from_iter(1..=number));
    }
}

#[tokio::test(start_paused = true)]
async fn a_reset_without_a_group_leaves_the_healthy_groups_alone() {
    let ledger = Ledger::new();
    let feed = sales("shops").exactly_once("report", ledger.clone());
    let cluster = Cluster::new(1, Shop::for_node).with_groups("shops", 2, Shop::for_group);
    let cluster = cluster.with_feed(move |_| feed.clone()).started().await;
    let shops = cluster.groups::<Shop>("shops").await;
    for group in 0..2 {
        shops.group(group).propose(sell([1])).await.unwrap();
    }
    cluster.feeds_delivered().await;
    let operator = cluster.operator();
    let feeds = FeedOperator::new(&operator);
    for start in [Start::First, Start::Now, Start::State] {
        let refusal = feeds.reset("report", None, start).await.unwrap_err().to_string();
        assert!(
            refusal.contains("report is not lost") && refusal.contains("reset_even_healthy"),
            "{refusal}"
        );
    }

    // Group 0 is lost, because the sink has a cursor from another log.
    {
        let cursors = &mut ledger.stored().cursors;
        let foreign = *cursors.last_entry().unwrap().get();
        cursors.first_entry().unwrap().insert(foreign);
    }
    shops.group(0).propose(sell([2])).await.unwrap();
    until_feed(&operator, "report", 0, |at| at.is_lost).await;
    feeds.reset("report", None, Start::First).await.unwrap();
    until("group 0 begins again", || (ledger.first().len() == 3).then_some(())).await;
    shops.group(1).propose(sell([3])).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(ledger.numbers(), Numbers::from([(0, vec![1, 1, 2]), (1, vec![1, 3])]));
}

#[tokio::test(start_paused = true)]
async fn groups_are_deleted_only_after_the_feeds_that_read_or_write_them() {
    let cluster = Cluster::new(1, Shop::for_node)
        .with_groups("branch", 1, Shop::for_group)
        .with_feed(|_| sales("branch").exactly_once("reader", Ledger::new()))
        .with_feed(|_| sales(FIRST).link::<Shop, _>("writer", "branch", |number| Some(sell([number]))))
        .started()
        .await;
    cluster.client().propose(sell([1])).await.unwrap();
    cluster.feeds_delivered().await;
    let operator = cluster.operator();
    for feed in ["reader", "writer"] {
        let refusal = operator.delete_groups("branch").await;
        assert!(matches!(&refusal, Err(OperatorError::Refused(text)) if text.contains(feed)), "{refusal:?}");
        FeedOperator::new(&operator).remove(feed).await.unwrap();
    }
    operator.delete_groups("branch").await.unwrap();
}
