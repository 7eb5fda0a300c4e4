//! A second job fills a new table, and the old job goes.

use std::time::Duration;

use lovebird::feeds::FeedOperator;
use lovebird::jobs::{JobOperator, JobVersion, Stage, VersionStatus};
use lovebird::operations::OperatorError;
use lovebird::status::ReplicaActivity;
use lovebird::topics::Retention;
use lovebird_tests::in_memory::{restart_all, until};
use tokio::time::sleep;

use lovebird_tests::services::counts::{Counts, Site, named};
use lovebird_tests::services::replacement::{Minutes, filling, replace_a_job, rows, write_minute};

const SECOND: Duration = Duration::from_secs(1);

fn new_job(version: u32) -> JobVersion<Counts> {
    filling(named("new", version, 1), "right", str::to_lowercase)
}

/// The job `old` has read the minutes 0 and 1. The table of its successor exists.
async fn site(retention: Retention) -> Site {
    let site = Site::start_with(1, |it| {
        it.with_retention("clicks", retention)
            .with_groups("wrong", 1, |_| Minutes::default())
            .with_groups("right", 1, |_| Minutes::default())
            .with_job(filling(named("old", 1, 1), "wrong", str::to_owned))
    })
    .await;
    for minute in 0..2 {
        write_minute(&site, minute).await;
    }
    site.cluster.feeds_delivered().await;
    site
}

/// The topic has deleted the minutes 0 and 1, and keeps the minutes 2 and 3.
async fn site_with_expired_input() -> Site {
    let mut site = site(Retention::time(2 * SECOND)).await;
    sleep(10 * SECOND).await;
    site.cluster = site.cluster.with_retention("clicks", Retention::forever());
    restart_all(&mut site.cluster).await;
    for minute in 2..4 {
        write_minute(&site, minute).await;
    }
    site
}

async fn status(site: &Site, job: &str, version: u32) -> VersionStatus {
    let all = JobOperator::new(&site.cluster.operator()).status().await.unwrap();
    all.into_iter().find(|it| it.job == job && it.version == version).unwrap()
}

#[track_caller]
fn assert_refused(result: Result<(), OperatorError>, text: &str) {
    assert!(matches!(&result, Err(OperatorError::Refused(reason)) if reason.contains(text)), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn a_second_job_corrects_the_past_and_the_old_one_is_deleted() {
    replace_a_job(1, |job, groups| named(job, 1, groups)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn so_it_does_on_three_nodes() {
    replace_a_job(3, |job, groups| named(job, 1, groups)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_calls_of_a_new_job_decide_whether_it_goes_live_on_expired_input() {
    let cases = [
        (new_job(1), Stage::Waiting, 0),
        (new_job(1).allow_partial_input(), Stage::Live, 0),
        (new_job(1).allow_partial_input().refuse_late_start(), Stage::Waiting, 0),
        (new_job(1).replaces("old"), Stage::Waiting, 0),
        (new_job(1).allow_partial_input().replaces("old"), Stage::Live, 0),
        (new_job(1).replaces("old").allow_partial_input(), Stage::Live, 0),
    ];
    for (case, (version, stage, missed_records)) in cases.into_iter().enumerate() {
        let mut site = site_with_expired_input().await;
        site.cluster.add_job(version).await;
        sleep(SECOND).await;
        let status = status(&site, "new", 1).await;
        assert_eq!((status.stage, status.missed_records), (stage, missed_records), "case {case}");
        assert_eq!(rows(&site.cluster, "right").await.is_empty(), stage == Stage::Waiting, "case {case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_refuses_expired_input_waits_until_an_operator_begins_it() {
    let mut site = site_with_expired_input().await;
    site.cluster.add_job(new_job(1).replaces("old")).await;
    restart_all(&mut site.cluster).await;
    let operator = site.cluster.operator();
    let jobs = JobOperator::new(&operator);
    assert_refused(jobs.reprocess("new", 1).await, "clicks/0 begins with record 3");
    assert_refused(jobs.delete("old", 1).await, "new.v1, which replaces it, is not live");
    let trouble = status(&site, "new", 1).await.trouble.unwrap();
    assert!(trouble.contains("`lovebird jobs reprocess new 1 --from-kept`"), "{trouble}");
    let replicas = || site.cluster.node(1).groups_report().replicas.into_iter().filter(|it| it.group > 1);
    until("all groups sleep", || replicas().all(|it| it.activity == ReplicaActivity::Asleep).then_some(()))
        .await;

    jobs.reprocess_kept("new", 1).await.unwrap();
    site.cluster.feeds_delivered().await;
    assert_eq!(rows(&site.cluster, "right").await, ["home 2: 2"]);
    assert_eq!(status(&site, "new", 1).await.missed_records, 4);
    jobs.delete("old", 1).await.unwrap();

    // The choice was for one version, although the next one would lack no more.
    site.cluster.add_job(new_job(2)).await;
    assert_refused(jobs.reprocess("new", 2).await, "--from-kept");
    assert_eq!(status(&site, "new", 1).await.stage, Stage::Live);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_job_that_has_refused_to_begin_is_deleted_without_force() {
    let mut site = site_with_expired_input().await;
    site.cluster.add_job(new_job(1).replaces("old")).await;
    site.cluster.remove_job("new", 1).await;
    site.cluster.feeds_delivered().await;
    assert_eq!(rows(&site.cluster, "right").await, [""; 0]);
    assert_eq!(status(&site, "old", 1).await.stage, Stage::Live);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_old_job_stays_until_the_new_one_has_caught_up_and_its_own_output_is_delivered() {
    for (paused, reason) in [("new.v1.from-clicks", "new.v1 has read"), ("old.v1.rows", "has not delivered")]
    {
        let mut site = site(Retention::forever()).await;
        site.cluster.add_job(new_job(1).replaces("old")).await;
        site.cluster.feeds_delivered().await;
        let operator = site.cluster.operator().with_timeout(5 * SECOND);
        let jobs = JobOperator::new(&operator);
        FeedOperator::new(&operator).pause(paused).await.unwrap();
        sleep(SECOND).await;
        write_minute(&site, 2).await;
        site.cluster.feeds_delivered().await;
        let deleted = jobs.delete("old", 1).await;
        assert!(
            matches!(&deleted, Err(OperatorError::Unavailable(text)) if text.contains(reason)),
            "{deleted:?}"
        );

        FeedOperator::new(&operator).resume(paused).await.unwrap();
        jobs.delete("old", 1).await.unwrap();
        assert_eq!(rows(&site.cluster, "wrong").await.len(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn a_live_job_that_nothing_replaces_goes_only_by_force() {
    let mut site = site(Retention::forever()).await;
    let operator = site.cluster.operator();
    let jobs = JobOperator::new(&operator);
    assert_refused(jobs.delete("old", 1).await, "`JobVersion::replaces`");
    jobs.delete_by_force("old", 1).await.unwrap();
    site.cluster.remove_job("old", 1).await;
    assert_eq!(jobs.status().await.unwrap(), []);

    site.cluster.add_job(new_job(1)).await;
    site.cluster.feeds_delivered().await;
    assert_eq!(rows(&site.cluster, "right").await, ["home 0: 2"]);
}
