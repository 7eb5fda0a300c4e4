//! The cluster skips a command by itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use lovebird::feeds::{FIRST, InMemory, commands, events};
use lovebird::operations::{Change, Standing};
use lovebird::settings::Config;
use lovebird::subscriptions::Event;
use lovebird::{FailedRecords, OnceKey, Read, StateMachine};
use lovebird_tests::in_memory::{ALL, Cluster, Gate, HookedSum, ServiceCall, restart_all};
use lovebird_tests::network::{Fault, faulty_network};
use tokio::time::Instant;

use lovebird_tests::services::fragile::*;

#[tokio::test(start_paused = true)]
async fn a_panic_in_the_middle_of_a_batch_costs_only_its_own_command() {
    let weak = Weak::new(&ALL);
    let mut cluster = three(&weak, FailedRecords::skip()).started().await;
    let client = cluster.client();
    client.propose(1).await.unwrap();
    let outcomes = join_all([2, POISON, 3, POISON, 4].map(|number| client.propose(number))).await;
    let replies: Vec<_> =
        outcomes.iter().map(|outcome| outcome.as_ref().ok().map(|done| done.reply)).collect();
    assert_eq!(replies, [Some(2), None, Some(3), None, Some(4)]);
    assert_skipped(outcomes[1].as_ref().unwrap_err());
    let key = OnceKey::plain("order-7");
    let once = || client.propose_once(&key, POISONS);
    assert_skipped(&once().await.unwrap_err());

    // A corrected build must not bring the commands back.
    weak.set(&[]);
    restart_all(&mut cluster).await;
    assert_skipped(&once().await.unwrap_err());
    assert_eq!(numbers(&cluster).await, [1, 2, 3, 4]);
    assert_eq!(client.query((), Read::AsOf(5)).await.unwrap().answer, [1, 2, 3]);
    cluster.assert_equal_states().await;
    assert_eq!(troubles(&cluster.operator()).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_a_snapshot_returns_to_its_own_initial_state_of_any_size() {
    // The larger state has more than 1 MiB, and so waits in a file.
    for length in [3, 150_000] {
        let has_started = Arc::new(AtomicBool::new(false));
        let is_late = has_started.clone();
        // A later service begins empty, so only the replica's copy has the numbers.
        let make = move |node| {
            let mut service = Weak::new(&ALL).service(node);
            if !is_late.load(Ordering::SeqCst) {
                StateMachine::restore(&mut service, 1, vec![u64::MAX; length]);
            }
            service
        };
        let cluster = Cluster::new(1, make).started().await;
        let client = cluster.client();
        client.propose(1).await.unwrap();
        has_started.store(true, Ordering::SeqCst);
        for poison in [POISON, POISONS] {
            assert_skipped(&client.propose(poison).await.unwrap_err());
        }
        assert_eq!(client.propose(2).await.unwrap().reply, length + 2);
        assert_eq!(cluster.node(1).status().snapshot, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn subscribers_and_feeds_leave_a_skipped_record_out() {
    let sinks = [(); 2].map(|()| Arc::new(InMemory::new(|seen: &mut Vec<u64>, _, number| seen.push(number))));
    let [of_commands, of_events] = sinks.clone();
    let cluster = three(&Weak::new(&ALL), FailedRecords::skip())
        .with_feed(move |_| commands::<Fragile>(FIRST).exactly_once("commands", of_commands.clone()))
        .with_feed(move |_| events::<Fragile, u64>(FIRST).exactly_once("events", of_events.clone()))
        .started()
        .await;
    let client = cluster.client();
    join_all([POISON, 1, POISON, 2, POISON].map(|number| client.propose(number))).await;
    cluster.feeds_delivered().await;
    assert_eq!(sinks.map(|sink| sink.read(0, Vec::clone)), [[1, 2], [1, 2]]);

    let mut records = client.subscribe(1);
    let mut outputs = client.outputs::<u64>(1);
    for (index, number) in [(2, 1), (4, 2)] {
        let Event::Record(record) = records.next().await.unwrap() else { panic!("no command") };
        assert_eq!((record.index, record.command), (index, number));
        let output = outputs.next().await.unwrap();
        assert_eq!((output.index, output.events), (index, vec![number]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_member_that_could_apply_the_record_skips_it_even_without_the_setting() {
    let mut cluster = three(&Weak::new(&ALL), FailedRecords::skip()).started().await;
    let client = cluster.client();
    join_all([1, POISON, 2].map(|number| client.propose(number))).await;
    cluster.config.failed_records = None;
    cluster.join(4).await;
    let add = Change::Add { node: 4, address: cluster.address(4), standing: Standing::Voter };
    cluster.operator().change(add, None, |_| ()).await.unwrap();
    for _ in 0..2 {
        until_applied(&cluster, 4, 3).await;
        assert_eq!(cluster.node(4).client().query((), Read::Stale).await.unwrap().answer, [1, 2]);
        cluster.kill(4).await;
        cluster.restart(4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_member_does_not_report_an_old_skip_again() {
    let mut cluster = three(&Weak::new(&ALL), FailedRecords::skip()).started().await;
    let client = cluster.client();
    join_all([1, POISON, 2].map(|number| client.propose(number))).await;
    cluster.join(4).await;
    let add = Change::Add { node: 4, address: cluster.address(4), standing: Standing::Voter };
    cluster.operator().change(add, None, |_| ()).await.unwrap();
    until_applied(&cluster, 4, 3).await;
    for (id, count) in [(1, 1), (4, 0)] {
        let events = cluster.node(id).endpoint().report(0).await.unwrap().events;
        let skips = events.iter().filter(|event| event.text.starts_with("record 2 is skipped"));
        assert_eq!(skips.count(), count, "node {id}: {events:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_that_one_member_has_applied_stays_and_the_others_take_its_state() {
    for (weak, leader) in [(&[1][..], 1), (&[2, 3], 1)] {
        let mut cluster = three(&Weak::new(weak), FailedRecords::skip()).started().await;
        cluster.make_leader(leader).await;
        let client = cluster.client();
        for (reply, number) in (1..).zip([1, POISON, 2]) {
            assert_eq!(client.propose(number).await.unwrap().reply, reply);
        }
        cluster.assert_equal_states().await;
        restart_all(&mut cluster).await;
        assert_eq!(numbers(&cluster).await, [1, POISON, 2]);
        cluster.assert_equal_states().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_down_holds_the_skip_up_until_it_returns() {
    let mut cluster = three(&Weak::new(&ALL), FailedRecords::skip()).started().await;
    cluster.client().propose(1).await.unwrap();
    until_applied(&cluster, 3, 1).await;
    crash(&mut cluster, 3, false).await;
    poison(&cluster).await;
    until_trouble(&cluster.operator(), "node 3 does not answer").await;
    cluster.restart(3).await;
    assert_eq!(numbers(&cluster).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn a_build_that_fails_on_an_acknowledged_record_does_not_skip_it() {
    for (loses_power, reason) in [(false, "has applied it"), (true, "cannot prove")] {
        let weak = Weak::new(&[]);
        let mut cluster = three(&weak, FailedRecords::skip()).started().await;
        cluster.client().propose(POISON).await.unwrap();
        cluster.applied(1).await;
        weak.set(&ALL);
        for id in ALL {
            crash(&mut cluster, id, loses_power).await;
        }
        for id in ALL {
            cluster.restart(id).await;
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        until_trouble(&cluster.operator(), reason).await;
        let refusal = cluster.operator().skip(1).await.unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
        weak.set(&[]);
        restart_all(&mut cluster).await;
        assert_eq!(numbers(&cluster).await, [POISON]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_skips_only_so_many_records_a_minute() {
    let weak = Weak::new(&ALL);
    let settings = FailedRecords::skip().skips_per_minute(2);
    let cluster =
        Cluster::new(1, move |node| weak.service(node)).with_failed_records(settings).started().await;
    let client = cluster.client().with_timeout(Duration::from_secs(100));
    let begun = Instant::now();
    for (poison, minutes) in (POISONS..).zip([0, 0, 1]) {
        assert_skipped(&client.propose(poison).await.unwrap_err());
        assert_eq!(begun.elapsed().as_secs() / 60, minutes);
    }
}

#[tokio::test]
async fn a_record_that_returns_after_its_skip_is_undone() {
    let gate = Gate::default();
    let settings = FailedRecords::skip().time_limit(Duration::from_millis(500));
    let make = HookedSum::blocked_in(ServiceCall::Apply(POISON), &gate);
    let cluster = Cluster::new(1, make).with_failed_records(settings).started().await;
    let client = cluster.client();
    let closed = gate.close();
    let (outcome, ()) = tokio::join!(client.propose(POISON), async {
        until_trouble(&cluster.operator(), "record 1, because it takes too long. It is skipped").await;
        drop(closed);
    });
    assert_skipped(&outcome.unwrap_err());
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 0);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_replica_that_can_ask_nobody_takes_the_leaders_snapshot() {
    // Node 4 waits as a newcomer, or before a record that fails on it.
    for lost in ["verdicts", "testify"] {
        let mut cluster = three(&Weak::new(&[4]), FailedRecords::skip());
        cluster.config = Config { snapshot_records: 10, keep_records: 0, ..cluster.config.clone() };
        cluster.network = faulty_network(move |message| (message.kind == lost).then_some(Fault::Loss));
        let mut cluster = cluster.started().await;
        let client = cluster.client_at("client", &ALL);
        client.propose(POISON).await.unwrap();
        cluster.join(4).await;
        let add = Change::Add { node: 4, address: cluster.address(4), standing: Standing::Learner };
        let _ =
            tokio::time::timeout(Duration::from_secs(5), cluster.operator().change(add, None, |_| ())).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let status = cluster.node(4).status();
        assert_eq!((status.last, status.applied), (1, 0));
        cluster.isolate(4);
        for _ in 0..40 {
            client.propose(1).await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        cluster.rejoin(4);
        tokio::time::sleep(Duration::from_secs(15)).await;
        assert_eq!(cluster.node(4).status().applied, 41, "without {lost}");
        let events = cluster.node(4).endpoint().report(0).await.unwrap().events;
        let restores = events.iter().filter(|event| event.text.contains("restored the state from"));
        assert_eq!(restores.count(), 1, "{events:?}");
    }
}
