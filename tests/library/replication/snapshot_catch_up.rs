//! A follower that was cut off catches up while clients keep writing.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::{Context, Options, Snapshot, StateMachine};

use lovebird_tests::in_memory::{Cluster, quick, rest, until};

/// Number of restored snapshots.
static RESTORES: AtomicU64 = AtomicU64::new(0);

/// A sum whose snapshot takes a while to restore.
#[derive(Default)]
struct SlowRestore(u64);

struct SumSnapshot(u64);

impl Snapshot for SumSnapshot {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.0.to_le_bytes())
    }

    fn read(_version: u32, input: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = [0; 8];
        input.read_exact(&mut bytes)?;
        rest(Duration::from_millis(500));
        Ok(SumSnapshot(u64::from_le_bytes(bytes)))
    }
}

impl StateMachine for SlowRestore {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = SumSnapshot;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        self.0 += add;
        self.0
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.0
    }

    fn snapshot(&self, _version: u32) -> SumSnapshot {
        SumSnapshot(self.0)
    }

    fn restore(&mut self, _version: u32, snapshot: SumSnapshot) {
        RESTORES.fetch_add(1, Ordering::SeqCst);
        self.0 = snapshot.0;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_follower_that_needs_a_snapshot_catches_up_under_load() {
    catch_up_under_load(None).await;
    // The follower gets the oldest snapshot of this history, which expires while the follower restores it.
    catch_up_under_load(Some(lovebird::Keep { time: Duration::MAX, bytes: u64::MAX, records: 2000 })).await;
}

async fn catch_up_under_load(keep: Option<lovebird::Keep>) {
    let options = Options { snapshot_records: 200, keep_records: 20, keep, ..quick() };
    let mut cluster = Cluster::start_with(3, options, |_| SlowRestore::default()).await;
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
