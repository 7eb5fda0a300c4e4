//! Records go when their retention allows it, and no other setting lets them go earlier.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use lovebird::feeds::{FeedOperator, LiveFeeds, commands};
use lovebird::settings::Keep;
use lovebird::subscriptions::SubscribeError;
use lovebird_storage::Disk;
use lovebird_tests::in_memory::restart_all;

use super::*;

const EIGHT_SECONDS: Retention = Retention::time(Duration::from_secs(8));

fn segments(cluster: &Cluster) -> usize {
    cluster.disk(1).list("log".as_ref()).unwrap().len()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_sleeping_topic_frees_its_disk_after_its_time_and_not_before() {
    let cluster = nodes(3, EIGHT_SECONDS).with_config(Config::default()).in_place().await;
    let writer = client(&cluster).await;
    for batch in Vec::from_iter((1..500).map(line)).chunks(25) {
        writer.propose_all(batch).await.unwrap();
    }
    let full = segments(&cluster);
    pass(4).await;
    append(&cluster, 500..503).await;
    pass(3).await;
    assert_eq!(firsts(&cluster).await, [1; 3]);
    pass(4).await;
    assert_eq!(firsts(&cluster).await, [500; 3]);
    assert_eq!(read_up_to(&cluster, 502).await, 500);
    cluster.until_asleep().await;
    pass(4).await;
    assert_eq!(firsts(&cluster).await, [503; 3]);
    assert!(full >= 4 && segments(&cluster) <= 2, "{full} segments, then {}", segments(&cluster));
    append(&cluster, 503..504).await;
    assert_eq!(read_up_to(&cluster, 503).await, 503);
}

#[tokio::test(start_paused = true)]
async fn restarts_neither_hasten_nor_prevent_the_end_of_a_quiet_topic() {
    let mut cluster = nodes(1, EIGHT_SECONDS).in_place().await;
    append(&cluster, 1..50).await;
    for first in [1, 50] {
        restart_all(&mut cluster).await;
        pass(6).await;
        assert_eq!(firsts(&cluster).await, [first]);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn one_clock_that_is_years_ahead_deletes_nothing() {
    let mut cluster = nodes(3, EIGHT_SECONDS).in_place().await;
    append(&cluster, 1..50).await;
    cluster.kill(3).await;
    cluster.set_clock(3, || u64::MAX / 2);
    cluster.restart(3).await;
    pass(5).await;
    assert_eq!(firsts(&cluster).await, [1; 3]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_small_limit_keeps_at_least_its_bytes_and_not_much_more() {
    let cluster = nodes(1, Retention::bytes(65_000)).with_config(Config::default()).in_place().await;
    for next in (6..100).step_by(5) {
        append(&cluster, next - 5..next).await;
        pass(if next == 6 { 30 } else { 1 }).await;
        let kept = next - firsts(&cluster).await[0];
        // The openings and closings of sessions take the room of a few items.
        assert!((32.min(next - 1)..=55).contains(&kept), "{kept} before {next}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_from_the_oldest_record_skips_nothing_later() {
    let mut cluster = nodes(1, Retention::bytes(0)).in_place().await;
    let mut reader = client(&cluster).await.subscribe_from_oldest();
    append(&cluster, 1..2).await;
    reader.next().await.unwrap();
    restart_all(&mut cluster).await;
    append(&cluster, 2..30).await;
    pass(3).await;
    assert_eq!(reader.next().await.unwrap_err(), SubscribeError::Purged { next: 2, first: 30 });
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_limits_of_the_node_take_nothing_and_snapshots_do_not_pile_up() {
    let mut cluster = nodes(1, Retention::forever());
    let keep = Some(Keep { time: Duration::ZERO, bytes: 0, records: 0 });
    cluster.config = Config { keep, history_log_bytes: 1, snapshot_records: 2, ..cluster.config.clone() };
    let mut cluster = cluster.in_place().await;
    append(&cluster, 1..100).await;
    restart_all(&mut cluster).await;
    append(&cluster, 100..200).await;
    let snapshots = status(&cluster, 1).await.history.unwrap().snapshots;
    assert!((8..=20).contains(&snapshots), "{snapshots}");
    assert_eq!(read_up_to(&cluster, 199).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_feed_holds_records_beyond_their_retention() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let sink = seen.clone();
    let feed = commands::<Lines>(NAME).at_least_once("copy", move |_, line| {
        sink.lock().unwrap().push(line);
        async { Ok(()) }
    });
    let cluster =
        nodes(1, Retention::time(Duration::from_secs(2))).with_feed(move |_| feed.clone()).started().await;
    cluster.feeds_delivered().await;
    FeedOperator::new(&cluster.operator()).pause("copy").await.unwrap();
    pass(1).await;
    append(&cluster, 1..70).await;
    pass(4).await;
    assert!(seen.lock().unwrap().is_empty());
    FeedOperator::new(&cluster.operator()).resume("copy").await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(*seen.lock().unwrap(), Vec::from_iter((1..70).map(line)));
    pass(4).await;
    assert_eq!(firsts(&cluster).await, [70]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_name_with_a_state_keeps_its_records_through_a_repair_that_takes_its_snapshots() {
    let cluster = Cluster::new(3, Sum::for_node).with_groups(NAME, 1, Sum::for_group);
    let cluster = cluster.with_retention(NAME, EIGHT_SECONDS).in_place().await;
    let sums = cluster.groups::<Sum>(NAME).await.group(0);
    for seconds in [11, 3] {
        sums.propose_all(&[1, 2, 3]).await.unwrap();
        pass(seconds).await;
    }
    cluster.operator().for_group(GROUP).repair(&cluster.network.transport("operator"), 3).await.unwrap();
    pass(2).await;
    assert_eq!(firsts(&cluster).await, [4; 3]);
    pass(7).await;
    assert_eq!(firsts(&cluster).await, [7; 3]);
    assert_eq!(sums.propose(0).await.unwrap().reply, 12);
}

#[tokio::test(start_paused = true)]
async fn a_retention_that_is_set_at_run_time_counts_until_the_next_start() {
    let mut cluster = nodes(1, EIGHT_SECONDS).with_groups("sums", 1, Sum::for_group).in_place().await;
    assert!(cluster.node(1).set_retention("sums", EIGHT_SECONDS).is_err());
    append(&cluster, 1..50).await;
    cluster.node(1).set_retention(NAME, Retention::forever()).unwrap();
    pass(60).await;
    assert_eq!(firsts(&cluster).await, [1]);

    cluster.node(1).set_retention(NAME, Retention::bytes(30_000)).unwrap();
    pass(31).await;
    let first = read_up_to(&cluster, 49).await;
    assert!((2..=32).contains(&first), "{first}");

    restart_all(&mut cluster).await;
    pass(20).await;
    assert_eq!(firsts(&cluster).await, [50]);
}

#[tokio::test(start_paused = true)]
async fn a_feed_that_is_added_at_run_time_begins_with_the_oldest_record_and_then_skips_nothing() {
    let live = LiveFeeds::new();
    let mut cluster = nodes(1, Retention::forever()).with_live_feeds(live.clone()).in_place().await;
    append(&cluster, 1..30).await;
    cluster.node(1).set_retention(NAME, Retention::bytes(0)).unwrap();
    pass(31).await;
    cluster.node(1).set_retention(NAME, Retention::forever()).unwrap();
    append(&cluster, 30..35).await;

    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    let sink = seen.clone();
    let feed = commands::<Lines>(NAME).starting_with_oldest().at_least_once("late", move |_, line| {
        sink.lock().unwrap().insert(line);
        async { Ok(()) }
    });
    live.add(feed.clone()).unwrap();
    assert!(live.add(feed).unwrap_err().to_string().contains("two feeds have the name late"));
    cluster.until("the feed delivers", || seen.lock().unwrap().len() == 5).await;

    FeedOperator::new(&cluster.operator()).pause("late").await.unwrap();
    restart_all(&mut cluster).await;
    cluster.node(1).set_retention(NAME, Retention::bytes(0)).unwrap();
    append(&cluster, 35..70).await;
    pass(31).await;
    FeedOperator::new(&cluster.operator()).resume("late").await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(*seen.lock().unwrap(), BTreeSet::from_iter((30..70).map(line)));
}

/// Appends the items up to `last` in entries of about 50 kB, in less than a second.
async fn backfill(writer: &Client<Lines>, last: u64) {
    for batch in Vec::from_iter((1..=last).map(line)).chunks(50) {
        writer.propose_all(batch).await.unwrap();
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_backfill_does_not_outstay_a_limit_for_bytes() {
    const LIMIT: Retention = Retention::bytes(500_000);
    // The limit counts from the start, or is set after the backfill. A stretch then has 256 KiB, or 1 MiB.
    for (declared, kept_max) in [(LIMIT, 1200), (Retention::forever(), 2000)] {
        let cluster = nodes(1, declared).with_config(Config::default()).in_place().await;
        pass(5).await;
        backfill(&client(&cluster).await, 4000).await;
        cluster.node(1).set_retention(NAME, LIMIT).unwrap();
        pass(2).await;
        let kept = 4001 - read_up_to(&cluster, 4000).await;
        assert!((300..=kept_max).contains(&kept), "{kept} items stay under {declared:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shorter_retention_frees_a_full_disk_although_an_older_topic_stays() {
    const FLOOR: u64 = 1 << 20;
    let cluster = nodes(1, Retention::forever()).with_config(Config::default());
    let cluster = cluster.with_topic::<String>("older", 1, Retention::forever());
    cluster.disk(1).set_size(Some(50 * FLOOR));
    let cluster = cluster.in_place().await;
    let older = cluster.groups::<Lines>("older").await.group(0);
    backfill(&older, 1500).await;
    backfill(&client(&cluster).await, 2500).await;
    cluster.disk(1).leave_free(FLOOR * 5 / 2);
    pass(4).await;
    let error = older.propose(line(1501)).await.unwrap_err().to_string();
    assert!(error.contains("no room for commands"), "{error}");

    cluster.node(1).set_retention(NAME, Retention::bytes(0)).unwrap();
    let has_room = || cluster.disk(1).free_bytes("".as_ref()) > Some(FLOOR * 13 / 4);
    cluster.until("the room has come back", has_room).await;
    pass(2).await;
    assert_eq!(older.propose(line(1501)).await.unwrap().index, 1501);
}
