//! A reset into a table overwrites its rows, and deletes the rest at the end.

use std::ops::Range;

use lovebird::feeds::{FeedOperator, Start};
use lovebird::services::NoService;
use lovebird::sources::{Changes, Connector, RowChange, SourceError, connect};
use lovebird::tables::TableClient;
use lovebird::{NodeBuilder, Operator};
use lovebird_tests::in_memory::Cluster;
use lovebird_tests::services::counts::{self, Outside, Owners};
use lovebird_tests::services::shop::{Shop, until_feed};

use super::delivery::with_owners;
use super::queue::*;
use crate::reshapes::site::{Site, becomes};

/// Begins a copy that brings these rows, and then does not end.
pub async fn begin_copy(operator: &Operator, queue: &Queue, numbers: Range<u64>) {
    let feeds = FeedOperator::new(operator);
    queue.state().is_down = true;
    feeds.reset(SOURCE, None, Start::First).await.unwrap();
    until_feed(operator, SOURCE, 0, |at| at.is_stopped).await;
    let releases = queue.state().releases;
    queue.state().changes.clear();
    queue.insert(numbers.clone());
    queue.state().is_busy = true;
    queue.state().is_down = false;
    becomes(true, async || queue.state().releases > releases).await;
    becomes(numbers.count(), async || queue.state().forgotten).await;
}

pub async fn table_becomes(table: &TableClient<String, u64>, numbers: Range<u64>) {
    let values = async || table.range(..).all().await.unwrap().into_iter().map(|row| row.value).collect();
    becomes(Vec::from_iter(numbers), values).await;
}

pub fn program(queue: &Queue, groups: u32) -> NodeBuilder<NoService> {
    NodeBuilder::only_groups().groups("owners", groups, |_| Owners::default()).source(queue.to_owners())
}

#[tokio::test(start_paused = true)]
async fn a_join_finds_an_unchanged_row_throughout_a_reset() {
    let queue = Queue::default();
    queue.state().changes.push(RowChange::Insert(row("home", 7)));
    let outside = Outside::default();
    let add =
        |cluster: Cluster<NoService>| cluster.with_job(outside.version(1, 1)).with_source(queue.to_owners());
    let site = counts::Site::start_with(1, add).await;
    site.cluster.feeds_delivered().await;

    begin_copy(&site.cluster.operator(), &queue, 10..20).await;
    site.write(0, &[1]).await;
    becomes(1, async || outside.seen().len()).await;
    queue.state().changes.push(RowChange::Insert(row("home", 7)));
    queue.state().is_busy = false;
    site.cluster.feeds_delivered().await;
    site.process(0, &[2]).await;
    assert_eq!(outside.seen(), [(1, Some(7)), (2, Some(7))]);
}

#[tokio::test(start_paused = true)]
async fn stale_rows_outlast_a_second_reset_and_a_crash_until_a_busy_connector_ends_its_copy() {
    let queue = Queue::default();
    queue.insert(10..40);
    let mut cluster = with_owners(&queue).await;
    let table = cluster.groups::<Owners>("owners").await.into();
    cluster.feeds_delivered().await;
    begin_copy(&cluster.operator(), &queue, 20..50).await;
    begin_copy(&cluster.operator(), &queue, 30..60).await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    queue.insert(60..70);
    table_becomes(&table, 10..70).await;

    queue.state().is_after_copy = true;
    table_becomes(&table, 30..70).await;
}

#[tokio::test(start_paused = true)]
async fn a_truncate_during_a_copy_and_a_copy_without_rows_both_empty_the_table() {
    let queue = Queue::default();
    queue.insert(10..40);
    let cluster = with_owners(&queue).await;
    let table = cluster.groups::<Owners>("owners").await.into();
    cluster.feeds_delivered().await;
    begin_copy(&cluster.operator(), &queue, 10..20).await;
    queue.state().changes.push(RowChange::Truncate);
    queue.insert(50..52);
    table_becomes(&table, 50..52).await;

    begin_copy(&cluster.operator(), &queue, 0..0).await;
    queue.state().is_after_copy = true;
    table_becomes(&table, 0..0).await;
}

/// A connector with only what release 0.2.2 has.
struct Released(Queue);

impl Connector for Released {
    type Item = RowChange<Row>;
    type Position = usize;

    async fn read(
        &mut self,
        after: Option<usize>,
    ) -> Result<Option<Changes<Self::Item, usize>>, SourceError> {
        self.0.read(after).await
    }

    async fn release(&mut self, last: usize) -> Result<(), SourceError> {
        self.0.release(last).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_connector_that_reports_no_end_of_its_copy_leaves_no_stale_rows() {
    let queue = Queue::default();
    queue.insert(10..40);
    let outside = queue.clone();
    let source = connect(SOURCE, move || Released(outside.clone())).into_table::<Owners>("owners", |row| row);
    let cluster = Cluster::new(1, |_| NoService::default())
        .with_groups("owners", 2, |_| Owners::default())
        .with_source(source)
        .started()
        .await;
    cluster.feeds_delivered().await;
    begin_copy(&cluster.operator(), &queue, 20..50).await;
    table_becomes(&cluster.groups::<Owners>("owners").await.into(), 20..50).await;
}

#[tokio::test(start_paused = true)]
async fn a_connector_gets_a_fresh_copy_into_a_table() {
    let queue = Queue::default();
    queue.insert(10..20);
    let cluster = with_owners(&queue).await;
    cluster.feeds_delivered().await;
    queue.state().needs_copy = true;
    queue.state().changes.clear();
    queue.insert(15..25);
    table_becomes(&cluster.groups::<Owners>("owners").await.into(), 15..25).await;
    let idle = until_feed(&cluster.operator(), SOURCE, 0, |at| at.lag_records == Some(0)).await;
    assert_eq!(idle.last_error.unwrap(), "the source has reset itself: the queue was rebuilt");
    assert_eq!(queue.state().releases, 1);
}

#[tokio::test(start_paused = true)]
async fn a_fresh_copy_into_a_service_waits_for_an_operator() {
    let queue = Queue::default();
    let source = queue.incoming().into_first::<Shop, _>(|_| None);
    let cluster = Cluster::new(1, |_| Shop::default()).with_source(source).started().await;
    cluster.feeds_delivered().await;
    queue.state().needs_copy = true;
    until_feed(&cluster.operator(), SOURCE, 0, |at| at.is_lost).await;
    assert_eq!(queue.state().releases, 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_copy_continues_through_a_reshape() {
    let queue = Queue::default();
    // One old group gets a much longer log, so the mark of the other one would not do for its rows.
    queue.state().changes.extend(vec![RowChange::Insert(row("10", 10)); 100]);
    queue.insert(10..60);
    let site = Site::new(program(&queue, 2), 1).await;
    table_becomes(&site.groups::<Owners>("owners").await.into(), 10..60).await;
    begin_copy(&site.operator(), &queue, 30..50).await;

    let site = site.reshape(program(&queue, 4)).await;
    let table = site.groups::<Owners>("owners").await.into();
    queue.insert(50..80);
    table_becomes(&table, 10..80).await;
    queue.state().is_busy = false;
    table_becomes(&table, 30..80).await;
    site.stop().await;
}
