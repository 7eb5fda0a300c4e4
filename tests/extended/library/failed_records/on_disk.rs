//! A store skips a record, and keeps the other records of its transaction.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use lovebird::FailedRecords;
use lovebird_tests::in_memory::{Cluster, restart_all, until};

use crate::on_disk::till::{Command, Till, sales, service, tills};
use lovebird_tests::services::fragile::assert_skipped;

#[tokio::test(start_paused = true)]
async fn an_error_of_a_service_on_disk_costs_only_its_own_command() {
    let mut cluster = tills(3, &Till::default()).with_failed_records(FailedRecords::skip()).started().await;
    let client = cluster.client();
    let commands =
        [Command::Sell(0), Command::Fail, Command::Sell(1), Command::Ruin, Command::Fail, Command::Sell(2)];
    let outcomes = join_all(commands.map(|command| client.propose(command))).await;
    let replies: Vec<_> =
        outcomes.iter().map(|outcome| outcome.as_ref().ok().map(|done| done.reply)).collect();
    assert_eq!(replies, [Some(1), None, Some(2), Some(0), None, Some(3)]);
    assert_skipped(outcomes[1].as_ref().unwrap_err());
    for _ in 0..2 {
        assert_eq!(sales(&client).await, [0, 1, 2]);
        let mut outputs = client.outputs::<u64>(1);
        for (index, events) in [(1, &[0][..]), (3, &[1]), (4, &[]), (6, &[2])] {
            let output = outputs.next().await.unwrap();
            assert_eq!((output.index, &output.events[..]), (index, events));
        }
        cluster.assert_equal_states().await;
        restart_all(&mut cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_without_room_for_a_record_asks_for_room_and_not_for_a_build() {
    let cluster =
        Cluster::new(3, |node| service(&Till { is_full: Arc::new((node == 3).into()), ..Till::default() }));
    let cluster = cluster.with_failed_records(FailedRecords::park()).started().await;
    cluster.make_leader(1).await;
    cluster.client().propose(Command::Sell(0)).await.unwrap();
    let advice = until("node 3 says what it needs", || {
        let report = cluster.node(3).endpoint().report(0).now_or_never()?.ok()?;
        report.events.into_iter().find(|event| event.text.contains("this replica needs"))
    })
    .await;
    assert!(advice.text.ends_with("or more free disk space or memory"), "{advice:?}");
}

#[tokio::test(start_paused = true)]
async fn a_record_that_has_lacked_room_on_all_replicas_runs_again_when_room_returns() {
    let till = Till::default();
    let cluster = tills(3, &till).with_failed_records(FailedRecords::park()).started().await;
    let set_sizes = |bytes| cluster.ids().into_iter().for_each(|id| cluster.disk(id).set_size(Some(bytes)));
    set_sizes(200 << 20);
    till.is_full.store(true, Ordering::SeqCst);
    let client = cluster.client();
    let mut selling = std::pin::pin!(client.propose(Command::Sell(7)));
    tokio::time::timeout(Duration::from_secs(5), &mut selling).await.expect_err("all replicas are parked");

    till.is_full.store(false, Ordering::SeqCst);
    tokio::time::timeout(Duration::from_secs(5), &mut selling)
        .await
        .expect_err("the disks are as full as before");
    set_sizes(2 << 30);
    assert_eq!(selling.await.unwrap().reply, 1);
    assert_eq!(sales(&client).await, [7]);
}
