//! Subscriptions to replies and events.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use lovebird::settings::Config;
use lovebird::subscriptions::{Outputs, SubscribeError};
use lovebird::{Context, Read};
use lovebird_tests::in_memory::{ALL, Cluster, LONG, until};
use lovebird_tests::services::scripted::{COUNTING, Rules, State};
use tokio::time::Instant;

use super::service::{
    Command, EVERYTHING, Mixer, Reply, first, keeping, mix, snapshot, start, state_at, write,
};

/// Checks that exactly the outputs of these records come next.
async fn expect(outputs: &mut Outputs<Mixer, u64>, indexes: std::ops::RangeInclusive<u64>) {
    let mut state = state_at(indexes.start() - 1);
    for index in indexes {
        let output = tokio::time::timeout(LONG, outputs.next()).await.unwrap().unwrap();
        let (value, events) = mix(&mut state, index);
        assert_eq!(
            (output.index, output.command, output.reply, output.events),
            (index, Some(Command::Mix(index)), Some(Reply::Value(value)), events)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_past_comes_from_a_replay_and_the_present_from_the_replica() {
    let (cluster, probes) = start(1, keeping(Some(EVERYTHING))).await;
    let client = cluster.client();
    write(&client, 1..=300).await;
    snapshot(&cluster, &[1], 300).await;
    write(&client, 301..=500).await;
    let mut outputs = client.outputs(123);
    tokio::join!(write(&client, 501..=2000), expect(&mut outputs, 123..=2000));
    assert!(probes.replayed.swap(0, Ordering::SeqCst) >= 500);
    tokio::join!(write(&client, 2001..=2500), expect(&mut outputs, 2001..=2500));
    assert_eq!(probes.replayed.load(Ordering::SeqCst), 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn outputs_have_no_gap_and_no_repeat_when_nodes_die() {
    let (mut cluster, _) = start(3, keeping(Some(EVERYTHING))).await;
    let client = cluster.client();
    let mut outputs = client.outputs(1);
    for (round, node) in (0..).zip(ALL) {
        write(&client, round * 200 + 1..=round * 200 + 100).await;
        expect(&mut outputs, round * 200 + 1..=round * 200 + 50).await;
        cluster.kill(node).await;
        write(&client, round * 200 + 101..=round * 200 + 200).await;
        expect(&mut outputs, round * 200 + 51..=round * 200 + 200).await;
        cluster.restart(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn outputs_come_from_the_node_that_still_has_them_or_end_with_an_error() {
    let (cluster, _) = start(3, keeping(None)).await;
    let client = cluster.client();
    write(&client, 1..=10).await;
    snapshot(&cluster, &ALL, 10).await;
    write(&client, 11..=20).await;
    snapshot(&cluster, &[1, 2], 20).await;
    write(&client, 21..=30).await;
    expect(&mut cluster.node(1).client().outputs(11), 11..=30).await;
    let error = client.outputs::<u64>(10).next().await.unwrap_err();
    assert!(matches!(error, SubscribeError::Purged { first: 11, .. }), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn events_of_another_type_fail_only_their_own_record() {
    let (cluster, _) = start(1, keeping(None)).await;
    write(&cluster.client(), 1..=3).await;
    let mut outputs = cluster.client().outputs::<(u64, u64)>(2);
    assert!(matches!(outputs.next().await, Err(SubscribeError::Codec { index: 2, .. })));
    assert_eq!(outputs.next().await.unwrap().index, 3);
}

#[tokio::test(start_paused = true)]
async fn outputs_that_no_node_can_replay_end_with_an_error() {
    let mut options = keeping(None);
    options.replays.count = 0;
    let (cluster, _) = start(3, options).await;
    write(&cluster.client(), 1..=3).await;
    // A follower that applies the records later would send their outputs without a replay.
    cluster.applied(3).await;
    // If all nodes have failed, there is nobody to wait for.
    let (mut outputs, soon) = (cluster.client().outputs::<u64>(2), Duration::from_secs(9));
    let error = tokio::time::timeout(soon, outputs.next()).await.unwrap().unwrap_err();
    assert!(error.http_status() == 500 && error.to_string().contains("allows no replays"), "{error:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn failing_outputs_wait_ten_seconds_for_nodes_that_are_down_or_cut_off() {
    let (mut cluster, probes) = start(4, keeping(None)).await;
    cluster.make_leader(1).await;
    let writer = cluster.client_at("writer", &[1]);
    write(&writer, 1..=2).await;
    cluster.applied(2).await;
    // Clients reach node 4, but it lacks record 3, and has no leader. So it ends their streams with an error.
    cluster.isolate(4);
    write(&writer, 3..=3).await;
    // A node that applies the record later would send its output without a replay.
    until("nodes 1 and 2 have applied record 3", || {
        [1, 2].iter().all(|node| cluster.node(*node).status().applied == 3).then_some(())
    })
    .await;
    let mut outputs = cluster.client().outputs::<u64>(3);
    probes.poison.store(3, Ordering::SeqCst);
    cluster.kill(3).await;
    let begun = Instant::now();
    let error = tokio::time::timeout(LONG, outputs.next()).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("panicked on record 3"), "{error:?}");
    assert!(begun.elapsed() >= Duration::from_secs(10), "gave up after {:?}", begun.elapsed());
    probes.poison.store(0, Ordering::SeqCst);
    expect(&mut outputs, 3..=3).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_busy_node_does_not_count_as_one_that_is_down() {
    let mut options = keeping(None);
    options.replays.count = 1;
    let (cluster, probes) = start(2, options).await;
    write(&cluster.client(), 1..=3).await;
    cluster.applied(3).await;
    probes.poison.store(1, Ordering::SeqCst);
    probes.immune.store(2, Ordering::SeqCst);
    // This subscriber takes the only replay of node 2, until node 1 has failed twice.
    let (closed, mut stuck) = (probes.stuck.close(), cluster.client_at("stuck", &[2]).outputs::<u64>(1));
    tokio::select! {
        output = stuck.next() => panic!("{output:?}"),
        () = until("the replay is stuck", || (probes.stuck.waiting() > 0).then_some(())) => {}
    }
    let (mut outputs, before) = (cluster.client().outputs::<u64>(1), probes.replayed.load(Ordering::SeqCst));
    let twice = async {
        while probes.replayed.load(Ordering::SeqCst) < before + 2 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        drop(closed);
    };
    tokio::time::timeout(LONG * 2, async { tokio::join!(expect(&mut outputs, 1..=3), twice) }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_failing_record_ends_the_outputs_just_before_it_even_for_a_hasty_caller() {
    let (cluster, probes) = start(1, keeping(None)).await;
    write(&cluster.client(), 1..=10).await;
    probes.poison.store(8, Ordering::SeqCst);
    let mut outputs = cluster.client().outputs::<u64>(1);
    expect(&mut outputs, 1..=7).await;
    // Each look drops the future, as a `select!` would.
    let error = until("the error arrives", || outputs.next().now_or_never()).await.unwrap_err();
    assert!(error.to_string().contains("panicked on record 8"), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_relays_outputs_tries_each_node_that_has_them() {
    let (cluster, probes) = start(3, keeping(None)).await;
    write(&cluster.client(), 1..=10).await;
    snapshot(&cluster, &[1], 10).await;
    until("node 1 has purged its log", || (first(&cluster, 1) == 10).then_some(())).await;
    probes.poison.store(1, Ordering::SeqCst);
    for immune in [3, 2] {
        probes.immune.store(immune, Ordering::SeqCst);
        expect(&mut cluster.node(1).client().outputs(1), 1..=10).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn more_subscribers_than_replays_catch_up_without_starting_over_for_each_batch() {
    const RECORDS: u64 = 20_000;
    let (cluster, probes) = start(1, keeping(None)).await;
    write(&cluster.client(), 1..=RECORDS).await;
    let follow = async |number| {
        expect(&mut cluster.client_at(&format!("reader {number}"), &[1]).outputs(1), 1..=RECORDS).await
    };
    futures_util::future::join_all((0..4).map(follow)).await;
    let replayed = probes.replayed.load(Ordering::SeqCst);
    assert!(replayed <= 3 * 4 * RECORDS, "{replayed}");
}

#[tokio::test(start_paused = true)]
async fn two_hundred_subscribers_resume_with_one_replay() {
    const RECORDS: u64 = 5000;
    let (cluster, probes) = start(1, keeping(None)).await;
    cluster.client().propose_all(&Vec::from_iter((1..=RECORDS).map(Command::Mix))).await.unwrap();
    let resume = async |number: u64| {
        let from = RECORDS - 5 * number;
        expect(&mut cluster.client_at(&format!("reader {number}"), &[1]).outputs(from), from..=from + 10)
            .await
    };
    let writer = cluster.client();
    tokio::join!(
        futures_util::future::join_all((0..190).map(resume)),
        write(&writer, RECORDS + 1..=RECORDS + 100)
    );
    // Each of these comes when all others have left.
    for number in 190..200 {
        tokio::time::sleep(Duration::from_secs(10)).await;
        resume(number).await;
    }
    let replayed = probes.replayed.swap(0, Ordering::SeqCst);
    assert!((RECORDS..=RECORDS + 100).contains(&replayed), "{replayed}");

    // Without subscribers, the node keeps no outputs.
    tokio::time::sleep(Duration::from_secs(60)).await;
    resume(0).await;
    assert!(probes.replayed.load(Ordering::SeqCst) > 0);
}

#[tokio::test(start_paused = true)]
async fn a_watch_continues_a_list_on_any_node() {
    let (cluster, _) = start(3, keeping(None)).await;
    let client = cluster.client();
    let empty = client.query_with_position((), Read::Linearizable).await.unwrap();
    write(&client, 1..=20).await;
    let listed = client.query_with_position((), Read::Linearizable).await.unwrap();
    assert_eq!(listed.answer, state_at(20));
    assert_eq!(cluster.node(2).read(Read::Linearizable, |_, _| ()).await.unwrap().position, listed.position);
    write(&client, 21..=30).await;

    let mut from_empty = client.outputs_after(empty.position);
    expect(&mut from_empty, 1..=20).await;
    assert_eq!(from_empty.position(), Some(listed.position));
    for id in ALL {
        expect(&mut cluster.node(id).client().outputs_after(listed.position), 21..=30).await;
    }

    let (other, _) = start(3, keeping(None)).await;
    write(&other.client(), 1..=10).await;
    let error = other.client().outputs_after::<u64>(listed.position).next().await.unwrap_err();
    assert!(matches!(error, SubscribeError::OtherCluster { .. }), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_watch_from_just_before_a_snapshot_is_told_to_keep_history_and_then_works() {
    for keep in [None, Some(EVERYTHING)] {
        let (cluster, _) = start(1, Config { keep_records: 30, ..keeping(keep) }).await;
        write(&cluster.client(), 1..=100).await;
        snapshot(&cluster, &[1], 100).await;
        let mut outputs = cluster.client().outputs(99);
        if keep.is_some() {
            expect(&mut outputs, 99..=100).await;
        } else {
            until("the node has purged its log", || (first(&cluster, 1) == 100).then_some(())).await;
            let error = outputs.next().await.unwrap_err().to_string();
            assert!(error.contains("`NodeBuilder::keep`") && error.contains("--history-hours"), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_shared_replay_begins_at_the_nearest_snapshot_and_repeats_no_record() {
    let (cluster, probes) = start(1, keeping(Some(EVERYTHING))).await;
    let client = cluster.client();
    write(&client, 1..=100).await;
    snapshot(&cluster, &[1], 100).await;
    write(&client, 101..=110).await;
    for (from, replayed) in [(110, 10), (105, 10), (90, 110), (50, 110)] {
        expect(&mut client.outputs(from), from..=110).await;
        assert_eq!(probes.replayed.load(Ordering::SeqCst), replayed, "from {from}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_straggler_does_not_take_the_cache_from_those_near_the_end() {
    static APPLIED: AtomicU64 = AtomicU64::new(0);
    let apply = |_: &mut State, context: &Context, _| {
        context.emit(&"x".repeat(256 << 10));
        APPLIED.fetch_add(1, Ordering::SeqCst)
    };
    let cluster = Cluster::start_with(1, keeping(None), Rules { apply, ..COUNTING }.factory()).await;
    cluster.client().propose_all(&[0; 60]).await.unwrap();
    cluster.client().outputs::<String>(1).next().await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;

    APPLIED.store(0, Ordering::SeqCst);
    for from in [60, 55, 50] {
        assert_eq!(cluster.client().outputs::<String>(from).next().await.unwrap().index, from);
    }
    assert_eq!(APPLIED.load(Ordering::SeqCst), 0);
}
