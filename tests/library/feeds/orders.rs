//! An operator's orders destroy nothing that a feed still needs.

use lovebird::feeds::{FIRST, FeedOperator, InMemory, Start};
use lovebird::operations::OperatorError;
use lovebird_tests::in_memory::Cluster;

use lovebird_tests::services::shop::{Ledger, Shop, sales, sell};

#[tokio::test(start_paused = true)]
async fn a_mirror_keeps_its_rows_at_a_reset_that_does_not_deliver_them_again() {
    let mirror = InMemory::new(|numbers: &mut Vec<u64>, _, number| numbers.push(number));
    let feed = sales(FIRST).exactly_once("mirror", mirror.clone());
    let cluster = Cluster::new(1, Shop::for_node).with_feed(move |_| feed.clone()).started().await;
    cluster.client().propose(sell([1])).await.unwrap();
    cluster.feeds_delivered().await;
    for (start, number) in [(Start::Now, 2), (Start::First, 3)] {
        FeedOperator::new(&cluster.operator()).reset("mirror", None, start).await.unwrap();
        cluster.client().propose(sell([number])).await.unwrap();
        cluster.feeds_delivered().await;
        assert_eq!(mirror.read(0, Vec::clone), Vec::from_iter(1..=number));
    }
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
