//! If a snapshot fails, the node reports it, continues, and tries again later.

use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};

use lovebird::{Context, Options, Read as Query, Snapshot, StateMachine};
use lovebird_storage::disk::Space;

use lovebird_tests::in_memory::{Cluster, quick, until};

/// The place where the state machine panics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Panics {
    Nowhere,
    InSnapshot,
    InWrite,
}

type Shared = Arc<Mutex<Panics>>;

/// Adds numbers.
struct Sum {
    sum: u64,
    panics: Shared,
}

struct SumSnapshot {
    sum: u64,
    panics: Shared,
}

impl Snapshot for SumSnapshot {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let panics = *self.panics.lock().unwrap();
        assert_ne!(panics, Panics::InWrite);
        out.write_all(&self.sum.to_le_bytes())
    }

    fn read(input: &mut dyn Read) -> io::Result<Self> {
        let mut sum = [0; 8];
        input.read_exact(&mut sum)?;
        Ok(SumSnapshot { sum: u64::from_le_bytes(sum), panics: Arc::new(Mutex::new(Panics::Nowhere)) })
    }
}

impl StateMachine for Sum {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = SumSnapshot;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        self.sum += add;
        self.sum
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.sum
    }

    fn snapshot(&self) -> SumSnapshot {
        let panics = *self.panics.lock().unwrap();
        assert_ne!(panics, Panics::InSnapshot);
        SumSnapshot { sum: self.sum, panics: self.panics.clone() }
    }

    fn restore(&mut self, snapshot: SumSnapshot) {
        self.sum = snapshot.sum;
    }
}

async fn start(panics: Panics) -> (Cluster<Sum>, Shared) {
    let panics = Arc::new(Mutex::new(panics));
    let options = Options { snapshot_records: 10, keep_records: 0, ..quick() };
    let shared = panics.clone();
    let make = move |_| Sum { sum: 0, panics: shared.clone() };
    (Cluster::start_with(1, options, make).await, panics)
}

/// Checks that the node works while snapshots fail, and that a later snapshot succeeds after `repair`.
async fn assert_works_without_snapshots(mut cluster: Cluster<Sum>, repair: impl FnOnce()) {
    let client = cluster.client_at("client", &[1]);
    for sum in 1..=20 {
        assert_eq!(client.propose(1).await.unwrap().reply, sum);
    }
    let refused = cluster.node(1).endpoint().take_snapshot(0).await.unwrap_err().to_string();
    assert!(refused.contains("no snapshot could be taken"), "{refused}");
    assert_eq!(client.propose(1).await.unwrap().reply, 21);
    let status = cluster.node(1).status();
    assert_eq!(
        (status.snapshot, status.first),
        (0, 1),
        "there must be no snapshot, and the log must be complete"
    );
    repair();
    until("a later snapshot replaces the log", || {
        let status = cluster.node(1).status();
        (status.snapshot == 21 && status.first == 22).then_some(())
    })
    .await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    let client = cluster.client_at("client after the restart", &[1]);
    assert_eq!(client.query((), Query::Linearizable).await.unwrap().answer, 21);
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_continues_if_capturing_its_state_panics() {
    let (cluster, panics) = start(Panics::InSnapshot).await;
    assert_works_without_snapshots(cluster, || *panics.lock().unwrap() = Panics::Nowhere).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_continues_if_writing_its_state_panics() {
    let (cluster, panics) = start(Panics::InWrite).await;
    assert_works_without_snapshots(cluster, || *panics.lock().unwrap() = Panics::Nowhere).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_continues_if_there_is_no_space_for_a_snapshot() {
    let (cluster, _) = start(Panics::Nowhere).await;
    let disk = cluster.disk(1).clone();
    // The disk is full, but the log can continue, because it has reserved its space already.
    disk.set_space(Space::Full);
    assert_works_without_snapshots(cluster, || disk.set_space(Space::Free)).await;
}
