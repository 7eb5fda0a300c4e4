//! A feed under a new name does not deliver twice.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird::feeds::{Feed, FeedOperator, Source};
use lovebird_tests::in_memory::{Cluster, restart_all};
use lovebird_tests::services::shop::{Ledger, Shop, numbers_in, sales, sell};
use tokio::time::sleep;

/// Long enough for each feed to deliver what it will.
const SETTLING: Duration = Duration::from_secs(5);

fn link(source: Source<Shop, u64>, name: &str, target: &str) -> Feed {
    source.link::<Shop, _>(name, target, |number| Some(sell([number])))
}

fn paying(name: &str) -> Feed {
    link(sales("shops"), name, "bank")
}

/// The feed `old` delivers sale 1, and then the program becomes `next`. Sale 2 follows. Only the second of two shards has sales.
async fn after_change(old: Feed, next: Vec<Feed>, removes_old: bool) -> Cluster<Shop> {
    let program = Arc::new(Mutex::new(vec![old]));
    let present = program.clone();
    let mut cluster = Cluster::new(1, Shop::for_node)
        .with_groups("shops", 2, Shop::for_group)
        .with_groups("bank", 1, Shop::for_group)
        .with_groups("other", 1, Shop::for_group)
        .with_plan(move |_, plan| present.lock().unwrap().iter().for_each(|feed| plan.add(feed.clone())))
        .started()
        .await;
    cluster.groups::<Shop>("shops").await.group(1).propose(sell([1])).await.unwrap();
    cluster.feeds_delivered().await;
    if removes_old {
        FeedOperator::new(&cluster.operator()).remove("old").await.unwrap();
    }
    *program.lock().unwrap() = next;
    restart_all(&mut cluster).await;
    sleep(SETTLING).await;
    cluster.groups::<Shop>("shops").await.group(1).propose(sell([2])).await.unwrap();
    sleep(SETTLING).await;
    cluster
}

async fn error_of_new(cluster: &Cluster<Shop>) -> Option<String> {
    let feeds = FeedOperator::new(&cluster.operator()).status().await.unwrap();
    feeds.into_iter().find(|feed| feed.name == "new").unwrap().error
}

/// Returns the payments after the link `old`, and the error of the link `new`.
async fn payments(next: Vec<Feed>, removes_old: bool) -> (Vec<u64>, Option<String>) {
    let cluster = after_change(paying("old"), next, removes_old).await;
    let mut paid = numbers_in(&cluster.groups::<Shop>("bank").await).await.remove(&0).unwrap();
    paid.sort_unstable();
    (paid, error_of_new(&cluster).await)
}

type Declare = fn(&str, &Arc<Ledger>) -> Feed;

fn to_sink(name: &str, ledger: &Arc<Ledger>) -> Feed {
    sales("shops").exactly_once(name, ledger.clone())
}

fn to_function(name: &str, ledger: &Arc<Ledger>) -> Feed {
    ledger.at_least_once(name, sales("shops"))
}

fn received(ledger: &Ledger) -> Vec<u64> {
    ledger.numbers().remove(&1).unwrap_or_default()
}

#[tokio::test(start_paused = true)]
async fn a_renamed_link_waits_and_names_the_way_on() {
    let (paid, error) = payments(vec![paying("new")], false).await;
    assert_eq!(paid, [1]);
    assert!(error.as_ref().is_some_and(|error| error.contains(r#"`.formerly("old")`"#)), "{error:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_link_waits_only_if_it_could_repeat_one_that_the_program_has_dropped() {
    let from_now = || link(sales("shops").starting_now(), "new", "bank");
    let of_group = |group| link(sales("shops").only_group(group), "new", "bank");
    // The next program, whether the old link is removed, the payments, and whether the new link waits.
    let cases: [(_, _, &[u64], _); 9] = [
        (vec![paying("new")], true, &[1], true),
        (vec![of_group(1)], false, &[1], true),
        (vec![from_now()], false, &[1], true),
        (vec![from_now()], true, &[1, 2], false),
        (vec![paying("new").formerly("old")], false, &[1, 2], false),
        (vec![paying("new").allow_repeats()], false, &[1, 1, 2], false),
        (vec![paying("old"), paying("new")], false, &[1, 1, 2, 2], false),
        (vec![link(sales("shops"), "new", "other")], false, &[1], false),
        (vec![link(sales("other"), "new", "bank")], false, &[1], false),
    ];
    for (case, (next, removes_old, expected, waits)) in cases.into_iter().enumerate() {
        let (paid, error) = payments(next, removes_old).await;
        assert_eq!((&paid[..], error.is_some()), (expected, waits), "case {case}: {error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_renamed_feed_waits_until_an_operator_ends_the_old_one() {
    for declare in [to_sink as Declare, to_function] {
        let ledger = Ledger::new();
        let cluster = after_change(declare("old", &ledger), vec![declare("new", &ledger)], false).await;
        assert_eq!(received(&ledger), [1]);
        let error = error_of_new(&cluster).await.unwrap();
        assert!(error.contains(r#"`.formerly("old")`"#) && error.contains("feeds remove old"), "{error}");

        FeedOperator::new(&cluster.operator()).remove("old").await.unwrap();
        sleep(SETTLING).await;
        assert_eq!(received(&ledger), [1, 1, 2]);
        assert_eq!(error_of_new(&cluster).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_feed_into_another_sink_takes_the_place_of_a_dropped_one_at_once() {
    let other = Ledger::new();
    let cluster = after_change(to_sink("old", &Ledger::new()), vec![to_sink("new", &other)], false).await;
    assert_eq!(received(&other), [1, 2]);
    assert_eq!(error_of_new(&cluster).await, None);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_feed_begins_if_it_cannot_be_a_renamed_one() {
    type Next = fn(Declare, &Arc<Ledger>) -> Vec<Feed>;
    // The next program, whether the old feed is removed, and what the destination of both gets.
    let cases: [(Next, bool, &[u64]); 5] = [
        (|declare, ledger| vec![declare("new", ledger).formerly("old")], false, &[1, 2]),
        (|declare, ledger| vec![declare("new", ledger).allow_repeats()], false, &[1, 1, 2]),
        (|declare, ledger| vec![declare("new", ledger)], true, &[1, 1, 2]),
        (|declare, ledger| vec![declare("old", ledger), declare("new", ledger)], false, &[1, 1, 2, 2]),
        (|_, ledger| vec![ledger.at_least_once("new", sales("other"))], false, &[1]),
    ];
    for declare in [to_sink as Declare, to_function] {
        for (case, (next, removes_old, expected)) in cases.into_iter().enumerate() {
            let ledger = Ledger::new();
            let cluster = after_change(declare("old", &ledger), next(declare, &ledger), removes_old).await;
            assert_eq!(received(&ledger), expected, "case {case}");
            assert_eq!(error_of_new(&cluster).await, None, "case {case}");
        }
    }
}
