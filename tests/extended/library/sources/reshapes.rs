//! A source whose target changes.

use lovebird::NodeBuilder;
use lovebird::feeds::{FeedOperator, Start};
use lovebird::services::NoService;

use super::queue::*;
use crate::reshapes::site::{Site, becomes};
use lovebird_tests::services::shop::*;

fn program(queue: &Queue, count: u32, target: &str) -> NodeBuilder<NoService> {
    NodeBuilder::only_groups()
        .groups("shops", count, |_| Shop::default())
        .groups("others", 1, |_| Shop::default())
        .source(queue.to_shops::<Shop>(target))
}

async fn assert_gets(site: &Site<NoService>, name: &str, count: u64) {
    let shops = site.groups::<Shop>(name).await;
    becomes(true, async || numbers_in(&shops).await.values().flatten().count() as u64 >= count).await;
    let numbers = numbers_in(&shops).await;
    assert_linked(&Numbers::from([(0, Vec::from_iter(0..count))]), &numbers);
    for (group, numbers) in numbers {
        assert!(numbers.iter().all(|number| shops.number_of(sell([*number]).key.as_bytes()) == group));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_busy_source_continues_in_the_new_groups_of_its_target() {
    let queue = Queue::default();
    let site = Site::new(program(&queue, 2, "shops"), 1).await;
    queue.insert(0..100_000);
    let site = site.reshape(program(&queue, 4, "shops")).await;
    let count = queue.state().forgotten + 300;
    queue.state().changes.truncate(count);
    assert_gets(&site, "shops", count as u64).await;
    site.stop().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_target_without_the_earlier_commands_needs_a_reset() {
    let queue = Queue::default();
    queue.insert(0..50);
    let site = Site::new(program(&queue, 1, "shops"), 1).await;
    assert_gets(&site, "shops", 50).await;
    let site = site.restart(program(&queue, 1, "others")).await;
    let lost = until_feed(&site.operator(), SOURCE, 0, |at| at.is_lost).await;
    assert!(lost.last_error.unwrap().contains("names another target"));
    FeedOperator::new(&site.operator()).reset(SOURCE, None, Start::First).await.unwrap();
    assert_gets(&site, "others", 50).await;
    site.stop().await;
}
