//! A version that has missed or repeated input says so.

use lovebird::feeds::{FIRST, FeedOperator, Start};
use lovebird::jobs::{JobOperator, JobVersion, VersionStatus};
use lovebird::settings::Config;
use lovebird_tests::in_memory::{Cluster, quick, restart_all, until};
use metrics_exporter_prometheus::PrometheusBuilder;

use lovebird_tests::services::counts::{Counts, Input, click, without_inputs};
use lovebird_tests::services::shop::{Shop, sales, sell, until_feed};

const INPUT: &str = "counts.v1.from-0";

/// The job cannot take this sale.
const BAD: u64 = 666;

fn version(number: u32) -> JobVersion<Counts> {
    without_inputs(number, 1).stream_by_log_time(sales(FIRST), |_, sale| {
        assert_ne!(sale, BAD);
        [Input::Click(click("home", sale))]
    })
}

async fn statuses(cluster: &Cluster<Shop>) -> Vec<VersionStatus> {
    cluster.feeds_delivered().await;
    JobOperator::new(&cluster.operator()).status().await.unwrap()
}

#[track_caller]
fn assert_says(status: &VersionStatus, text: &str) {
    assert!(status.trouble.as_ref().is_some_and(|trouble| trouble.contains(text)), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_job_that_is_added_after_a_purge_names_what_it_has_missed() {
    let options = Config { keep_records: 0, ..quick() };
    let mut cluster = Cluster::start_with(1, options, Shop::for_node).await;
    for sale in 1..=8 {
        cluster.client().propose(sell([sale])).await.unwrap();
    }
    cluster.operator().take_snapshot().await.unwrap();
    until("the log is purged", || (cluster.node(1).status().first > 8).then_some(())).await;
    cluster.client().propose(sell([9])).await.unwrap();

    cluster.kill(1).await;
    let mut cluster = cluster.with_job(version(1)).with_job(version(2).allow_partial_input());
    cluster.restart(1).await;
    JobOperator::new(&cluster.operator()).reprocess_kept("counts", 1).await.unwrap();
    JobOperator::new(&cluster.operator()).reprocess("counts", 2).await.unwrap();
    let statuses = statuses(&cluster).await;
    assert_says(&statuses[0], "before record 9");
    assert_eq!((statuses[0].missed_records, statuses[0].reset_inputs), (8, 0));
    assert_eq!((statuses[1].missed_records, &statuses[1].trouble), (0, &None));
}

#[tokio::test(start_paused = true)]
async fn a_reset_marks_its_version_for_good_but_not_the_next_one() {
    let mut cluster =
        Cluster::new(1, Shop::for_node).with_job(version(1)).with_job(version(2)).started().await;
    cluster.client().propose(sell([1])).await.unwrap();
    assert_eq!(statuses(&cluster).await[0].trouble, None);
    FeedOperator::new(&cluster.operator()).reset_even_healthy(INPUT, Start::First).await.unwrap();
    restart_all(&mut cluster).await;
    JobOperator::new(&cluster.operator()).reprocess("counts", 2).await.unwrap();
    let statuses = statuses(&cluster).await;
    assert_says(&statuses[0], "was reset");
    assert_eq!(statuses[0].reset_inputs, 1);
    assert_eq!(statuses[1].trouble, None);
}

#[tokio::test(start_paused = true)]
async fn a_skipped_record_counts_as_missed() {
    let cluster = Cluster::new(1, Shop::for_node).with_job(version(1)).started().await;
    let operator = cluster.operator();
    cluster.client().propose(sell([BAD])).await.unwrap();
    until_feed(&operator, INPUT, 0, |at| at.failing_record == Some(1)).await;
    FeedOperator::new(&operator).skip(INPUT, 0, 1).await.unwrap();
    until_feed(&operator, INPUT, 0, |at| !at.is_stopped).await;
    let status = statuses(&cluster).await.remove(0);
    assert_says(&status, "skipped record 1");
    assert_eq!(status.missed_records, 1);
}

#[test]
fn the_metrics_show_a_reset() {
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn test() {
        let metrics = PrometheusBuilder::new().install_recorder().unwrap();
        let shows = |metric: &str, value: &str| {
            let is_meant = |line: &&str| line.starts_with(metric) && line.contains(r#"name="counts.v1""#);
            metrics.render().lines().find(is_meant)?.ends_with(value).then_some(())
        };
        let cluster = Cluster::new(1, Shop::for_node).with_job(version(1)).started().await;
        cluster.client().propose(sell([1])).await.unwrap();
        cluster.feeds_delivered().await;
        until("the job is sound", || shows("lovebird_job_reset_inputs", " 0")).await;
        FeedOperator::new(&cluster.operator()).reset_even_healthy(INPUT, Start::Now).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        assert!(
            shows("lovebird_job_reset_inputs", " 1")
                .and(shows("lovebird_job_missed_records", " 0"))
                .is_some()
        );
    }
    lovebird_tests::own_process::alone(test);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_input_that_parks_its_job_can_be_skipped() {
    use lovebird_tests::services::counts::{Site, click, without_output};
    let settings = lovebird::FailedRecords::skip().skips_per_minute(1);
    let site =
        Site::start_with(1, |it| it.with_failed_records(settings).with_job(without_output(1, 1))).await;
    let operator = site.cluster.operator();
    site.process(0, &[1]).await;
    site.clicks.group(0).propose(click("breaks version 1", 2)).await.unwrap();
    until_feed(&operator, "counts.v1.from-clicks", 0, |at| at.failing_record == Some(2)).await;
    // The second attempt parks the group, and the feed's next questions time out.
    tokio::time::sleep(std::time::Duration::from_secs(50)).await;
    FeedOperator::new(&operator).skip("counts.v1.from-clicks", 0, 2).await.unwrap();
    site.process(0, &[3]).await;
    assert_eq!(site.home().await, (1, 2));
}
