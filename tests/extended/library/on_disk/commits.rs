//! A store commits rarely, and no caller can tell.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::store::Store;
use lovebird::{FailedRecords, NodeBuilder, Read};
use lovebird_sqlite::SqliteStore;
use lovebird_tests::harness::ports::free_address;
use lovebird_tests::in_memory::{Cluster, LONG, quick, restart_all, until};
use lovebird_tests::services::fragile::assert_skipped;
use tokio::time::sleep;

use super::till::*;

fn one_till(till: &Till) -> Cluster<Service> {
    tills(1, till).with_config(quick())
}

/// The last record that the store has committed.
fn committed(cluster: &Cluster<Service>) -> u64 {
    cluster.node(1).access().store(0).unwrap().read(|_| ()).unwrap().0
}

#[tokio::test(start_paused = true)]
async fn only_a_query_a_snapshot_or_the_sync_makes_a_store_commit() {
    let cluster = one_till(&Till::default()).started().await;
    let client = cluster.client();
    sleep(Duration::from_secs(2)).await;
    sell(&client, 0..10).await;
    let mut outputs = client.outputs::<u64>(1);
    for amount in 0..10 {
        assert_eq!(outputs.next().await.unwrap().events, [amount]);
    }
    assert_eq!(committed(&cluster), 0);

    assert_eq!(client.query(Query::Sales, Read::Stale).await.unwrap().answer, Vec::from_iter(0..10));
    // Another query may follow, so the next entry commits at once.
    sell(&client, 10..15).await;
    assert_eq!(committed(&cluster), 11);

    cluster.operator().take_snapshot().await.unwrap();
    sell(&client, 15..20).await;
    assert_eq!(committed(&cluster), 15);
    sleep(Duration::from_millis(1100)).await;
    assert_eq!(committed(&cluster), 20);
}

/// They may have filled the disk, so that no command comes.
#[tokio::test(start_paused = true)]
async fn a_store_removes_the_replies_to_purged_records_without_a_further_command() {
    let options = Config { keep_records: 0, ..quick() };
    let cluster = tills(1, &Till::default()).with_config(options).started().await;
    let first_reply = || {
        let store = cluster.node(1).access().store(0).unwrap();
        let note = store.read(|view| SqliteStore::note_from(view.downcast_ref().unwrap(), 1)).unwrap().1;
        note.unwrap().map(|(last, _)| last).filter(|last| *last <= 1500)
    };
    sell(&cluster.client(), 0..1500).await;
    sleep(Duration::from_secs(2)).await;
    assert!(first_reply().is_some());

    cluster.operator().take_snapshot().await.unwrap();
    until_purged(&cluster, 1400).await;
    sleep(Duration::from_secs(5)).await;
    let first = cluster.node(1).status().first;
    assert!(first_reply().is_none_or(|last| last >= first), "{:?} before {first}", first_reply());
    assert_eq!(committed(&cluster), 1500);
}

#[tokio::test(start_paused = true)]
async fn a_rollback_repeats_each_acknowledged_command_once_and_publishes_nothing_again() {
    let till = Till::default();
    let mut cluster = one_till(&till).with_failed_records(FailedRecords::skip()).started().await;
    let client = cluster.client().with_timeout(LONG);
    sleep(Duration::from_secs(2)).await;
    sell(&client, 0..3).await;
    client.propose(Command::Ruin).await.unwrap();
    sell(&client, 3..6).await;
    assert_eq!(committed(&cluster), 4);
    assert_skipped(&client.propose(Command::Fail).await.unwrap_err());
    sell(&client, 6..7).await;
    assert_eq!(till.calls.load(Ordering::SeqCst), 9 + 6);

    for _ in 0..2 {
        let mut outputs = client.outputs::<u64>(1);
        let mut events = Vec::new();
        for _ in 0..8 {
            events.extend(outputs.next().await.unwrap().events);
        }
        assert_eq!(events, Vec::from_iter(0..7));
        assert_eq!(sales(&client).await, events);
        restart_all(&mut cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_timer_rings_before_its_command_is_committed() {
    let cluster = one_till(&Till::default()).started().await;
    let client = cluster.client();
    client.propose(Command::SellInAMinute(7)).await.unwrap();
    cluster.advance_time(Duration::from_secs(61)).await;
    assert_eq!(sales(&client).await, [7]);
}

#[tokio::test(start_paused = true)]
async fn a_store_on_a_tight_disk_commits_before_it_replies() {
    let cluster = one_till(&Till::default()).started().await;
    cluster.disk(1).set_size(Some(200 << 20));
    sell(&cluster.client(), 0..3).await;
    assert_eq!(committed(&cluster), 3);
}

#[tokio::test]
#[ignore = "slow"]
async fn behind_a_stuck_command_only_a_stale_read_gets_the_last_commit() {
    let till = Till::default();
    let cluster = one_till(&till).started().await;
    let client = cluster.client().with_timeout(LONG);
    sell(&client, 0..3).await;
    let closed = till.gate.close();
    let once_stuck = async |read| {
        until("the command runs", || (till.gate.waiting() > 0).then_some(())).await;
        client.query(Query::Sales, read).await.unwrap()
    };
    let (stuck, fresh, ()) =
        tokio::join!(client.propose(Command::WaitAtGate), once_stuck(Read::AtLeast(3)), async {
            let stale = once_stuck(Read::Stale).await;
            assert_eq!((stale.index, stale.answer), (committed(&cluster), Vec::from_iter(0..stale.index)));
            sleep(Duration::from_millis(200)).await;
            drop(closed);
        });
    stuck.unwrap();
    assert_eq!(fresh.answer, [0, 1, 2]);
}

#[tokio::test]
#[ignore = "slow"]
async fn behind_a_stuck_command_a_leaders_task_still_reads_its_own_commands() {
    let till = Till::default();
    let cluster = one_till(&till).started().await;
    let access = cluster.node(1).access();
    let turn =
        access.begin_turn(0, 0, until("the node leads", || access.term_as_leader(0)).await).await.unwrap();
    let leader = turn.leader::<Service>();
    sell(leader.client(), 0..3).await;
    let closed = till.gate.close();
    let read = async {
        until("the command runs", || (till.gate.waiting() > 0).then_some(())).await;
        leader.read_any(Read::Stale, |_, context| context.index()).await.unwrap().answer
    };
    let open = async {
        // By then, any other stale read has got the last commit.
        sleep(Duration::from_secs(3)).await;
        drop(closed);
    };
    let (stuck, seen, ()) = tokio::join!(leader.propose(Command::WaitAtGate), read, open);
    stuck.unwrap();
    assert!(seen >= 3, "the task has read the state at log index {seen}");
}

#[test]
fn the_end_of_the_runtime_closes_a_store_with_an_open_transaction() {
    let (folder, address) = (tempfile::tempdir().unwrap(), free_address());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _client = runtime.block_on(async {
        let builder = NodeBuilder::new(|| service(&Till::default())).cluster("till").id(1).listen(&address);
        let client = builder.member(1, &address).data_dir(folder.path()).start().await.unwrap().client();
        sell(&client, 0..3).await;
        client
    });
    let store = std::fs::read_dir(folder.path().join("stores/group-0")).unwrap().next().unwrap().unwrap();
    // SQLite removes this file when its last connection closes.
    let wal = store.path().join("state.sqlite-wal");
    assert!(wal.exists());
    drop(runtime);
    let closing = until("the store is closed", || (!wal.exists()).then_some(()));
    tokio::runtime::Runtime::new().unwrap().block_on(closing);
}
