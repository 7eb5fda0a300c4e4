//! Under the default settings, a caller's failing commands do not stop the other callers.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use lovebird::{Client, OnceKey, ProposeError};
use lovebird_tests::in_memory::{ALL, Cluster};
use lovebird_tests::network::{Fault, faulty_network};
use lovebird_tests::services::fragile::*;
use tokio::time::{Instant, sleep};

/// Each message takes time, so each skip does.
async fn with_defaults(weak: &Weak) -> Cluster<Fragile> {
    let weak = weak.clone();
    let mut cluster = Cluster::new(3, move |node| weak.service(node));
    cluster.network = faulty_network(|_| Some(Fault::Delay(Duration::from_millis(5))));
    cluster.started().await
}

#[derive(Clone, Copy, Debug)]
enum Way {
    Session,
    NoSession,
    Key,
    Batch,
}

async fn send(client: &Client<Fragile>, way: Way, serial: u64, poison: u64) -> ProposeError {
    match way {
        Way::Session => client.propose(poison).await,
        Way::NoSession => client.without_session().propose(poison).await,
        Way::Key => client.propose_once(&OnceKey::plain(serial.to_string()), poison).await,
        Way::Batch => client.propose_all(&[2, poison]).await.unwrap().remove(1),
    }
    .unwrap_err()
}

/// The number of commands that one caller gets through in this time.
async fn writes(client: &Client<Fragile>, time: Duration) -> u32 {
    let end = Instant::now() + time;
    let mut count = 0;
    while Instant::now() < end {
        client.propose(1).await.unwrap();
        count += 1;
    }
    count
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn callers_who_fail_without_a_pause_leave_most_of_the_time_to_a_caller_of_the_same_client() {
    const TIME: Duration = Duration::from_secs(5);
    for way in [Way::Session, Way::NoSession, Way::Key, Way::Batch] {
        for is_repeated in [true, false] {
            let cluster = with_defaults(&Weak::new(&ALL)).await;
            let client = cluster.client();
            let alone = writes(&client, TIME / 5).await * 5;
            let end = Instant::now() + TIME;
            let failures = Cell::new(0);
            let failing = join_all((0..2).map(async |_| {
                while Instant::now() < end {
                    let serial = failures.replace(failures.get() + 1);
                    let poison = if is_repeated { POISON } else { POISONS + serial };
                    assert_skipped(&send(&client, way, serial, poison).await);
                }
            }));
            let (beside, _) = tokio::join!(writes(&client, TIME), failing);
            let case = format!("{way:?}, repeated: {is_repeated}, {} failures", failures.get());
            assert!(failures.get() > 7, "{case}");
            assert!(beside * 2 > alone, "{case}: {beside} writes, and {alone} without them");
            assert!(numbers(&cluster).await.iter().all(|number| *number <= 2), "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn clients_that_wait_for_no_answer_leave_most_of_the_time_to_another_client() {
    const TIME: Duration = Duration::from_secs(3);
    let cluster = with_defaults(&Weak::new(&ALL)).await;
    let client = cluster.client();
    client.propose(1).await.unwrap();
    let alone = writes(&client, TIME / 3).await * 3;

    // Nothing tells the first batch from a good one. After it, the leader knows the session.
    let hasty = ["first", "second"].map(|host| cluster.client_at(host, &ALL));
    let poisons = |first: u64, count: u64| Vec::from_iter(POISONS + first..POISONS + first + count);
    let first_batches =
        join_all([0, 1].map(|nth: usize| hasty[nth].propose_owned(poisons(100 * nth as u64, 20))));
    first_batches.await.iter().flatten().for_each(|outcome| assert_skipped(outcome.as_ref().unwrap_err()));

    // These commands would park the group for several times as long as the other client writes.
    let failing =
        join_all([0, 1].map(|nth: usize| hasty[nth].propose_owned(poisons(1000 + 1000 * nth as u64, 200))));
    let beside = tokio::select! {
        biased;
        outcomes = failing => panic!("the failing commands were not slowed: {outcomes:?}"),
        count = writes(&client, TIME) => count,
    };
    assert!(beside * 2 > alone, "{beside} writes, and {alone} without them");
    assert!(numbers(&cluster).await.iter().all(|number| *number == 1));
}

#[tokio::test(start_paused = true)]
async fn no_number_of_skips_parks_a_group() {
    let cluster = with_defaults(&Weak::new(&ALL)).await;
    let begun = Instant::now();
    for poison in (POISONS..).take(20) {
        assert_skipped(&cluster.client_at("client", &ALL).propose(poison).await.unwrap_err());
    }
    assert_eq!(cluster.client().propose(1).await.unwrap().index, 21);
    assert!(begun.elapsed() < Duration::from_secs(30));
}

#[tokio::test(start_paused = true)]
async fn a_repeated_command_stays_out_of_the_log_only_for_a_moment() {
    let weak = Weak::new(&ALL);
    let cluster = with_defaults(&weak).await;
    let client = cluster.client();
    let key = OnceKey::plain("order-7");
    assert_skipped(&client.propose(POISON).await.unwrap_err());
    assert_skipped(&client.propose_once(&key, POISON).await.unwrap_err());
    assert_eq!(client.propose(1).await.unwrap().index, 2, "only the first attempt has a log index");

    // The command has failed only in the earlier state, and its key is still unused.
    weak.set(&[]);
    sleep(Duration::from_secs(5)).await;
    client.propose_once(&key, POISON).await.unwrap();
    assert_eq!(numbers(&cluster).await, [1, POISON]);
}
