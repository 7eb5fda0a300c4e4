//! Sinks that fail, panic or hang, and what operators can do about it.

use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use lovebird::feeds::{FIRST, FeedOperator, Start, events};
use lovebird::operations::OperatorError;
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_tests::in_memory::{Cluster, steady, until};
use lovebird_tests::network::{Fault, faulty_network};
use tokio::time::sleep;

use lovebird_tests::services::shop::*;

fn refusal(result: Result<(), OperatorError>) -> String {
    let Err(OperatorError::Refused(reason)) = result else { panic!("not refused: {result:?}") };
    reason
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_record_that_cannot_be_delivered_stops_its_group_until_an_operator_skips_it() {
    let (report, mails) = (Ledger::new(), Ledger::new());
    let (sink, function) = (report.clone(), mails.clone());
    let cluster = Cluster::new(3, Shop::for_node).with_groups("a", 2, Shop::for_group);
    let cluster = cluster.with_feed(move |_| sales("a").exactly_once("report", sink.clone()));
    let cluster = cluster.with_feed(move |_| function.at_least_once("mail", sales("a"))).started().await;
    let (operator, a) = (cluster.operator(), cluster.groups::<Shop>("a").await);
    let feeds = FeedOperator::new(&operator);
    [&report, &mails].into_iter().for_each(|ledger| ledger.refuse(|number| number == 37));
    a.group(0).propose_all(&Vec::from_iter((1..=100).map(|number| sell([number])))).await.unwrap();
    a.group(1).propose(sell([500])).await.unwrap();

    for (feed, ledger) in [("report", &report), ("mail", &mails)] {
        let stopped = until_feed(&operator, feed, 0, |at| at.failing_record == Some(37)).await;
        assert_eq!(
            (stopped.last_error.unwrap().as_str(), stopped.cursor, stopped.lag_records),
            ("record 37: no such customer", 36, Some(64))
        );
        assert!(stopped.is_stopped && !stopped.is_lost && stopped.held_bytes > 0);
        assert_eq!(ledger.numbers(), [(0, Vec::from_iter(1..37)), (1, vec![500])].into());
    }
    let calls = report.stored().calls;
    sleep(Duration::from_secs(60)).await;
    assert!((8..40).contains(&(report.stored().calls - calls)), "it backs off, and keeps trying");
    assert!(until_feed(&operator, "report", 0, |_| true).await.lag >= Duration::from_secs(60));
    let troubles =
        Vec::from_iter(operator.reports().await.into_iter().flat_map(|(_, report)| report.unwrap().troubles));
    assert!(
        troubles.contains(&"the feed report has stopped in group 0: record 37: no such customer".to_owned()),
        "{troubles:?}"
    );

    assert_eq!(refusal(feeds.skip("report", 0, 38).await), "report/0 has stopped at record 37, not at 38");
    assert!(refusal(feeds.skip("report", 1, 1).await).contains("nothing to skip"));
    assert!(refusal(feeds.pause("reports").await).contains(r#"there are ["mail", "report"]"#));
    assert!(refusal(feeds.reset_even_healthy("report", Start::State).await).contains("starting_with_state"));
    feeds.skip("report", 0, 37).await.unwrap();
    mails.refuse(|_| false);
    cluster.feeds_delivered().await;
    assert_eq!((report.first(), mails.first()), ((1..37).chain(38..=100).collect(), (1..=100).collect()));
    let after = until_feed(&operator, "report", 0, |at| !at.is_stopped).await;
    assert_eq!((after.skipped[0].0, after.last_error.is_some()), (37, true));
}

#[tokio::test(start_paused = true)]
async fn an_event_of_another_type_and_a_command_that_the_target_cannot_decode_stop_their_feeds() {
    let cluster =
        Cluster::new(1, Shop::for_node).with_groups("sums", 1, |_| lovebird_tests::in_memory::Sum::default());
    let cluster =
        cluster.with_feed(|_| events::<Shop, String>(FIRST).at_least_once("texts", |_, _| async { Ok(()) }));
    let cluster = cluster
        .with_feed(|_| sales(FIRST).link::<Shop, _>("wrong", "sums", |number| [sell([number])]))
        .started()
        .await;
    cluster.client().propose_all(&[sell([]), sell([200])]).await.unwrap();
    for (feed, text) in [
        ("texts", "record 2: cannot decode its events"),
        ("wrong", "record 2: the target's group 0 has not taken a command"),
    ] {
        let error = until_feed(&cluster.operator(), feed, 0, |at| at.failing_record == Some(2))
            .await
            .last_error
            .unwrap();
        assert!(error.starts_with(text), "{error}");
    }
}

/// The node has one thread, which a blocked sink would stop.
#[tokio::test]
async fn a_sink_that_panics_or_blocks_its_thread_harms_only_its_feed() {
    let (ledger, (release, blocked)) = (Ledger::new(), mpsc::channel::<()>());
    let (sink, blocked) = (ledger.clone(), Arc::new(Mutex::new(blocked)));
    let blocks = sales(FIRST).at_least_once("blocks", move |_, _| {
        blocked.lock().unwrap().recv().ok();
        async { Ok(()) }
    });
    let cluster = Cluster::new(1, Shop::for_node)
        .with_config(steady())
        .with_feed(move |_| blocks.clone().timeout(Duration::from_millis(200)))
        .with_feed(|_| {
            sales(FIRST).at_least_once("panics", |_, number| async move { panic!("not\n{number}") })
        })
        .with_feed(move |_| sales(FIRST).exactly_once("sound", sink.clone()))
        .started()
        .await;
    cluster.client().propose(sell([5])).await.unwrap();
    for (feed, text) in [
        ("blocks", "record 1: the sink has not answered within 200ms"),
        ("panics", "record 1: the feed's code panicked: not 5"),
    ] {
        assert_eq!(
            until_feed(&cluster.operator(), feed, 0, |at| at.is_stopped).await.last_error.unwrap(),
            text
        );
    }
    cluster.client().propose(sell([6])).await.unwrap();
    until("the sound feed delivers", || (ledger.first() == [5, 6]).then_some(())).await;
    drop(release);
    until_feed(&cluster.operator(), "blocks", 0, |at| at.cursor == 2 && !at.is_stopped).await;
}

#[tokio::test(start_paused = true)]
async fn a_sink_that_has_lost_its_last_batches_gets_them_again() {
    let ledger = Ledger::new();
    let sink = ledger.clone();
    let cluster = Cluster::new(1, Shop::for_node)
        .with_feed(move |_| sales(FIRST).exactly_once("report", sink.clone()))
        .started()
        .await;
    cluster.client().propose(sell([1])).await.unwrap();
    cluster.feeds_delivered().await;
    let backup = {
        let stored = ledger.stored();
        (stored.cursors.clone(), stored.numbers.clone())
    };
    cluster.client().propose_all(&[sell([2]), sell([])]).await.unwrap();
    cluster.feeds_delivered().await;
    {
        let stored = &mut *ledger.stored();
        (stored.cursors, stored.numbers) = backup;
    }
    cluster.client().propose(sell([3])).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(ledger.first(), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_reset_delivers_again_and_a_removed_feed_stays_removed_after_a_restart() {
    let ledger = Ledger::new();
    let sink = ledger.clone();
    let cluster = Cluster::new(1, Shop::for_node).with_groups("b", 1, Shop::for_group);
    let cluster = cluster.with_feed(|_| sales(FIRST).link::<Shop, _>("copy", "b", |number| [sell([number])]));
    let mut cluster =
        cluster.with_feed(move |_| sales(FIRST).exactly_once("report", sink.clone())).started().await;
    let operator = cluster.operator();
    let feeds = FeedOperator::new(&operator);
    cluster.client().propose(sell([1])).await.unwrap();
    cluster.feeds_delivered().await;
    for feed in ["report", "copy"] {
        feeds.reset(feed, Some(0), Start::First).await.unwrap();
    }
    cluster.feeds_delivered().await;
    assert_eq!(
        (ledger.first(), numbers_in(&cluster.groups::<Shop>("b").await).await),
        (vec![1, 1], ledger.numbers())
    );

    feeds.remove("report").await.unwrap();
    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.client().propose(sell([2])).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert!(refusal(feeds.resume("report").await).contains("was removed"));
    feeds.reset("report", None, Start::Now).await.unwrap();
    cluster.feeds_delivered().await;
    cluster.client().propose(sell([3])).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(ledger.first(), [1, 1, 3]);
}

#[tokio::test]
async fn a_call_that_blocks_for_good_stops_only_its_group_and_can_be_skipped() {
    let (seen, (_release, blocked)) = (Arc::new(Mutex::new(Vec::new())), mpsc::channel::<()>());
    let (sink, blocked) = (seen.clone(), Mutex::new(blocked));
    let feed = sales("a").at_least_once("mail", move |_, number| {
        match number {
            3 => _ = blocked.lock().unwrap().recv(),
            _ => sink.lock().unwrap().push(number),
        }
        async { Ok(()) }
    });
    let cluster = Cluster::new(1, Shop::for_node).with_config(steady()).with_groups("a", 2, Shop::for_group);
    let cluster =
        cluster.with_feed(move |_| feed.clone().timeout(Duration::from_millis(300))).started().await;
    let (operator, a) = (cluster.operator(), cluster.groups::<Shop>("a").await);
    a.group(0).propose_all(&[1, 2, 3, 4].map(|number| sell([number]))).await.unwrap();
    until_feed(&operator, "mail", 0, |at| at.failing_record == Some(3)).await;
    a.group(1).propose(sell([9])).await.unwrap();
    until_feed(&operator, "mail", 1, |at| at.cursor == 1).await;
    FeedOperator::new(&operator).skip("mail", 0, 3).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(first_deliveries([(0, seen.lock().unwrap().clone())].into())[&0], [1, 2, 9, 4]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_reset_to_now_leaves_out_no_record_after_its_call_and_repeats_none() {
    let ledger = Ledger::new();
    let sink = ledger.clone();
    let cluster = Cluster::new(3, Shop::for_node)
        .with_feed(move |_| sales(FIRST).exactly_once("report", sink.clone()))
        .started()
        .await;
    let operator = cluster.operator();
    let feeds = FeedOperator::new(&operator);
    feeds.pause("report").await.unwrap();
    sleep(Duration::from_secs(5)).await;
    cluster.client().propose(sell([1])).await.unwrap();
    feeds.reset_even_healthy("report", Start::Now).await.unwrap();
    cluster.client().propose(sell([2])).await.unwrap();
    feeds.resume("report").await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(ledger.first(), [2]);

    let writer = async {
        for number in 3..200 {
            cluster.client().propose(sell([number])).await.unwrap();
            sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::join!(feeds.reset_even_healthy("report", Start::Now), writer).0.unwrap();
    cluster.feeds_delivered().await;
    let numbers = ledger.first();
    assert!(
        numbers.is_sorted_by(|a, b| a < b) && numbers.ends_with(&Vec::from_iter(150..200)),
        "{numbers:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_state_that_takes_longer_than_the_timeout_and_fails_once_arrives_once() {
    let mut cluster = Cluster::start(1, Shop::default).await;
    cluster.client().propose(sell(0..10)).await.unwrap();
    cluster.kill(1).await;
    let calls = Arc::new(Mutex::new(Vec::new()));
    let sink = calls.clone();
    let feed = sales(FIRST).starting_with_state(|sold| sold).at_least_once("mail", move |_, number| {
        sink.lock().unwrap().push(number);
        let fails = sink.lock().unwrap().len() == 8;
        async move {
            sleep(Duration::from_millis(700)).await;
            if fails { Err("the line broke".into()) } else { Ok(()) }
        }
    });
    let cluster = cluster.with_feed(move |_| feed.clone().timeout(Duration::from_secs(1))).started().await;
    until("the state has begun", || calls.lock().unwrap().first().copied()).await;
    cluster.client().propose(sell([10])).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(*calls.lock().unwrap(), [0, 1, 2, 3, 4, 5, 6, 7, 7, 8, 9, 10]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_pause_stops_a_function_within_a_large_batch_and_repeats_nothing() {
    let mails = Arc::new(Mutex::new(Vec::new()));
    let sink = mails.clone();
    let feed = sales(FIRST).at_least_once("mail", move |_, number| {
        sink.lock().unwrap().push(number);
        async move {
            if number >= 600 {
                sleep(Duration::from_millis(50)).await;
            }
            Ok(())
        }
    });
    let cluster = Cluster::new(1, Shop::for_node).with_feed(move |_| feed.clone()).started().await;
    cluster.client().propose_all(&Vec::from_iter((0..900).map(|number| sell([number])))).await.unwrap();
    until("the function is slow", || mails.lock().unwrap().get(600).copied()).await;
    FeedOperator::new(&cluster.operator()).pause("mail").await.unwrap();
    sleep(Duration::from_secs(20)).await;
    assert!(mails.lock().unwrap().len() < 620);
    FeedOperator::new(&cluster.operator()).resume("mail").await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(*mails.lock().unwrap(), Vec::from_iter(0..900));
}

#[tokio::test(start_paused = true)]
async fn a_feed_shows_no_lag_if_its_last_batch_was_stored_without_an_answer() {
    let ledger = Ledger::new();
    ledger.stored().after = Some(Box::new(|_| Err("the line broke".into())));
    let sink = ledger.clone();
    let cluster = Cluster::new(1, Shop::for_node)
        .with_feed(move |_| sales(FIRST).exactly_once("report", sink.clone()))
        .started()
        .await;
    cluster.client().propose(sell([1])).await.unwrap();
    until_feed(&cluster.operator(), "report", 0, |at| at.cursor == 1 && !at.is_stopped).await;
    assert_eq!(ledger.first(), [1]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_late_claim_of_a_former_leader_hides_no_trouble() {
    let (report, slow_node) = (Ledger::new(), Arc::new(Mutex::new(None::<String>)));
    let (sink, slow) = (report.clone(), slow_node.clone());
    let mut cluster =
        Cluster::new(3, Shop::for_node).with_feed(move |_| sales(FIRST).exactly_once("report", sink.clone()));
    cluster.network = faulty_network(move |message| {
        let is_claim = |node: &mut String| message.kind == "propose" && message.from == node;
        slow.lock().unwrap().take_if(is_claim).map(|_| Fault::Delay(Duration::from_millis(450)))
    });
    let cluster = cluster.started().await;
    sleep(Duration::from_secs(10)).await;
    let (operator, leader) = (cluster.operator(), cluster.group_leader(FEEDS_NAME, 0).await);
    let former = cluster.others(leader)[0];
    cluster.make_leader(leader).await;
    sleep(Duration::from_secs(1)).await;
    *slow_node.lock().unwrap() = Some(format!("node-{former}"));
    cluster.make_leader(former).await;
    until("the claim is on its way", || slow_node.lock().unwrap().is_none().then_some(())).await;
    cluster.make_leader(leader).await;
    until_feed(&operator, "report", 0, |at| at.node == Some(former)).await;

    report.refuse(|_| true);
    cluster.client().propose(sell([1])).await.unwrap();
    let stopped = until_feed(&operator, "report", 0, |at| at.is_stopped).await;
    assert_eq!((stopped.node, stopped.failing_record), (Some(leader), Some(1)));
}
