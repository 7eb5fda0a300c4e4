//! A record sees the rows that were written before it.

use std::time::Duration;

use lovebird::feeds::FeedOperator;
use lovebird::jobs::JobOperator;
use tokio::time::sleep;

use lovebird_tests::services::counts::*;

#[tokio::test(start_paused = true)]
async fn a_stream_waits_for_a_table_that_is_behind() {
    let outside = Outside::default();
    let site = Site::start(1, [outside.version(1, 2)]).await;
    let operator = site.cluster.operator();
    FeedOperator::new(&operator).pause("counts.v1.from-owners").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    site.owners.put("home", &7).await.unwrap();
    site.write(0, &[1]).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(outside.seen(), []);
    FeedOperator::new(&operator).resume("counts.v1.from-owners").await.unwrap();
    site.cluster.feeds_delivered().await;
    site.owners.delete("home").await.unwrap();
    site.process(1, &[2]).await;
    assert_eq!(outside.seen(), [(1, Some(7)), (2, None)]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_version_gets_the_rows_of_a_table_whose_log_is_gone() {
    let outside = Outside::default();
    let site = Site::start(1, [outside.version(1, 1), outside.version(2, 2)]).await;
    site.owners.put("home", &7).await.unwrap();
    for owner in 0..200 {
        site.owners.put("other", &owner).await.unwrap();
    }
    sleep(Duration::from_secs(3)).await;
    assert!(site.cluster.groups::<Owners>("owners").await.group(0).subscribe(1).next().await.is_err());
    let operator = site.cluster.operator();
    JobOperator::new(&operator).reprocess("counts", 2).await.unwrap();
    JobOperator::new(&operator).switch("counts", 2).await.unwrap();
    site.clicks.propose(click("other", 2)).await.unwrap();
    site.process(0, &[1]).await;
    assert_eq!((outside.seen(), outside.senders()), (vec![(1, Some(7)), (2, Some(199))], vec![2]));
}
