//! Sinks that say why they fail, and sinks that lose what they have taken.

use std::sync::Arc;
use std::time::Duration;

use lovebird::feeds::{FIRST, SinkFailure};
use lovebird_tests::in_memory::{Cluster, until};
use tokio::time::{Instant, sleep};

use lovebird_tests::services::shop::*;

const SECOND: Duration = Duration::from_secs(1);

async fn sell_each(cluster: &Cluster<Shop>, numbers: impl Iterator<Item = u64>) {
    cluster.client().propose_all(&Vec::from_iter(numbers.map(|number| sell([number])))).await.unwrap();
}

fn ledger_that(mut judge: impl FnMut(&[u64]) -> Result<(), SinkFailure> + Send + 'static) -> Arc<Ledger> {
    let ledger = Ledger::new();
    ledger.stored().before = Some(Box::new(move |numbers| Ok(judge(numbers)?)));
    ledger
}

#[tokio::test(start_paused = true)]
async fn a_sink_with_limits_gets_large_batches_and_no_record_is_blamed() {
    let mut free_at = Instant::now();
    let ledger = ledger_that(move |numbers| match numbers.len() {
        101.. => Err(SinkFailure::send_less("too large")),
        _ if Instant::now() < free_at => Err(SinkFailure::try_after(SECOND, "too fast")),
        _ => {
            free_at = Instant::now() + SECOND;
            Ok(())
        }
    });
    let cluster = shop_with(&[sales(FIRST).dead_letters("refused").exactly_once("report", ledger.clone())])
        .started()
        .await;
    sell_each(&cluster, 0..2000).await;
    sleep(28 * SECOND).await;
    assert_eq!(ledger.first().len(), 2000);
    assert_eq!(until_feed(&cluster.operator(), "report", 0, |_| true).await.last_error, None);
    assert_eq!(letters(&cluster).await, []);
}

#[tokio::test(start_paused = true)]
async fn only_bad_records_become_dead_letters_and_each_only_once() {
    let bad = [1, 37, 38, 100];
    let [report, mails] = [(); 2].map(|()| {
        ledger_that(move |numbers| match numbers.iter().find(|number| bad.contains(number)) {
            Some(number) => Err(SinkFailure::bad_record(format!("no customer {number}"))),
            None => Ok(()),
        })
    });
    let source = || sales(FIRST).dead_letters("refused");
    let feeds = [source().exactly_once("report", report.clone()), mails.at_least_once("mail", source())];
    let mut cluster = shop_with(&feeds).started().await;
    sell_each(&cluster, 1..=100).await;
    cluster.feeds_delivered().await;
    // The sink loses everything, so the feed meets the same records again.
    cluster.kill(1).await;
    report.stored().cursors.clear();
    report.stored().numbers.clear();
    cluster.restart(1).await;
    until("the sink has all again", || (report.first().len() == 96).then_some(())).await;
    sleep(5 * SECOND).await;

    report.refuse(|_| true);
    sell_each(&cluster, 101..102).await;
    until_feed(&cluster.operator(), "report", 0, |at| at.failing_record == Some(101)).await;
    let letters = letters(&cluster).await;
    for (feed, ledger) in [("report", report), ("mail", mails)] {
        let own = letters.iter().filter(|letter| letter.feed == feed);
        let found =
            Vec::from_iter(own.map(|letter| (letter.index, letter.items.clone(), letter.error.clone())));
        assert_eq!(found, bad.map(|number| (number, vec![number], format!("no customer {number}"))));
        assert_eq!(ledger.first()[..96], Vec::from_iter((1..=100).filter(|number| !bad.contains(number))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_last_batch_that_was_rolled_back_comes_again() {
    let ledger = Ledger::new();
    let cluster = shop_with(&[sales(FIRST).exactly_once("report", ledger.clone())]).started().await;
    sell_each(&cluster, 1..2).await;
    cluster.feeds_delivered().await;
    let cursors = ledger.stored().cursors.clone();
    sell_each(&cluster, 2..3).await;
    until("the sink has it", || (ledger.first() == [1, 2]).then_some(())).await;
    *ledger.stored() = Stored { cursors, numbers: [(0, vec![1])].into(), ..Stored::default() };
    let at =
        until_feed(&cluster.operator(), "report", 0, |at| at.last_error.is_some() && !at.is_stopped).await;
    assert!(at.last_error.unwrap().contains("gone back from record 2 to 1"));
    until("the sink has it again", || (ledger.first() == [1, 2]).then_some(())).await;
}
