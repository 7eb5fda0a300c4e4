//! The history that a node keeps on purpose, and its warnings of subscribers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lovebird::settings::{Config, Keep};
use lovebird::{Client, Read};
use lovebird_core::ports::runtime;
use lovebird_storage::disk::Call;
use lovebird_tests::in_memory::{ALL, Cluster, HookedSum, LONG, ServiceCall, restart_all, until};

use super::service::{EVERYTHING, Mixer, alarms, first, keeping, snapshot, start, state_at, write};

const HOUR: Duration = Duration::from_secs(3600);

/// Writes 100 records, and takes a snapshot, once for each of `rounds`.
async fn stretches(cluster: &Cluster<Mixer>, client: &Client<Mixer>, rounds: std::ops::Range<u64>) {
    for round in rounds {
        write(client, round * 100 + 1..=round * 100 + 100).await;
        snapshot(cluster, &cluster.ids(), round * 100 + 100).await;
    }
}

async fn assert_history_begins(cluster: &Cluster<Mixer>, index: u64) {
    until("the history is trimmed", || (first(cluster, 1) >= index).then_some(())).await;
    assert_eq!(first(cluster, 1), index);
    let client = cluster.client();
    assert_eq!(client.query((), Read::AsOf(index)).await.unwrap().answer, state_at(index));
    assert!(index == 0 || client.query((), Read::AsOf(index - 1)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn the_last_records_stay_covered_also_after_a_restart() {
    let (mut cluster, _) = start(1, keeping(Some(Keep { records: 250, ..EVERYTHING }))).await;
    stretches(&cluster, &cluster.client(), 0..2).await;
    assert_history_begins(&cluster, 0).await;
    stretches(&cluster, &cluster.client(), 2..6).await;
    assert_history_begins(&cluster, 300).await;
    restart_all(&mut cluster).await;
    assert_history_begins(&cluster, 300).await;
    let status = || cluster.node(1).status();
    until("only the needed snapshots stay", || (status().history.unwrap().snapshots == 4).then_some(()))
        .await;
    until("the log is purged", || (status().first > 300).then_some(())).await;
    assert_eq!(status().first, 301);
}

#[tokio::test(start_paused = true)]
async fn log_and_snapshots_together_stay_below_the_bytes() {
    let bytes = 40_000;
    let (cluster, _) = start(1, keeping(Some(Keep { bytes, ..EVERYTHING }))).await;
    stretches(&cluster, &cluster.client(), 0..20).await;
    let history = || cluster.node(1).status().history.unwrap();
    until("the history is trimmed", || (history().bytes <= bytes).then_some(())).await;
    assert!(history().bytes > bytes / 2 && history().first > 0, "{:?}", history());
    assert_history_begins(&cluster, history().first).await;
}

#[tokio::test(start_paused = true)]
async fn old_history_goes_without_any_further_write() {
    let (cluster, _) = start(1, keeping(Some(Keep { time: Duration::from_secs(2), ..EVERYTHING }))).await;
    stretches(&cluster, &cluster.client(), 0..3).await;
    assert_history_begins(&cluster, 300).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_wrong_timestamp_does_not_hasten_a_deletion() {
    // First log time leaps, then the wall clock.
    for is_of_log in [true, false] {
        let (mut cluster, _) = start(3, keeping(Some(Keep { time: HOUR, ..EVERYTHING }))).await;
        let client = cluster.client();
        stretches(&cluster, &client, 0..2).await;
        if is_of_log {
            cluster.advance_time(HOUR * 1000).await;
            stretches(&cluster, &client, 2..3).await;
        } else {
            cluster.make_leader(2).await;
            stretches(&cluster, &client, 2..3).await;
            cluster.set_clock(1, || runtime::unix_time() + (HOUR * 1000).as_nanos() as u64);
        }
        cluster.kill(1).await;
        cluster.restart(1).await;
        stretches(&cluster, &client, 3..4).await;
        assert_eq!(first(&cluster, 1), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_behind_does_not_block_a_deletion() {
    let (mut cluster, _) = start(1, keeping(Some(Keep { time: Duration::from_secs(2), ..EVERYTHING }))).await;
    stretches(&cluster, &cluster.client(), 0..2).await;
    cluster.set_clock(1, || runtime::unix_time() - (HOUR * 1000).as_nanos() as u64);
    restart_all(&mut cluster).await;
    assert_history_begins(&cluster, 200).await;
}

async fn wait_for_alarms(cluster: &Cluster<Mixer>, expected: &str) {
    let all_nodes = async {
        for node in ALL {
            while alarms(cluster, node).await.lines().find(|line| line.contains("subscriber")).unwrap_or("")
                != expected
            {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    };
    tokio::time::timeout(LONG, all_nodes).await.unwrap_or_else(|_| panic!("not all nodes say {expected:?}"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_node_warns_before_it_deletes_what_a_registered_subscriber_needs() {
    let (mut cluster, _) = start(3, keeping(Some(Keep { records: 400, ..EVERYTHING }))).await;
    let client = cluster.client();
    let mut subscription = client.subscribe(50);
    assert!(subscription.register("no spaces").await.is_err());
    subscription.register("billing").await.unwrap();
    drop(subscription);
    stretches(&cluster, &client, 0..3).await;
    restart_all(&mut cluster).await;
    wait_for_alarms(&cluster, "").await;
    stretches(&cluster, &client, 3..4).await;
    let soon = "the subscriber billing still needs records that this node will soon delete: let it catch up, or keep more history";
    wait_for_alarms(&cluster, soon).await;
    assert_eq!(ALL.map(|node| first(&cluster, node)), [0; 3]);
    stretches(&cluster, &client, 4..5).await;
    wait_for_alarms(&cluster, "the subscriber billing still needs records that this node has deleted").await;
    client.unregister("billing").await.unwrap();
    wait_for_alarms(&cluster, "").await;
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_of_outputs_needs_a_snapshot_and_many_subscribers_share_one_warning() {
    let (cluster, _) = start(3, Config { keep_records: 50, ..keeping(None) }).await;
    let client = cluster.client();
    write(&client, 1..=100).await;
    client.subscribe(95).register("records").await.unwrap();
    client.outputs::<u64>(95).register("outputs").await.unwrap();
    snapshot(&cluster, &ALL, 100).await;
    let warning = "the subscriber outputs still needs records that this node has deleted";
    wait_for_alarms(&cluster, warning).await;
    for number in 0..20 {
        client.outputs::<u64>(99).register(&format!("late-{number}")).await.unwrap();
    }
    wait_for_alarms(&cluster, &format!("{warning}. `lovebird history` shows more such subscribers")).await;
    assert_eq!(alarms(&cluster, 1).await.matches("still needs").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_start_deletes_nothing_by_age_even_if_both_clocks_are_wrong() {
    let (mut cluster, _) = start(1, keeping(Some(Keep { time: HOUR, ..EVERYTHING }))).await;
    stretches(&cluster, &cluster.client(), 0..2).await;
    cluster.set_clock(1, || runtime::unix_time() + (HOUR * 1000).as_nanos() as u64);
    for round in 2..4 {
        restart_all(&mut cluster).await;
        stretches(&cluster, &cluster.client(), round..round + 1).await;
    }
    assert_eq!(first(&cluster, 1), 0);
}

#[tokio::test(start_paused = true)]
async fn the_log_has_a_limit_of_its_own() {
    let (cluster, _) = start(1, Config { history_log_bytes: 1, ..keeping(Some(EVERYTHING)) }).await;
    stretches(&cluster, &cluster.client(), 0..3).await;
    assert_history_begins(&cluster, 300).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn old_history_goes_even_while_snapshots_fail() {
    static FAILS: AtomicBool = AtomicBool::new(false);
    let keep = Some(Keep { time: Duration::from_secs(2), ..EVERYTHING });
    let make =
        HookedSum::factory(|_, call| assert!(call != ServiceCall::Snapshot || !FAILS.load(Ordering::SeqCst)));
    let cluster = Cluster::start_with(1, Config { snapshot_records: 10, ..keeping(keep) }, make).await;
    let status = || cluster.node(1).status();
    for fails in [false, true] {
        FAILS.store(fails, Ordering::SeqCst);
        for _ in 0..25 {
            cluster.client().propose(1).await.unwrap();
        }
        until("there is a snapshot", || (status().snapshot > 0).then_some(())).await;
    }
    until("the history is trimmed", || (status().history.unwrap().first == status().snapshot).then_some(()))
        .await;
}

#[test]
fn abandoned_registrations_leave_threads_for_other_work() {
    const THREADS: usize = 16;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .max_blocking_threads(THREADS)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let (cluster, _) = start(1, keeping(None)).await;
        let (resume, resumed) = std::sync::mpsc::channel::<()>();
        let resumed = std::sync::Mutex::new(resumed);
        cluster.disk(1).on_call(move |call| {
            if matches!(call, Call::Sync(path) if path.to_string_lossy().contains("subscribers")) {
                // Blocks until the test drops the sender.
                let _ = resumed.lock().unwrap().recv();
            }
        });
        let client = cluster.client();
        for number in 0..2 * THREADS {
            let (mut subscription, name) = (client.subscribe(1), format!("gone-{number}"));
            tokio::time::timeout(Duration::from_millis(20), subscription.register(&name)).await.unwrap_err();
        }
        let other_work = tokio::time::timeout(LONG, tokio::task::spawn_blocking(|| ())).await;
        drop(resume);
        assert!(other_work.is_ok(), "all threads wait for the file of the subscribers");
        client.subscribe(1).register("patient").await.unwrap();
    });
}
