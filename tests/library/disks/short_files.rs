//! A node must not vote with files that have lost their ends.

use std::path::{Path, PathBuf};
use std::time::Duration;

use lovebird::Read;
use lovebird::settings::{Audit, Config};
use lovebird_core::formation::IfEmpty;
use lovebird_storage::{Disk, MemoryDisk};
use lovebird_tests::in_memory::{Cluster, Sum, increment, quick, three_nodes};

fn last_file(disk: &MemoryDisk, folder: &str) -> PathBuf {
    Path::new(folder).join(disk.list(Path::new(folder)).unwrap().pop().unwrap())
}

/// The offset of the last frame in a short log.
fn end_of_log(disk: &MemoryDisk) -> u64 {
    let mut bytes = vec![0; 1 << 18];
    disk.open(&last_file(disk, "log")).unwrap().read_at(0, &mut bytes).unwrap();
    512 * bytes.chunks(512).rposition(|sector| sector.starts_with(b"LBFR")).unwrap() as u64
}

#[tokio::test(start_paused = true)]
async fn a_shortened_log_and_a_lagging_node_do_not_outvote_the_good_copy() {
    let cluster = Cluster::new(3, Sum::for_node);
    let mut cluster = cluster.started().await;
    cluster.make_leader(2).await;
    cluster.kill(1).await;
    let end = end_of_log(cluster.disk(2));
    increment(&cluster, &[2], 10).await;
    cluster.kill_all().await;
    let disk = cluster.disk(2);
    disk.open(&last_file(disk, "log")).unwrap().set_len(end).unwrap();
    // Receipts are not synced, so a power loss may take them.
    disk.remove(Path::new("receipts")).ok();

    cluster.restart(1).await;
    let refusal = cluster.start_again(2, IfEmpty::Form).await.unwrap_err().to_string();
    assert!(refusal.contains("is damaged"), "{refusal}");
    cluster.restart(3).await;
    cluster.restart(2).await;
    assert_eq!(cluster.client().query((), Read::Linearizable).await.unwrap().answer, 10);
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
async fn receipts_show_a_zeroed_end_without_the_audit() {
    let mut cluster = three_nodes::<Sum>(Config { audit: Audit::Off, ..quick() }).await;
    let end = end_of_log(cluster.disk(2));
    increment(&cluster, &[2], 10).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let disk = cluster.disk(2).copy();
    disk.open(&last_file(&disk, "log")).unwrap().write_at(end, &vec![0; 1 << 18]).unwrap();
    cluster.kill_all().await;
    cluster.disk(2).replace_by(&disk);
    let refusal = cluster.start_again(2, IfEmpty::Form).await.unwrap_err().to_string();
    assert!(refusal.contains("has lost its end"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn no_node_starts_with_any_short_file() {
    let mut cluster = Cluster::start_with(1, Config { repairs: false, ..quick() }, Sum::for_node).await;
    increment(&cluster, &[1], 3).await;
    cluster.node(1).endpoint().take_snapshot(0).await.unwrap();
    cluster.kill(1).await;
    let whole = cluster.disk(1).copy();
    let snapshot = last_file(&whole, "snapshots/group-0");
    for path in ["identity".into(), "metadata".into(), snapshot, last_file(&whole, "log")] {
        let length = whole.open(&path).unwrap().len().unwrap().min(2048);
        for length in [0, length / 2, length - 2] {
            cluster.disk(1).replace_by(&whole);
            cluster.disk(1).open(&path).unwrap().set_len(length).unwrap();
            assert!(cluster.start_again(1, IfEmpty::Form).await.is_err(), "{path:?} with {length} bytes");
        }
    }
}
