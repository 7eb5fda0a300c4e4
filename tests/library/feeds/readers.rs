//! Readers of the history miss nothing, and take nothing from each other.

use std::time::Duration;

use lovebird::Read;
use lovebird::clients::Key;
use lovebird::settings::{Config, Keep};
use lovebird::subscriptions::Event;
use lovebird_tests::in_memory::{ALL, Cluster, quick, until};
use tokio::time::sleep;

use lovebird_tests::services::scripted::{COUNTING, Rules};
use lovebird_tests::services::shop::*;

const FOREVER: Keep = Keep { time: Duration::MAX, bytes: u64::MAX, records: u64::MAX };

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_hears_no_peer_does_not_call_a_record_purged() {
    let mut cluster = Cluster::start_with(3, Config { keep_records: 10, ..quick() }, Shop::for_node).await;
    cluster.make_leader(2).await;
    for number in 1..=100 {
        cluster.node(2).client().propose(sell([number])).await.unwrap();
    }
    cluster.applied(100).await;
    cluster.node(1).client().subscribe_with_state().next().await.unwrap();
    until("node 1 has purged", || (cluster.node(1).status().first > 5).then_some(())).await;
    for restarts in [false, true] {
        if restarts {
            cluster.heal_all();
            cluster.kill_all().await;
            cluster.restart(1).await;
        } else {
            cluster.isolate(1);
        }
        let (mut outputs, mut records) =
            (cluster.client().outputs::<u64>(5), cluster.client().subscribe(5).or_state());
        let reading = tokio::spawn(async move { tokio::join!(outputs.next(), records.next()) });
        if restarts {
            sleep(Duration::from_secs(2)).await;
            cluster.restart(2).await;
            cluster.restart(3).await;
        }
        let (output, record) = reading.await.unwrap();
        assert_eq!(output.unwrap().events, [5]);
        assert!(matches!(record, Ok(Event::Record(_))), "{record:?}");
    }
}

/// A command takes a lock for some seconds. An hour after its end, the lock emits 12 MB of events. The answer is the number of locks held.
const LOCK: Rules = Rules {
    apply: |state, context, seconds| {
        state.timer = Some(context.time() + Duration::from_secs(seconds));
        0
    },
    next_wake: |state| state.timer.map(|end| end + Duration::from_secs(3600)),
    wake: |state, context| {
        state.timer = None;
        (0..120_u32).for_each(|number| context.emit(&(number, "x".repeat(100_000))));
    },
    query: |state, context, _| vec![state.timer.is_some_and(|end| context.time() < end).into()],
    ..COUNTING
};

#[tokio::test(start_paused = true)]
async fn no_event_of_a_large_wake_is_lost() {
    let cluster = Cluster::start_with(3, quick(), LOCK.factory()).await;
    cluster.client().propose(1).await.unwrap();
    let mut live = cluster.client().outputs::<(u32, String)>(1);
    live.next().await.unwrap();
    cluster.advance_time(Duration::from_secs(7200)).await;
    for mut outputs in [live, cluster.client().outputs(2)] {
        let events = outputs.next().await.unwrap().events;
        assert_eq!(Vec::from_iter(events.into_iter().map(|(number, _)| number)), Vec::from_iter(0..120));
    }
}

#[tokio::test(start_paused = true)]
async fn a_past_state_has_the_time_of_its_record_also_on_a_node_with_a_snapshot_there() {
    let cluster = Cluster::start_with(3, Config { keep: Some(FOREVER), ..quick() }, LOCK.factory()).await;
    let key = Key { name: "take-the-lock".into(), number: 1 };
    let index = cluster.client().propose_as(&key, 60).await.unwrap().index;
    cluster.advance_time(Duration::from_secs(600)).await;
    // This writes an entry with a time, but no record.
    cluster.client().propose_as(&key, 60).await.unwrap();
    cluster.node(2).client().query(0, Read::Linearizable).await.unwrap();
    cluster.node(2).client().subscribe_with_state().next().await.unwrap();
    for id in ALL {
        assert_eq!(
            cluster.node(id).client().query(0, Read::AsOf(index)).await.unwrap().answer,
            [1],
            "node {id}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn subscribers_that_begin_with_the_state_push_no_history_out() {
    let options = Config { keep: Some(Keep { bytes: 400_000, ..FOREVER }), keep_records: 10, ..quick() };
    let cluster = Cluster::start_with(1, options, Shop::for_node).await;
    let (client, mut rng) = (cluster.client(), lovebird_tests::harness::soak::Rng(1));
    client.propose(sell((0..3_000).map(|_| rng.next_u64()))).await.unwrap();
    for number in 2..60 {
        client.propose(sell([number])).await.unwrap();
        client.subscribe_with_state().next().await.unwrap();
    }
    sleep(Duration::from_secs(2)).await;
    assert_eq!(client.outputs::<u64>(10).next().await.unwrap().events, [10]);
    assert_eq!(client.query((), Read::AsOf(10)).await.unwrap().answer.len(), 3_009);
}
