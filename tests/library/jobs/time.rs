//! Windows close on the watermarks of all sources.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lovebird::Context;
use lovebird::feeds::{FeedOperator, commands};
use lovebird::jobs::{JobOperator, Windows};
use lovebird::services::NoService;
use lovebird::status::ReplicaActivity;
use lovebird::topics::{Retention, Topic};
use lovebird_tests::in_memory::{Cluster, until};
use tokio::time::{Instant, sleep};

use lovebird_tests::services::counts::*;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_window_waits_for_the_slowest_source_and_each_source_decides_what_is_late_in_it() {
    let outside = Outside::default();
    let mut site = Site::start(1, [outside.version(1, 2)]).await;
    site.process(0, &[5, 69, 59, 70]).await;
    site.cluster.kill(1).await;
    site.cluster.restart(1).await;
    site.process(0, &[58]).await;
    site.process(1, &[7, 69]).await;
    assert_eq!((outside.closed(), outside.late()), (vec![], vec![58]));
    let status = JobOperator::new(&site.cluster.operator()).status().await.unwrap().remove(0);
    assert_eq!((status.watermark, status.slowest_source.as_deref()), (Some(at(59)), Some("clicks/1")));
    assert_eq!((status.read_records, status.lag_records), (7, Some(0)));

    // The watermark also reaches the group that this record does not go to.
    let page = (0..)
        .map(|number| format!("{number}"))
        .find(|page| site.clicks.number_of(page.as_bytes()) != site.clicks.number_of(b"home"));
    site.clicks.group(1).propose(click(&page.unwrap(), 70)).await.unwrap();
    site.cluster.feeds_delivered().await;
    assert_eq!(outside.closed(), [(0, 3)]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn idle_sources_follow_the_busy_one_and_then_the_clock_and_the_job_sleeps() {
    let outside = Outside::default();
    let site = Site::start(1, [outside.version(1, 1).idle_after(SECOND)]).await;
    site.write(0, &[5, 115]).await;
    sleep(4 * SECOND).await;
    assert_eq!(outside.closed(), [(0, 1)]);
    sleep(10 * SECOND).await;
    assert_eq!(outside.closed(), [(0, 1)]);
    sleep(5 * SECOND).await;
    assert_eq!(outside.closed(), [(0, 1), (1, 1)]);
    site.process(1, &[100]).await;
    assert_eq!(outside.late(), [100]);

    let replicas =
        || site.cluster.node(1).groups_report().replicas.into_iter().filter(|replica| replica.group > 1);
    let sleeps = || replicas().all(|replica| replica.activity == ReplicaActivity::Asleep);
    until("all groups sleep", || sleeps().then_some(())).await;
    for _ in 0..50 {
        sleep(SECOND / 10).await;
        assert!(sleeps());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_silent_input_closes_nothing_even_if_it_was_idle_before() {
    let outside = Outside::default();
    let site = Site::start(1, [outside.version(1, 1).idle_after(SECOND)]).await;
    let operator = site.cluster.operator();
    site.process(0, &[59]).await;
    sleep(3 * SECOND).await;
    FeedOperator::new(&operator).pause("counts.v1.from-clicks").await.unwrap();
    sleep(SECOND).await;
    site.write(0, &[300]).await;
    site.write(1, &[58]).await;
    sleep(15 * SECOND).await;
    assert_eq!(outside.closed(), []);
    let trouble = JobOperator::new(&operator).status().await.unwrap().remove(0).trouble;
    assert_eq!(trouble.unwrap(), "the feed counts.v1.from-clicks is paused");
    FeedOperator::new(&operator).resume("counts.v1.from-clicks").await.unwrap();
    assert_eq!(until("the minute closes", || outside.closed().pop()).await, (0, 2));
}

/// Adds a job to a topic whose shards have each ended a minute after the one before. Returns the time until it has closed these minutes.
async fn time_to_close_a_backfill(nodes: u64, shards: u32) -> Duration {
    let cluster = Cluster::new(nodes, |_| NoService::default());
    let mut cluster = cluster.with_topic::<Click>("clicks", shards, Retention::forever()).started().await;
    let clicks = cluster.groups::<Topic<Click>>("clicks").await;
    for shard in 0..shards {
        clicks
            .group(shard)
            .propose(click(&format!("page {shard}"), u64::from(shard) * 60 + 30))
            .await
            .unwrap();
    }
    clicks.group(shards - 1).propose(click("home", u64::from(shards) * 60 + 30)).await.unwrap();

    let outside = Outside::default();
    let version = without_inputs(1, 2)
        .idle_after(5 * SECOND)
        .stream(commands::<Topic<Click>>("clicks"), |click| at(click.second), |click| [Input::Click(click)])
        .output("out", |name, events| events.exactly_once(name, outside.clone()));
    cluster.add_job(version).await;
    until("the job has read its input", || (outside.seen().len() > shards as usize).then_some(())).await;
    let began = Instant::now();
    while outside.closed().len() < shards as usize && began.elapsed() < 100 * SECOND {
        sleep(SECOND / 10).await;
    }
    let time = began.elapsed();
    assert_eq!(outside.closed(), Vec::from_iter((0..u64::from(shards)).map(|minute| (minute, 1))));
    time
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn after_a_backfill_any_number_of_idle_shards_delay_the_windows_by_twice_idle_after() {
    for (nodes, shards) in [(1, 2), (1, 4), (1, 8), (1, 16), (3, 8), (1, 32)] {
        let time = time_to_close_a_backfill(nodes, shards).await;
        assert!(time < 11 * SECOND, "{time:?} with {shards} shards on {nodes} nodes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_time_in_the_future_makes_no_record_late() {
    let outside = Outside::default();
    let site = Site::start(1, [outside.version(1, 1)]).await;
    let soon = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() + 3600;
    site.process(0, &[soon * 1000, soon]).await;
    assert_eq!((outside.seen().len(), outside.late()), (2, vec![]));
}

#[test]
fn a_record_counts_in_each_hopping_window_that_is_still_open() {
    let mut windows = Windows::<char, Vec<u64>>::hopping(30 * SECOND, 10 * SECOND);
    let mut add = |watermark, second| {
        windows.add(&Context::for_test(1, at(watermark)), at(second), 'a', |all| all.push(second)).is_ok()
    };
    assert_eq!([add(0, 5), add(0, 30), add(30, 29)], [true, true, false]);
    let closed =
        windows.close(&Context::for_test(2, at(40))).into_iter().map(|(window, _, all)| (window.start, all));
    assert_eq!(Vec::from_iter(closed), [(at(0), vec![5]), (at(10), vec![30, 29])]);
    assert_eq!((windows.next_close(), windows.iter().count()), (Some(at(50)), 2));
}
