//! A follower that was cut off catches up while clients keep writing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::settings::Config;

use lovebird_tests::in_memory::{Cluster, HookedSum, ServiceCall, SnapshotFormat, quick, until};

/// Number of restored snapshots.
static RESTORES: AtomicU64 = AtomicU64::new(0);

/// A sum whose snapshot takes a while to restore.
fn slow_to_restore(_node: u64) -> HookedSum {
    let counting = HookedSum::new(|call| {
        if call == ServiceCall::Restore {
            RESTORES.fetch_add(1, Ordering::SeqCst);
        }
    });
    counting.with_format(SnapshotFormat::SlowToRead)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_follower_that_needs_a_snapshot_catches_up_under_load() {
    catch_up_under_load(None).await;
    // The follower gets the oldest snapshot of this history, which expires while the follower restores it.
    catch_up_under_load(Some(lovebird::settings::Keep {
        time: Duration::MAX,
        bytes: u64::MAX,
        records: 2000,
    }))
    .await;
}

async fn catch_up_under_load(keep: Option<lovebird::settings::Keep>) {
    let options = Config { snapshot_records: 200, keep_records: 20, keep, ..quick() };
    let mut cluster = Cluster::start_with(3, options, slow_to_restore).await;
    let leader = cluster.leader().await;
    let away = cluster.others(leader)[0];
    cluster.kill(away).await;
    let client = cluster.client_at("client", &cluster.others(away));
    let load = Arc::new(());
    for _ in 0..20 {
        let (client, load) = (client.clone(), Arc::downgrade(&load));
        tokio::spawn(async move {
            while load.upgrade().is_some() {
                let _ = client.propose(1).await;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
    }
    until("the log has moved on", || (cluster.node(leader).status().first > 500).then_some(())).await;
    let before = RESTORES.load(Ordering::SeqCst);
    cluster.restart(away).await;
    until("it catches up while the others write", || {
        let (ours, theirs) = (cluster.node(away).status().applied, cluster.node(leader).status().applied);
        (ours > 500 && ours + 100 > theirs).then_some(())
    })
    .await;
    drop(load);
    // The node first restores a snapshot from its own disk. After that, it restores a snapshot from the leader. This snapshot may be
    // outdated when its transfer begins. Then the node needs another one.
    let restores = RESTORES.load(Ordering::SeqCst) - before;
    assert!(restores <= 4, "the node restored {restores} snapshots");
    cluster.kill_all().await;
}
