//! Feeds, views and links read the compacted changelog.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lovebird::feeds::{
    Batch, Cursor, FIRST, Feed, FeedOperator, ItemId, Sink, SinkError, SourceId, Start, events,
};
use lovebird::tables::changes;
use lovebird_tests::in_memory::restart_all;

use super::*;
use lovebird_tests::services::shop::until_feed;

type Item = (ItemId, Change<u32, String>);

/// A receiver for one group, which fails while it has no room.
#[derive(Clone, Default)]
struct Receiver(Arc<Mutex<Received>>);

#[derive(Default)]
struct Received {
    items: Vec<Item>,
    room: usize,
    refusals: u32,
    cursor: Option<Cursor>,
    loses_replies: bool,
}

impl Received {
    fn add(&mut self, items: Vec<Item>) -> Result<(), SinkError> {
        if self.items.len() + items.len() > self.room {
            self.refusals += 1;
            return Err("no room".into());
        }
        self.items.extend(items);
        Ok(())
    }
}

impl Receiver {
    fn state(&self) -> MutexGuard<'_, Received> {
        self.0.lock().unwrap()
    }

    /// Waits until the feed wants to deliver more than `room` items.
    async fn stall_at(&self, room: usize) {
        self.state().room = room;
        self.state().refusals = 0;
        until("the receiver is full", || (self.state().refusals > 0).then_some(())).await;
    }

    fn open(&self) {
        self.state().room = usize::MAX;
    }

    fn brief(&self) -> Vec<(u32, Option<usize>)> {
        brief(self.state().items.iter().map(|(_, change)| change))
    }

    fn rows(&self) -> Rows {
        let mut rows = Rows::new();
        self.state().items.iter().for_each(|(_, change)| apply(&mut rows, change.clone()));
        rows
    }

    /// Drops the items whose ids it knows.
    fn at_least_once<T: Backend>(&self) -> Feed {
        let receiver = self.clone();
        changes::<T>(FIRST).at_least_once("mail", move |id, change| {
            let mut state = receiver.state();
            let is_known = state.items.iter().any(|(known, _)| *known == id);
            std::future::ready(if is_known { Ok(()) } else { state.add(vec![(id, change)]) })
        })
    }
}

impl Sink<Change<u32, String>> for Receiver {
    async fn cursor(&self, _: &SourceId) -> Result<Option<Cursor>, SinkError> {
        Ok(self.state().cursor)
    }

    async fn deliver(&self, batch: Batch<Change<u32, String>>) -> Result<(), SinkError> {
        let mut state = self.state();
        batch.follows(state.cursor)?;
        if batch.is_beginning {
            state.items.clear();
        }
        state.add(batch.items)?;
        state.cursor = Some(batch.cursor.to_string().parse()?);
        if state.loses_replies { Err("the reply is lost".into()) } else { Ok(()) }
    }
}

/// Fills a table and purges its log. Only then does the program get the feeds.
async fn with_late_feeds<T: Backend>(cluster: Cluster<T>, feeds: Vec<Feed>) -> (Cluster<T>, Texts) {
    let cluster = cluster.started().await;
    let table = Texts::from(cluster.client());
    table.apply(Step::new().put(&0, &"old".into()).put(&77, &"gone".into())).await.unwrap();
    table.delete(&77).await.unwrap();
    fill(&table, 0..36).await;
    purge(&cluster).await;
    let mut cluster = cluster.with_plan(move |_, plan| feeds.iter().for_each(|feed| plan.add(feed.clone())));
    restart_all(&mut cluster).await;
    (cluster, table)
}

async fn troubles_in_mid_scan<T: Backend>(size: u64) {
    let (sink, mail) = (Receiver::default(), Receiver::default());
    let feeds = vec![changes::<T>(FIRST).exactly_once("report", sink.clone()), mail.at_least_once::<T>()];
    let (mut cluster, table) = with_late_feeds(purging::<T>(size), feeds).await;
    sink.stall_at(12).await;
    mail.stall_at(4).await;
    assert_eq!(sink.brief().len(), 12);
    disturb(&table).await;
    // Without the feeds' holds, these records would purge the log after the scan.
    for _ in 0..50 {
        table.apply(Step::new()).await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    cluster.restart(leader).await;
    sink.state().loses_replies = true;
    sink.stall_at(24).await;
    mail.stall_at(20).await;
    restart_all(&mut cluster).await;
    sink.open();
    mail.open();
    cluster.feeds_delivered().await;
    assert_eq!(sink.brief(), disturbed());
    assert_eq!(mail.brief(), disturbed());

    FeedOperator::new(&cluster.operator()).reset_even_healthy("report", Start::State).await.unwrap();
    let rows = rows_of(&table).await;
    until("the sink has only the live rows", || (sink.brief().len() == rows.len()).then_some(())).await;
    assert!(sink.rows() == rows);
    purge(&cluster).await;
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn feeds_survive_writes_kills_and_failing_sinks_in_mid_scan() {
    troubles_in_mid_scan::<InMemory>(3).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn feeds_of_a_table_on_disk_survive_the_same() {
    troubles_in_mid_scan::<InRedb>(1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_row_keeps_its_id_when_another_row_of_its_step_leaves_the_scan() {
    let mail = Receiver::default();
    let (mut cluster, table) =
        with_late_feeds(purging::<InMemory>(1), vec![mail.at_least_once::<InMemory>()]).await;
    mail.stall_at(13).await;
    table.delete(&12).await.unwrap();
    restart_all(&mut cluster).await;
    mail.open();
    cluster.feeds_delivered().await;
    assert!(mail.rows() == rows_of(&table).await, "{:?}", mail.brief());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_view_shows_a_write_only_when_the_rows_that_left_its_scan_are_back() {
    let sink = Receiver::default();
    let view = changes::<InMemory>(FIRST).view("copy", sink.clone()).with_timeout(Duration::from_secs(2));
    let (mut cluster, table) = with_late_feeds(purging::<InMemory>(1), vec![view.feed()]).await;
    let written = table.row(&30).await.unwrap().unwrap().version;
    sink.stall_at(12).await;
    disturb(&table).await;
    for _ in 0..2 {
        sink.stall_at(34).await;
        assert!(view.wait(0, written).await.is_err(), "the view lacks row 30: {:?}", sink.brief());
        restart_all(&mut cluster).await;
    }
    sink.open();
    view.with_timeout(Duration::from_secs(60)).wait(0, written).await.unwrap();
    assert_eq!(sink.brief(), disturbed());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_view_that_loses_its_log_begins_again_even_if_the_table_is_empty_by_then() {
    let sink = Receiver::default();
    let view = changes::<InMemory>(FIRST).view("copy", sink.clone()).with_timeout(Duration::from_secs(60));
    let (mut cluster, table) = with_late_feeds(purging::<InMemory>(1), vec![view.feed()]).await;
    sink.stall_at(12).await;
    for deleted in [0..5, 5..36] {
        let feeds = std::mem::take(&mut cluster.feeds);
        restart_all(&mut cluster).await;
        let written =
            table.apply(deleted.fold(Step::new(), |step, key| step.delete(&key))).await.unwrap().index;
        purge(&cluster).await;
        cluster.feeds = feeds;
        sink.open();
        restart_all(&mut cluster).await;
        view.wait(0, written).await.unwrap();
        assert!(sink.rows() == rows_of(&table).await, "{:?}", sink.brief());
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_copies_the_events_of_a_table_into_groups_on_disk() {
    let link = events::<InMemory, Change<u32, String>>(FIRST).link::<InRedb, _>(
        "copy",
        "disk",
        |Change { key, value, .. }| {
            [value.map_or(Step::new().delete(&key), |value| Step::new().put(&key, &value))]
        },
    );
    let cluster = purging::<InMemory>(1).with_groups("disk", 2, |_| InRedb::default());
    let cluster = cluster.with_feed(move |_| link.clone()).started().await;
    let table = Texts::from(cluster.client());
    fill(&table, 0..3).await;
    disturb(&table).await;
    cluster.feeds_delivered().await;
    assert!(rows_of(&cluster.groups::<InRedb>("disk").await.into()).await == rows_of(&table).await);
}

#[tokio::test(start_paused = true)]
async fn a_link_stops_at_a_step_across_groups() {
    let wide = |_| [(0..9).fold(Step::new(), |step, key| step.put(&key, &String::new()))];
    let cluster = purging::<InMemory>(1).with_groups("t", 2, |_| InMemory::default());
    let cluster = cluster
        .with_feed(move |_| changes::<InMemory>(FIRST).starting_now().link::<InMemory, _>("wide", "t", wide))
        .started()
        .await;
    Texts::from(cluster.client()).put(&0, &String::new()).await.unwrap();
    until_feed(&cluster.operator(), "wide", 0, |at| {
        at.last_error.as_ref().is_some_and(|error| error.contains("different groups"))
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_delete_is_not_lost_when_a_feed_dies_right_after_its_first_row() {
    let mail = Receiver::default();
    mail.open();
    let (mut cluster, table) =
        with_late_feeds(purging::<InMemory>(1), vec![mail.at_least_once::<InMemory>()]).await;
    until("a row has arrived", || mail.brief().pop()).await;
    let feeds = std::mem::take(&mut cluster.feeds);
    restart_all(&mut cluster).await;
    table.delete(&0).await.unwrap();
    cluster.feeds = feeds;
    restart_all(&mut cluster).await;
    cluster.feeds_delivered().await;
    assert!(mail.rows() == rows_of(&table).await, "{:?}", mail.brief());
}
