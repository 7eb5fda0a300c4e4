//! What operators see of a source, and what they can order.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::feeds::{FeedOperator, Kind, Start};
use lovebird::sources::{Changes, Connector, Lost, SourceError, connect};
use lovebird_tests::in_memory::{Cluster, until};
use tokio::time::sleep;

use super::delivery::{owners, owners_now, with_owners};
use super::queue::*;
use crate::reshapes::site::becomes;
use lovebird_tests::services::shop::{Shop, until_feed};

#[tokio::test(start_paused = true)]
async fn a_paused_source_takes_nothing_and_cannot_leave_anything_out() {
    let queue = Queue::default();
    let cluster = with_owners(&queue).await;
    let operator = cluster.operator();
    let feeds = FeedOperator::new(&operator);
    feeds.pause(SOURCE).await.unwrap();
    queue.insert(1..3);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(owners(&cluster).await, []);
    for refused in [feeds.skip(SOURCE, 0, 1).await, feeds.reset(SOURCE, None, Start::Now).await] {
        assert!(refused.unwrap_err().to_string().contains("leaves no change out"));
    }

    feeds.resume(SOURCE).await.unwrap();
    assert_eq!(owners(&cluster).await.len(), 2);
    let status = feeds.status().await.unwrap().remove(0);
    assert!(status.is_source());
    assert_eq!(
        (status.kind, status.groups[0].node, status.groups[0].cursor),
        (Kind::Link("owners".into()), Some(1), 2)
    );
}

#[tokio::test(start_paused = true)]
async fn a_lost_source_waits_for_a_reset_which_changes_the_table_only_if_it_can_read() {
    let queue = Queue::default();
    queue.insert(1..2);
    let cluster = with_owners(&queue).await;
    let operator = cluster.operator();
    cluster.feeds_delivered().await;
    queue.state().forgotten = 5;
    let lost = until_feed(&operator, SOURCE, 0, |at| at.is_lost).await;
    assert!(lost.last_error.unwrap().contains("lovebird feeds reset import --from first"));

    queue.state().changes.clear();
    queue.insert(2..3);
    queue.state().is_down = true;
    FeedOperator::new(&operator).reset(SOURCE, None, Start::First).await.unwrap();
    until_feed(&operator, SOURCE, 0, |at| at.is_stopped && !at.is_lost).await;
    assert_eq!(owners_now(&cluster).await, [row("1", 1)]);
    queue.state().is_down = false;
    assert_eq!(owners(&cluster).await, [row("2", 2)]);
}

#[tokio::test(start_paused = true)]
async fn a_removal_lasts_until_the_outside_system_is_released() {
    let queue = Queue::default();
    queue.insert(1..2);
    let mut cluster = with_owners(&queue).await;
    let operator = cluster.operator();
    let feeds = FeedOperator::new(&operator);
    cluster.feeds_delivered().await;
    queue.state().is_down = true;
    feeds.remove(SOURCE).await.unwrap();
    let waiting = until_feed(&operator, SOURCE, 0, |at| at.is_stopped).await;
    assert!(waiting.last_error.unwrap().contains("not released yet: the queue is down"));

    cluster.kill(1).await;
    queue.state().is_down = false;
    cluster.restart(1).await;
    becomes(0, async || feeds.status().await.unwrap()[0].groups.len()).await;
    assert_eq!((owners(&cluster).await.len(), queue.state().releases), (1, 1));
    assert!(feeds.resume(SOURCE).await.unwrap_err().to_string().contains("only a reset"));
}

#[tokio::test]
async fn an_order_during_a_blocked_read_leaves_that_thread_behind() {
    let queue = Queue::default();
    let cluster = with_owners(&queue).await;
    let (_blocking, blocker) = std::sync::mpsc::channel();
    queue.state().blocker = Some(blocker);
    until("a read blocks", || queue.state().blocker.is_none().then_some(())).await;
    FeedOperator::new(&cluster.operator()).resume(SOURCE).await.unwrap();
    queue.insert(1..2);
    assert_eq!(owners(&cluster).await, [row("1", 1)]);
}

/// Has never anything new but its position, and nothing to release.
#[derive(Clone, Default)]
struct Ticking(Arc<AtomicU64>);

impl Connector for Ticking {
    type Item = ();
    type Position = u64;

    async fn read(&mut self, _: Option<u64>) -> Result<Option<Changes<(), u64>>, SourceError> {
        Ok(Some(Changes::new(Vec::new(), self.0.fetch_add(1, Ordering::Relaxed))))
    }

    async fn release(&mut self, _: u64) -> Result<(), SourceError> {
        Err(Lost::new("the subscription is gone").into())
    }
}

#[tokio::test(start_paused = true)]
async fn a_source_whose_position_alone_moves_is_idle_and_can_be_removed() {
    let ticking = Ticking::default();
    let reads = ticking.0.clone();
    let source = connect(SOURCE, move || ticking.clone()).into_first::<Shop, _>(|()| None);
    let cluster = Cluster::new(1, |_| Shop::default()).with_source(source).started().await;
    cluster.feeds_delivered().await;
    let before = reads.load(Ordering::Relaxed);
    sleep(Duration::from_secs(2)).await;
    assert!(reads.load(Ordering::Relaxed) - before <= 21);

    let operator = cluster.operator();
    let feeds = FeedOperator::new(&operator);
    feeds.remove(SOURCE).await.unwrap();
    becomes(0, async || feeds.status().await.unwrap()[0].groups.len()).await;
}

#[tokio::test(start_paused = true)]
async fn the_retained_bytes_show_while_a_source_is_failing_lost_or_paused() {
    let queue = Queue::default();
    let outside = queue.clone();
    let measurements = Arc::new(AtomicU64::new(0));
    let counter = measurements.clone();
    let incoming = queue.incoming().with_retained_bytes(move |position| {
        counter.fetch_add(1, Ordering::Relaxed);
        std::future::ready(Ok((outside.state().changes.len() - position) as u64))
    });
    let source = incoming.into_first::<Shop, _>(|_| None);
    let cluster = Cluster::new(1, |_| Shop::default()).with_source(source).started().await;
    let operator = cluster.operator();
    let feeds = FeedOperator::new(&operator);
    cluster.feeds_delivered().await;

    queue.state().is_down = true;
    queue.insert(0..3);
    until_feed(&operator, SOURCE, 0, |at| at.is_stopped && at.held_bytes == 3).await;
    queue.state().forgotten = 1;
    queue.state().is_down = false;
    until_feed(&operator, SOURCE, 0, |at| at.is_lost).await;
    queue.insert(3..5);
    until_feed(&operator, SOURCE, 0, |at| at.held_bytes == 5).await;

    // A glance measures nothing, so it shows what the metric has.
    feeds.pause(SOURCE).await.unwrap();
    queue.insert(5..9);
    let before = measurements.load(Ordering::Relaxed);
    becomes(9, async || feeds.glance().await.unwrap()[0].groups[0].held_bytes).await;
    assert_eq!(measurements.load(Ordering::Relaxed), before + 1);
}
