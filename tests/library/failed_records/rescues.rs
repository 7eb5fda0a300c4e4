//! A rescue from several directories keeps what any of them knows about a skip.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird::{FailedRecords, NodeId};
use lovebird_core::format::identity::ClusterId;
use lovebird_storage::rescue::Join;
use lovebird_storage::{Disk, MemoryDisk};
use lovebird_tests::in_memory::{ALL, Cluster, operator};
use lovebird_tests::network::{Fault, faulty_network};
use lovebird_tests::services::fragile::*;

/// Skips record 2 at a risk, and stops all nodes. Node 1 has the verdict, node 2 only its promise, and node 3 was absent.
async fn after_a_skip_at_risk() -> Cluster<Fragile> {
    let weak = Weak::new(&ALL);
    let mut cluster = three(&weak, FailedRecords::park());
    cluster.network = faulty_network(|message| {
        matches!((message.from, message.kind), (_, "verdict") | ("node-2", "testify")).then_some(Fault::Loss)
    });
    let mut cluster = cluster.started().await;
    cluster.make_leader(1).await;
    let client = cluster.client_at("client", &[1]).with_timeout(Duration::from_secs(2));
    client.propose(1).await.unwrap();
    client.propose(POISON).await.unwrap_err();
    cluster.kill(3).await;
    operator(&cluster, &[1]).skip_accepting_risk(2).await.unwrap();
    cluster.kill_all().await;
    weak.set(&[]);
    cluster
}

fn copy(from: &MemoryDisk, source: &Path, to: &MemoryDisk, target: &Path) {
    if let Ok(file) = from.open(source) {
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(0, &mut bytes).unwrap();
        return to.create(target).unwrap().write_at(0, &bytes).unwrap();
    }
    if !to.exists(target).unwrap() {
        to.create_dir(target).unwrap();
    }
    for name in from.list(source).unwrap() {
        copy(from, &source.join(&name), to, &target.join(&name));
    }
}

/// Copies the directories of these nodes to one disk.
fn gather(cluster: &Cluster<Fragile>, ids: &[NodeId]) -> (MemoryDisk, Vec<PathBuf>) {
    let disk = MemoryDisk::new();
    let paths: Vec<PathBuf> = ids.iter().map(|id| format!("/{id}").into()).collect();
    for (id, path) in ids.iter().zip(&paths) {
        copy(cluster.disk(*id), "".as_ref(), &disk, path);
    }
    (disk, paths)
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_was_absent_from_a_skip_does_not_undo_the_promise_of_another() {
    let mut cluster = after_a_skip_at_risk().await;
    let (disk, paths) = gather(&cluster, &[3, 2]);
    Join::look(&disk, &paths).unwrap().rescue(Arc::new(disk.clone()), ClusterId(7)).unwrap();
    let rescued = MemoryDisk::new();
    copy(&disk, &paths[0], &rescued, "".as_ref());
    cluster.put_disk(3, rescued);
    cluster.restart(3).await;
    until_trouble(&operator(&cluster, &[3]), "lovebird skip 2").await;
}

#[tokio::test(start_paused = true)]
async fn a_join_refuses_a_damaged_ledger_unless_another_directory_stands_in() {
    let (disk, paths) = gather(&after_a_skip_at_risk().await, &[1, 2]);
    disk.open("/1/skips/ledgers".as_ref()).unwrap().write_at(2, b"!?").unwrap();
    let refusal = Join::look(&disk, &paths[..1]).unwrap_err().to_string();
    assert!(refusal.contains("skips/ledgers cannot be read"), "{refusal}");
    Join::look(&disk, &paths).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_directory_with_all_records_still_needs_a_join_if_it_has_missed_a_verdict() {
    let (disk, paths) = gather(&after_a_skip_at_risk().await, &ALL);
    let join = Join::look(&disk, &paths).unwrap();
    let needs_join: Vec<bool> = paths.iter().map(|path| join.adds_skips_to(&disk, path)).collect();
    assert_eq!(needs_join, [false, true, true]);
}
