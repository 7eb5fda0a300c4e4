//! Each record arrives, once where that is promised, and in order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use lovebird::clients::ClientOptions;
use lovebird::feeds::{FIRST, FeedOperator, InMemory, commands, events};
use lovebird::settings::Config;
use lovebird::status::ReplicaActivity;
use lovebird::{Primary, Read};
use lovebird_core::node::formation::IfEmpty;
use lovebird_feeds::runner::Plan;
use lovebird_tests::harness::soak::Rng;
use lovebird_tests::in_memory::{ALL, Cluster, quick, until};
use tokio::time::{Instant, sleep};

use lovebird_tests::services::shop::*;

async fn a_chain_survives_faults<S: AnyShop>(seed: u64, replicas: u32) {
    let (report, mails) = (Ledger::new(), Ledger::new());
    let (to_report, to_mails) = (report.clone(), mails.clone());
    let link = |from: &str, to: &str| {
        events::<S, u64>(from).link::<S, _>(format!("to-{to}"), to, |number| [sell([number])])
    };
    let mut cluster = Cluster::new(replicas.into(), Shop::for_node)
        .with_config(Config { snapshot_records: 20, keep_records: 2, ..quick() })
        .with_replicas(3)
        .with_groups("a", 2, |_| S::default())
        .with_groups("b", 3, |_| S::default())
        .with_groups("c", 1, |_| S::default())
        .with_feed(move |_| link("a", "b"))
        .with_feed(move |_| link("b", "c").batch_records(3))
        .with_feed(move |_| events::<S, u64>("b").exactly_once("report", to_report.clone()))
        .with_feed(move |_| to_mails.at_least_once("mail", events::<S, u64>("c")))
        .started()
        .await;
    let sometimes = |mut rng: Rng| {
        Box::new(move |_: &[u64]| if rng.below(10) == 0 { Err("the line broke".into()) } else { Ok(()) })
    };
    report.stored().before = Some(sometimes(Rng(seed + 1)));
    report.stored().after = Some(sometimes(Rng(seed + 2)));
    mails.stored().before = Some(sometimes(Rng(seed + 3)));

    let a = cluster.groups::<S>("a").await;
    let writer = tokio::spawn({
        let a = a.clone();
        async move {
            for round in 0..150 {
                a.propose(sell((round * 10..).take(round as usize % 4))).await.unwrap();
                sleep(Duration::from_millis(40)).await;
            }
        }
    });
    let mut rng = Rng(seed);
    for round in 0..6 {
        let victim = rng.choose(&cluster.ids()).unwrap();
        if round % 2 == 1 {
            cluster.isolate(victim);
            sleep(Duration::from_millis(1200)).await;
            cluster.heal_all();
        } else {
            cluster.kill(victim).await;
            sleep(Duration::from_millis(rng.below(1200))).await;
            if round == 4 {
                cluster.lose_disk(victim);
            }
            cluster.start_again(victim, IfEmpty::Replace).await.unwrap();
        }
        sleep(Duration::from_millis(300 + rng.below(500))).await;
    }
    writer.await.unwrap();
    cluster.feeds_delivered().await;

    let (a, b) = (numbers_in(&a).await, numbers_in(&cluster.groups::<S>("b").await).await);
    let c = numbers_in(&cluster.groups::<S>("c").await).await;
    assert_eq!(a.values().flatten().count(), 223);
    assert_linked(&a, &b);
    assert_linked(&b, &c);
    assert_eq!(report.numbers(), b);
    assert_eq!(first_deliveries(mails.numbers()), c);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn three_linked_names_and_two_sinks_get_everything_through_kills_cuts_and_a_lost_disk() {
    a_chain_survives_faults::<Shop>(1, 3).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn so_they_do_with_primaries_on_a_part_of_the_nodes() {
    a_chain_survives_faults::<Primary<Shop>>(2, 4).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_feed_spreads_over_the_nodes_and_continues_within_three_seconds_of_a_kill() {
    let ledger = Ledger::new();
    let sink = ledger.clone();
    let cluster =
        Cluster::new(3, Shop::for_node).with_config(Config::default()).with_groups("a", 3, Shop::for_group);
    let mut cluster =
        cluster.with_feed(move |_| sales("a").exactly_once("report", sink.clone())).started().await;
    let (operator, a) = (cluster.operator(), cluster.groups::<Shop>("a").await);
    let mut nodes = Vec::new();
    for group in 0..3 {
        let leader = cluster.group_leader("a", group).await;
        nodes.push(until_feed(&operator, "report", group, |at| at.node == Some(leader)).await.node.unwrap());
    }
    assert_eq!(BTreeSet::from_iter(nodes.clone()), ALL.into());

    for (number, victim) in (0..).zip(nodes) {
        let killed = Instant::now();
        cluster.kill(victim).await;
        a.group(number).propose(sell([7])).await.unwrap();
        until("the sale arrives", || ledger.numbers().contains_key(&number).then_some(())).await;
        assert!(killed.elapsed() < Duration::from_secs(3), "it took {:?}", killed.elapsed());
        cluster.restart(victim).await;
        sleep(Duration::from_secs(2)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_feed_begins_with_the_first_record_or_now_or_with_the_state() {
    let mut cluster = Cluster::start(1, Shop::default).await;
    for number in 1..=3 {
        cluster.client().propose(sell([number])).await.unwrap();
    }
    let ledgers = [(); 3].map(|()| Ledger::new());
    let [first, now, state] = ledgers.clone();
    cluster.kill(1).await;
    let cluster = cluster
        .with_feed(move |_| sales(FIRST).exactly_once("first", first.clone()))
        .with_feed(move |_| now.at_least_once("now", sales(FIRST).starting_now()))
        .with_feed(move |_| {
            sales(FIRST).starting_with_state(|sold| [sold.iter().sum()]).exactly_once("state", state.clone())
        });
    let mut cluster = cluster.started().await;
    cluster.feeds_delivered().await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.client().propose(sell([4])).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(ledgers.map(|ledger| ledger.first()), [vec![1, 2, 3, 4], vec![4], vec![6, 4]]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_commands_of_one_group_reach_a_sink_and_the_first_state_machine() {
    let seen = InMemory::new(|seen: &mut Vec<_>, id, command: Sell| seen.push((id.index(), command)));
    let (sink, source) = (seen.clone(), commands::<Shop>("a").only_group(1));
    let link = source.clone().link_to_first::<Shop, _>("copy", |command| [command.clone(), command]);
    let cluster =
        Cluster::new(3, Shop::for_node).with_groups("a", 2, Shop::for_group).with_feed(move |_| link.clone());
    let cluster =
        cluster.with_feed(move |_| source.clone().exactly_once("seen", sink.clone())).started().await;
    let a = cluster.groups::<Shop>("a").await;
    for (group, number) in [(0, 5), (1, 6), (1, 7)] {
        a.group(group).propose(sell([number])).await.unwrap();
    }
    cluster.feeds_delivered().await;
    assert_eq!(seen.read_all(|groups| Vec::from_iter(groups.cloned())), [[(1, sell([6])), (2, sell([7]))]]);
    assert_eq!(cluster.client().query((), Read::Linearizable).await.unwrap().answer, [6, 6, 7, 7]);
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn two_processes_that_are_no_nodes_run_the_same_feeds_without_a_repeat() {
    let cluster = Cluster::new(3, Shop::for_node).with_groups("a", 2, Shop::for_group).with_groups(
        "b",
        2,
        Shop::for_group,
    );
    let cluster =
        cluster.with_plan(|_, plan| plan.add_live(lovebird::feeds::LiveFeeds::new())).started().await;
    let ledger = Ledger::new();
    for host in ["one", "two"] {
        let mut plan = Plan::default();
        plan.add(sales("a").exactly_once("report", ledger.clone()));
        plan.add(sales("a").link::<Shop, _>("copy", "b", |number| [sell([number])]));
        let (transport, addresses) = (Arc::new(cluster.network.transport(host)), vec![cluster.address(1)]);
        tokio::spawn(plan.run_outside(transport, addresses, ClientOptions::default()));
    }
    let a = cluster.groups::<Shop>("a").await;
    for round in 0..60 {
        a.propose(sell(round * 3..round * 3 + 3)).await.unwrap();
        sleep(Duration::from_millis(20)).await;
    }
    cluster.feeds_delivered().await;
    assert_eq!(ledger.numbers(), numbers_in(&a).await);
    assert_linked(&ledger.numbers(), &numbers_in(&cluster.groups::<Shop>("b").await).await);
    let feeds = FeedOperator::new(&cluster.operator()).status().await.unwrap();
    assert!(
        feeds.iter().flat_map(|feed| &feed.groups).all(|at| at.node.is_none() && at.cursor > 0),
        "{feeds:?}"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn idle_feeds_write_nothing_and_wake_no_group_and_no_destination() {
    let ledger = Ledger::new();
    let sink = ledger.clone();
    let cluster = Cluster::new(3, Shop::for_node).with_groups("a", 1, Shop::for_group).with_groups(
        "b",
        1,
        Shop::for_group,
    );
    let cluster = cluster.with_feed(move |_| sales("a").exactly_once("report", sink.clone()));
    let cluster = cluster
        .with_feed(|_| sales("a").link::<Shop, _>("copy", "b", |number| [sell([number])]))
        .started()
        .await;
    let a = cluster.groups::<Shop>("a").await.group(0).without_session();
    a.propose(sell([1])).await.unwrap();
    cluster.feeds_delivered().await;

    // The groups are the directory, a, b and the feeds' own.
    let replicas = || {
        ALL.into_iter()
            .flat_map(|id| cluster.node(id).groups_report().replicas)
            .filter(|replica| replica.group >= 2)
    };
    let awake = || {
        BTreeSet::from_iter(replicas().filter(|it| it.activity != ReplicaActivity::Asleep).map(|it| it.group))
    };
    let written = || (Vec::from_iter(replicas().map(|replica| replica.applied)), ledger.stored().calls);
    until("all groups sleep", || awake().is_empty().then_some(())).await;
    let before = written();
    for _ in 0..200 {
        sleep(Duration::from_millis(100)).await;
        FeedOperator::new(&cluster.operator()).glance().await.unwrap();
        assert_eq!(awake(), [].into());
    }
    assert_eq!(written(), before);

    // Records without events move the cursor, unnoticed by the sink and the target.
    let index = a.propose(sell([])).await.unwrap().index;
    for feed in ["report", "copy"] {
        until_feed(&cluster.operator(), feed, 0, |at| at.cursor == index).await;
    }
    assert_eq!((awake(), ledger.stored().calls), ([2, 4].into(), before.1));
}

#[tokio::test(start_paused = true)]
async fn a_feed_that_starts_now_gets_the_first_commands_of_a_new_cluster() {
    let ledger = Ledger::new();
    let sink = ledger.clone();
    let mut cluster = Cluster::new(3, Shop::for_node)
        .with_feed(move |_| sink.at_least_once("now", sales(FIRST).starting_now()));
    // `started` would wait for the feed.
    for id in ALL {
        cluster.start_again(id, IfEmpty::Form).await.unwrap();
        sleep(Duration::from_millis(100)).await;
    }
    cluster.client().propose(sell([1])).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(ledger.first(), [1]);
}
