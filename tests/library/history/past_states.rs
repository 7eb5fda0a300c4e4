//! `Read::AsOf`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use lovebird::clients::Cause;
use lovebird::operations::{Change, Standing};
use lovebird::settings::{Config, ReplayLimits};
use lovebird::{Client, NodeBuilder, QueryError, Read};
use lovebird_core::ports::runtime::random_u64;
use lovebird_core::ports::transport::Question;
use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::{ALL, Cluster, Gate, HookedSum, LONG, ServiceCall, operator, quick, until};

use super::service::{
    Command, EVERYTHING, Mixer, Probes, State, first, keeping, mix, snapshot, start, state_at, write,
};

async fn at(client: &Client<Mixer>, index: u64) -> State {
    let answered = client.query((), Read::AsOf(index)).await.unwrap();
    assert_eq!(answered.index, index);
    answered.answer
}

/// Kills each node once, adds node 4, and removes node 2.
async fn disturb(cluster: &mut Cluster<Mixer>, step: u64) {
    match step {
        0..=2 => {
            cluster.kill(step + 1).await;
            cluster.restart(step + 1).await;
        }
        3 => {
            cluster.join(4).await;
            let add = Change::Add { node: 4, address: cluster.address(4), standing: Standing::Voter };
            operator(cluster, &ALL).change(add, None, |_| {}).await.unwrap();
        }
        _ => _ = operator(cluster, &ALL).change(Change::Remove { node: 2 }, None, |_| {}).await.unwrap(),
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn random_past_states_equal_an_independent_replay_while_members_change_and_die() {
    let options = Config { keep: Some(EVERYTHING), snapshot_records: 150, keep_records: 10, ..quick() };
    let (mut cluster, _) = start(3, options).await;
    let (log, stop) = (Arc::new(Mutex::new(BTreeMap::new())), Arc::new(AtomicBool::new(false)));
    let writers = [0; 4].map(|_| {
        let (client, log, stop) = (cluster.client(), log.clone(), stop.clone());
        tokio::spawn(async move {
            while !stop.load(Ordering::SeqCst) {
                let number = random_u64();
                let index = client.propose(Command::Mix(number)).await.unwrap().index;
                log.lock().unwrap().insert(index, number);
            }
        })
    });
    let mut found = Vec::new();
    for step in 0..5 {
        let written = || log.lock().unwrap().len() as u64;
        let enough = written() + 200;
        let last = until("more is written", || Some(written()).filter(|now| *now >= enough)).await;
        let reader = cluster.client();
        let reading = async {
            for index in (0..20).map(|_| random_u64() % (last + 1)) {
                found.push((index, at(&reader, index).await));
            }
        };
        tokio::join!(disturb(&mut cluster, step), reading);
    }
    stop.store(true, Ordering::SeqCst);
    join_all(writers).await.into_iter().for_each(Result::unwrap);
    assert_eq!(found.len(), 100);
    for (index, state) in found {
        let mut expected = State::new();
        log.lock().unwrap().range(..=index).for_each(|(_, number)| drop(mix(&mut expected, *number)));
        assert_eq!(state, expected, "at log index {index}");
    }
    assert!([1, 3, 4].iter().all(|node| cluster.node(*node).divergences().is_empty()));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_warm_replay_reaches_its_neighbours_without_starting_again() {
    let (cluster, probes) = start(1, keeping(None)).await;
    let client = cluster.client();
    write(&client, 1..=6000).await;
    let cost = async |index| {
        assert_eq!(at(&client, index).await, state_at(index));
        probes.replayed.swap(0, Ordering::SeqCst)
    };
    assert_eq!([cost(5000).await, cost(5000).await, cost(5001).await], [5000, 0, 1]);
    for index in [4999, 4998, 4500] {
        assert!(cost(index).await <= 1024);
    }
    assert_eq!([cost(0).await, cost(3).await], [0, 3]);
}

#[tokio::test(start_paused = true)]
async fn the_error_names_the_earliest_index_and_who_has_more() {
    let (cluster, _) = start(3, keeping(None)).await;
    let client = cluster.client();
    write(&client, 1..=10).await;
    snapshot(&cluster, &ALL, 10).await;
    write(&client, 11..=20).await;
    snapshot(&cluster, &[1, 2], 20).await;
    until("the logs are purged", || (ALL.map(|node| first(&cluster, node)) == [20, 20, 10]).then_some(()))
        .await;
    let one = cluster.client_at("reader", &[1]);
    let error = one.query((), Read::AsOf(5)).await.unwrap_err();
    assert!(matches!(error, QueryError::NotKept { index: 5, .. }) && !error.is_retryable(), "{error:?}");
    let asked = Question::State { index: Some(15) };
    let reply = operator(&cluster, &[1]).history(asked, &|_| {}).await.unwrap();
    assert_eq!(format!("{reply:?}"), "NotKept { first: 20, elsewhere: [(3, 10)] }");
    assert_eq!(at(&client, 15).await, state_at(15));
    assert_eq!(
        client.query((), Read::AsOf(5)).await.unwrap_err().to_string(),
        "the state at log index 5 is no longer kept: the history begins at 10; no other node that answers has more"
    );
    let future =
        client.with_timeout(Duration::from_millis(1500)).query((), Read::AsOf(21)).await.unwrap_err();
    assert!(future.is_retryable() && future.to_string().contains("there is no record 21 yet"), "{future}");
}

#[tokio::test(start_paused = true)]
async fn stuck_replays_are_bounded_and_stop_neither_writes_nor_reads() {
    let (cluster, probes) = start(1, keeping(None)).await;
    let client = cluster.client();
    write(&client, 1..=10).await;
    let closed = probes.replays.close();
    let readers = (1..=8).map(|index| {
        let client = client.clone();
        tokio::spawn(async move { assert_eq!(at(&client, index).await, state_at(index)) })
    });
    let (readers, count) = (readers.collect::<Vec<_>>(), ReplayLimits::default().count);
    until("the replays are stuck", || (probes.replays.waiting() >= count).then_some(())).await;
    write(&client, 11..=200).await;
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, state_at(200));
    assert_eq!(probes.replays.waiting(), count);
    drop(closed);
    join_all(readers).await.into_iter().for_each(Result::unwrap);
}

#[tokio::test(start_paused = true)]
async fn a_replay_that_panics_or_is_too_large_fails_only_its_caller() {
    let replays = ReplayLimits::default().with_state_bytes(20);
    let (cluster, probes) = start(1, Config { replays, ..keeping(None) }).await;
    let client = cluster.client();
    let refusal = async |index| match client.query((), Read::AsOf(index)).await.unwrap_err() {
        QueryError::Unavailable { reason, cause: Cause::Refused, .. } => reason,
        error => panic!("{error:?}"),
    };
    write(&client, 1..=100).await;
    probes.poison.store(7, Ordering::SeqCst);
    assert_eq!(refusal(9).await, "the service panicked on record 7; the log of this node says why");
    assert_eq!(at(&client, 6).await, state_at(6));
    snapshot(&cluster, &[1], 100).await;
    assert!(refusal(100).await.contains("but a replay may take only 20"));
    write(&client, 101..=102).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_connection_takes_only_one_replay() {
    let (directory, address, probes) =
        (tempfile::tempdir().unwrap(), ports::free_address(), Arc::<Probes>::default());
    let shared = probes.clone();
    let builder = NodeBuilder::new(move || Mixer::new(1, &shared)).cluster("past").id(1).member(1, &address);
    let node = builder.listen(&address).data_dir(directory.path()).start().await.unwrap();
    let [greedy, modest] = [0; 2].map(|_| lovebird::connect::<Mixer>("past", [&address]).with_timeout(LONG));
    write(&modest, 1..=10).await;
    let closed = probes.replays.close();
    let asking = tokio::spawn(async move { join_all((1..=10).map(|index| at(&greedy, index))).await });
    until("a replay is stuck", || (probes.replays.waiting() > 0).then_some(())).await;
    assert_eq!(at(&modest, 0).await, State::new());
    drop(closed);
    asking.await.unwrap();
    node.abort().await;
}

#[tokio::test(start_paused = true)]
async fn abandoned_questions_for_the_live_state_do_not_pile_up() {
    let (gate, captures) = (Gate::default(), Arc::new(AtomicU64::new(0)));
    let (in_service, counter) = (gate.clone(), captures.clone());
    let make = HookedSum::factory(move |_, call| {
        if call == ServiceCall::Snapshot {
            counter.fetch_add(1, Ordering::SeqCst);
            in_service.pass();
        }
    });
    let cluster = Cluster::start_with(1, keeping(None), make).await;
    cluster.client().propose(1).await.unwrap();
    let (closed, node) = (gate.close(), operator(&cluster, &[1]));
    for _ in 0..20 {
        let asked = node.history(Question::State { index: None }, &|_| {});
        assert!(tokio::time::timeout(Duration::from_millis(10), asked).await.is_err());
    }
    drop(closed);
    cluster.client().propose(1).await.unwrap();
    assert!(captures.load(Ordering::SeqCst) <= ReplayLimits::default().count as u64 + 1);
}
