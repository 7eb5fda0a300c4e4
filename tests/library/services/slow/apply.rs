//! A slow `apply`.

use std::time::Duration;

use lovebird::Read;
use tokio::time::Instant;

use lovebird_tests::in_memory::{Cluster, HookedSum, ServiceCall, quick, rest, until};

/// Duration of each `apply`.
const APPLY: Duration = Duration::from_millis(2);

#[tokio::test(start_paused = true)]
async fn a_stale_read_does_not_wait_until_a_whole_entry_is_applied() {
    const COMMANDS: u64 = 1000;
    let options = lovebird::settings::Config { snapshot_records: 100, ..quick() };
    let make = HookedSum::factory(|_, call| {
        if matches!(call, ServiceCall::Apply(_)) {
            rest(APPLY);
        }
    });
    let mut cluster = Cluster::start_with(1, options, make).await;
    let reader = cluster.client_at("reader", &[1]).monotonic();
    let writer = cluster.client_at("writer", &[1]).without_session();
    writer.propose(1).await.unwrap();
    let began = Instant::now();
    // All commands are in one entry of the log.
    let writing = tokio::spawn(async move { writer.propose_all(&[1; COMMANDS as usize]).await });
    until("it is being applied", || (cluster.node(1).status().last > 1).then_some(())).await;
    let mut seen = Vec::new();
    while !writing.is_finished() {
        let read = reader.query((), Read::Stale).await.unwrap();
        assert_eq!(read.answer, read.index, "the answer must be the state at its log index");
        seen.push(read.index);
        tokio::time::sleep(APPLY * 5).await;
    }
    assert!(began.elapsed() > APPLY * 500, "applying must take a long time");
    assert!(seen.is_sorted() && seen.len() > 20, "only {} reads meanwhile", seen.len());
    let outcomes = writing.await.unwrap().unwrap();
    assert!((2..).zip(outcomes).all(|(index, outcome)| outcome.unwrap().index == index));
    until("a snapshot was taken", || (cluster.node(1).status().snapshot > 0).then_some(())).await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    let client = cluster.client_at("afterwards", &[1]);
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, COMMANDS + 1);
    cluster.kill_all().await;
}
