//! A second version reads the old log, takes over, and gives back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lovebird::Primary;
use lovebird::feeds::{FIRST, FeedOperator, Start};
use lovebird::jobs::{JobOperator, Stage};
use lovebird::operations::OperatorError;
use lovebird::settings::Config;
use lovebird_tests::harness::soak::Rng;
use lovebird_tests::in_memory::{Cluster, quick, until};
use tokio::time::{sleep, timeout};

use lovebird_tests::services::counts::*;
use lovebird_tests::services::shop::{Shop, sell};

fn refusal<T: std::fmt::Debug>(result: Result<T, OperatorError>) -> String {
    match result {
        Err(OperatorError::Refused(reason)) => reason,
        other => panic!("expected a refusal: {other:?}"),
    }
}

async fn stages(jobs: JobOperator<'_>) -> Vec<Stage> {
    jobs.status().await.unwrap().iter().map(|version| version.stage).collect()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_version_is_begun_compared_switched_to_and_the_old_one_deleted() {
    let outside = Outside::default();
    let mut site = Site::start(1, [outside.version(2, 2), outside.version(1, 1), without_output(3, 1)]).await;
    let (operator, client) = (site.cluster.operator(), site.cluster.job::<Counts>("counts"));
    let jobs = JobOperator::new(&operator);
    site.process(0, &[1, 2, 80]).await;
    site.process(1, &[81]).await;
    assert_eq!(stages(jobs).await, [Stage::Live, Stage::Waiting, Stage::Waiting]);
    assert!(refusal(jobs.switch("counts", 2).await).contains("`lovebird jobs reprocess counts 2` first"));
    assert!(refusal(jobs.reprocess("count", 2).await).contains("counts.v2"));
    assert!(refusal(jobs.delete("counts", 1).await).contains("is live"));
    jobs.reprocess("counts", 3).await.unwrap();
    assert!(refusal(jobs.switch("counts", 3).await).contains("add the missing feed"));

    jobs.reprocess("counts", 2).await.unwrap();
    let mut compared = jobs.compare("counts", 2, "home").await.unwrap();
    compared.other.sort();
    assert_eq!((compared.live.concat(), compared.other.concat()), ("(1, 4)".into(), "(2, 0)(2, 4)".into()));
    assert_eq!(client.query("home".into()).await, Ok((1, 4)));
    assert_eq!(client.version(2).query("home".into()).await, Ok((2, 4)));

    let groups = site.cluster.stored_groups(1).len();
    for _ in 0..2 {
        jobs.switch("counts", 2).await.unwrap();
        jobs.delete("counts", 1).await.unwrap();
    }
    until("its group is gone", || (site.cluster.stored_groups(1).len() == groups - 1).then_some(())).await;
    assert_eq!(client.query("home".into()).await, Ok((2, 4)));
    assert!(refusal(jobs.switch("counts", 1).await).contains("was deleted"));
    site.cluster.kill(1).await;
    site.cluster.restart(1).await;
    site.process(0, &[82, 130]).await;
    site.process(1, &[130]).await;
    assert_eq!(
        (outside.closed(), outside.seen().len(), outside.senders()),
        (vec![(0, 2), (1, 3)], 7, vec![1, 2])
    );
    assert_eq!(stages(jobs).await, [Stage::Deleted, Stage::Live, Stage::Standby]);
    let feeds = FeedOperator::new(&operator).status().await.unwrap();
    assert!(
        feeds.iter().all(|feed| !feed.name.starts_with("counts.v1") && feed.error.is_none()),
        "{feeds:?}"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_window_that_only_one_version_has_closed_is_sent_once() {
    let outside = Outside::default();
    let site = Site::start(1, [outside.version(1, 1), outside.version(2, 1).lateness(Duration::ZERO)]).await;
    let operator = site.cluster.operator();
    let jobs = JobOperator::new(&operator);
    jobs.reprocess("counts", 2).await.unwrap();
    let both = async |second| {
        site.write(0, &[second]).await;
        site.process(1, &[second]).await;
    };
    both(1).await;
    both(65).await;
    jobs.compare("counts", 2, "home").await.unwrap();
    site.cluster.feeds_delivered().await;
    assert_eq!(outside.closed(), [], "a comparison changes nothing");
    jobs.switch("counts", 2).await.unwrap();
    assert_eq!(outside.closed(), [(0, 2)]);
    both(125).await;
    jobs.switch("counts", 1).await.unwrap();
    both(195).await;
    assert_eq!(outside.closed(), [(0, 2), (1, 2), (2, 2)]);
}

async fn switches_under_load(nodes: u64, switches: u32) {
    let (outside, mut rng) = (Outside::default(), Rng(nodes));
    let mut site = Site::start(nodes, [outside.version(1, 2), outside.version(2, 3)]).await;
    let (clicks, owners, client) =
        (site.clicks.clone(), site.owners.clone(), site.cluster.job::<Counts>("counts"));
    let done = Arc::new(AtomicBool::new(false));
    let is_done = {
        let done = done.clone();
        move || done.load(Ordering::Relaxed)
    };
    let has_ended = is_done.clone();
    let writer = tokio::spawn(async move {
        let mut written = Vec::new();
        for number in (0..).take_while(|_| !has_ended()) {
            let click = click(&format!("page {}", number % 3), number * 7);
            owners.put(&click.page, &click.second).await.unwrap();
            clicks.group(number as u32 % 2).propose(click.clone()).await.unwrap();
            written.push(click);
            sleep(Duration::from_millis(40 * nodes)).await;
        }
        written
    });
    let reader = tokio::spawn(async move {
        let mut reads = Vec::new();
        while !is_done() {
            reads.push(client.query("page 0".into()).await.unwrap());
            sleep(Duration::from_millis(20 * nodes)).await;
        }
        reads
    });
    let operator = site.cluster.operator();
    let jobs = JobOperator::new(&operator);
    sleep(Duration::from_millis(500)).await;
    jobs.reprocess("counts", 2).await.unwrap();
    for round in 0..switches {
        let crash = async {
            if nodes > 1 {
                // Node 1 runs the switch.
                let victim = if round % 2 == 0 { 1 } else { 2 + rng.below(2) };
                sleep(Duration::from_millis(rng.below(400))).await;
                site.cluster.kill(victim).await;
                site.cluster.restart(victim).await;
            }
        };
        tokio::join!(jobs.switch("counts", 2 - round % 2), crash).0.unwrap();
        until("the new version sends", || (outside.senders().len() > round as usize + 1).then_some(())).await;
    }
    let compared = jobs.compare("counts", 2, "page 0").await.unwrap();
    let count = |answers: &[String]| answers.iter().map(|answer| answer[4..].to_owned()).max();
    assert_eq!(count(&compared.live), count(&compared.other));
    done.store(true, Ordering::Relaxed);
    let (written, reads) = (writer.await.unwrap(), reader.await.unwrap());
    site.cluster.feeds_delivered().await;

    assert!(
        reads.is_sorted_by_key(|(_, count)| count) && reads.iter().any(|(version, _)| *version == 2),
        "{reads:?}"
    );
    assert_eq!(outside.senders(), Vec::from_iter((0..=switches).map(|round| 1 + round % 2)));
    assert!(outside.seen().iter().map(|(second, _)| *second).eq(written.iter().map(|click| click.second)));
    assert!(outside.seen().iter().all(|(second, owner)| *owner >= Some(*second)));
    site.write(0, &[1 << 20]).await;
    site.process(1, &[1 << 20]).await;
    let mut minutes = BTreeMap::new();
    written.iter().for_each(|click| *minutes.entry((click.second / 60, &click.page)).or_insert(0) += 1);
    let mut minutes = Vec::from_iter(minutes.into_iter().map(|((minute, _), count)| (minute, count)));
    minutes.sort_unstable();
    assert_eq!(outside.closed(), minutes);
    site.cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_switch_and_the_way_back_under_load_lose_nothing_and_send_nothing_twice() {
    switches_under_load(1, 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn so_they_do_while_nodes_die() {
    switches_under_load(3, 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_versions_go_on_if_the_operator_and_the_node_die_in_a_switch() {
    let outside = Outside::default();
    let mut site = Site::start(1, [outside.version(1, 1), outside.version(2, 1)]).await;
    let operator = site.cluster.operator();
    let jobs = JobOperator::new(&operator);
    jobs.reprocess("counts", 2).await.unwrap();
    site.process(0, &[1]).await;
    // This feed has delivered everything, but never passes the cut.
    FeedOperator::new(&operator).pause("counts.v1.out").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    timeout(Duration::from_secs(2), jobs.switch("counts", 2)).await.unwrap_err();
    site.cluster.kill(1).await;
    site.cluster.restart(1).await;
    site.write(0, &[2]).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(site.home().await, (1, 1), "the live version answers while it waits");
    FeedOperator::new(&operator).resume("counts.v1.out").await.unwrap();
    site.cluster.feeds_delivered().await;
    assert_eq!((site.home().await, outside.seen().len(), outside.senders()), ((1, 2), 2, vec![1]));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_live_version_that_panics_is_replaced_only_by_force() {
    let outside = Outside::default();
    let site = Site::start_with(1, |mut cluster| {
        cluster.config.failed_records = None;
        cluster.with_job(outside.version(1, 1)).with_job(outside.version(2, 1))
    })
    .await;
    let operator = site.cluster.operator().with_timeout(Duration::from_secs(5));
    let jobs = JobOperator::new(&operator);
    jobs.reprocess("counts", 2).await.unwrap();
    site.clicks.propose(click("breaks version 1", 1)).await.unwrap();
    let error = jobs.switch("counts", 2).await.unwrap_err().to_string();
    assert!(error.contains("counts.v1/0 is unavailable"), "{error}");
    jobs.delete_by_force("counts", 1).await.unwrap();
    jobs.switch("counts", 2).await.unwrap();
    site.process(0, &[2]).await;
    assert_eq!((site.home().await, outside.seen()), ((2, 1), vec![(2, None)]));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_log_that_is_too_short_is_named_before_anything_begins() {
    let sales = lovebird::feeds::events::<Primary<Shop>, u64>(FIRST);
    let version = |number| {
        without_inputs(number, 1)
            .stream_by_log_time(sales.clone(), |_, sale| [Input::Click(click("home", sale))])
    };
    let cluster = Cluster::new(1, |_| Primary::<Shop>::default()).with_config(Config {
        snapshot_records: 20,
        keep_records: 2,
        ..quick()
    });
    let cluster = cluster.with_job(version(1)).with_job(version(2)).started().await;
    let (shop, operator, client) = (cluster.client(), cluster.operator(), cluster.job::<Counts>("counts"));
    for sale in 0..90 {
        shop.propose(sell([sale])).await.unwrap();
    }
    sleep(Duration::from_secs(3)).await;
    let jobs = JobOperator::new(&operator);
    let reason = refusal(jobs.reprocess("counts", 2).await);
    let first: u64 =
        reason.split("begins with record ").nth(1).unwrap().split(',').next().unwrap().parse().unwrap();
    assert_eq!(stages(jobs).await, [Stage::Live, Stage::Waiting]);
    jobs.reprocess_kept("counts", 2).await.unwrap();
    shop.propose(sell([90])).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(client.query("home".into()).await, Ok((1, 91)));
    assert_eq!(client.version(2).query("home".into()).await, Ok((2, 92 - first)));
}

#[tokio::test(start_paused = true)]
async fn an_input_can_be_reset_past_records() {
    let outside = Outside::default();
    let site = Site::start(1, [outside.version(1, 2)]).await;
    let operator = site.cluster.operator();
    let (feeds, input) = (FeedOperator::new(&operator), "counts.v1.from-clicks");
    site.process(0, &[1]).await;
    feeds.pause(input).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    site.write(0, &[2]).await;
    feeds.reset_even_healthy(input, Start::Now).await.unwrap();
    feeds.resume(input).await.unwrap();
    site.process(0, &[3]).await;
    assert_eq!(outside.seen(), [(1, None), (3, None)]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_reader_of_a_deleted_version_may_retry_while_the_live_one_is_unknown() {
    let outside = Outside::default();
    let site = Site::start(3, [outside.version(1, 1), outside.version(2, 1)]).await;
    let (operator, client) = (site.cluster.operator(), site.cluster.job::<Counts>("counts"));
    let jobs = JobOperator::new(&operator);
    site.process(0, &[1]).await;
    assert_eq!(client.query("home".into()).await, Ok((1, 1)));
    jobs.reprocess("counts", 2).await.unwrap();
    jobs.switch("counts", 2).await.unwrap();
    jobs.delete("counts", 1).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    let links = [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)];
    links.into_iter().for_each(|(from, to)| site.cluster.cut(from, to));
    let error = client.query("home".into()).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    links.into_iter().for_each(|(from, to)| site.cluster.heal(from, to));
    assert_eq!(client.query("home".into()).await, Ok((2, 1)));
}
