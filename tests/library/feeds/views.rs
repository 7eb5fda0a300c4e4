//! Feeds that run on every node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird::feeds::{FIRST, InMemory, View};
use lovebird::settings::Config;
use lovebird_tests::in_memory::{Cluster, quick, until};

use lovebird_tests::services::shop::*;

type Index = InMemory<Vec<u64>, u64>;

fn index() -> Index {
    InMemory::new(|numbers: &mut Vec<u64>, _, number| numbers.push(number))
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_reader_on_any_node_waits_for_its_write_and_then_sees_it_in_each_view() {
    let views = Arc::new(Mutex::new(BTreeMap::<_, (View, Index)>::new()));
    let mut cluster = Cluster::new(3, Shop::for_node).with_config(Config {
        snapshot_records: 10,
        keep_records: 2,
        ..quick()
    });
    cluster = cluster.with_replicas(2).with_groups("a", 2, Shop::for_group);
    for name in ["one", "two"] {
        let views = views.clone();
        cluster = cluster.with_feed(move |id| {
            let index = index();
            let view = sales("a").starting_with_state(|numbers| numbers).view(name, index.clone());
            views.lock().unwrap().insert((id, name), (view.clone(), index));
            view.feed()
        });
    }
    let mut cluster = cluster.started().await;
    let a = cluster.groups::<Shop>("a").await;
    for number in 0..60 {
        if number == 50 {
            cluster.kill(2).await;
            cluster.restart(2).await;
        }
        let (group, command) = (a.number_of(sell([number]).key.as_bytes()), sell([number]));
        let written = a.propose(command).await.unwrap().index;
        let views = views.lock().unwrap().clone();
        for (view, index) in views.values() {
            view.wait(group, written).await.unwrap();
            assert_eq!(index.read(group, |numbers| numbers.last().copied()), Some(number));
        }
    }
    let all = numbers_in(&a).await;
    for (_, index) in views.lock().unwrap().values() {
        assert_eq!(
            index.read_all(|groups| Vec::from_iter(groups.cloned())),
            Vec::from_iter(all.values().cloned())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_view_that_is_behind_a_purged_log_begins_with_the_state_or_says_that_it_is_lost() {
    let (ledger, index) = (Ledger::new(), index());
    let plain = sales(FIRST).view("plain", ledger.clone()).with_timeout(Duration::from_secs(3));
    let with_state = sales(FIRST).starting_with_state(|numbers| numbers).view("with-state", index.clone());
    let feeds = [plain.feed(), with_state.feed()];
    let cluster = Cluster::new(1, Shop::for_node).with_config(Config {
        snapshot_records: 10,
        keep_records: 2,
        ..quick()
    });
    let mut cluster = cluster
        .with_plan(move |_, plan| feeds.iter().for_each(|feed| plan.add(feed.clone())))
        .started()
        .await;
    assert!(cluster.node(1).groups_report().directory.is_none(), "views need no further group");
    cluster.client().propose(sell([0])).await.unwrap();
    with_state.wait(0, 1).await.unwrap();
    plain.wait(0, 1).await.unwrap();

    // For a while, the program has no views.
    cluster.kill(1).await;
    let feeds = std::mem::take(&mut cluster.feeds);
    cluster.restart(1).await;
    for number in 1..40 {
        cluster.client().propose(sell([number])).await.unwrap();
    }
    until("the log is purged", || (cluster.node(1).status().first > 20).then_some(())).await;
    cluster.kill(1).await;
    cluster.feeds = feeds;
    cluster.restart(1).await;

    with_state.wait(0, 40).await.unwrap();
    assert_eq!(index.read(0, Vec::clone), Vec::from_iter(0..40));
    let behind = plain.wait(0, 40).await.unwrap_err().to_string();
    assert!(behind.contains("the view is lost: it needs record 2") && ledger.first() == [0], "{behind}");
}

#[tokio::test(start_paused = true)]
async fn a_view_whose_last_records_had_no_events_survives_a_restart() {
    let ledger = Ledger::new();
    let sink = ledger.clone();
    let cluster = Cluster::new(1, Shop::for_node).with_config(Config {
        snapshot_records: 10,
        keep_records: 2,
        ..quick()
    });
    let mut cluster =
        cluster.with_feed(move |_| sales(FIRST).view("index", sink.clone()).feed()).started().await;
    for number in 0..60 {
        cluster.client().propose(sell(number..1)).await.unwrap();
    }
    until("the log is purged", || (cluster.node(1).status().first > 20).then_some(())).await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.client().propose(sell([7])).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(ledger.first(), [0, 7]);
}
