//! An operator skips a command that the archive has copied already. These tests run in virtual time.

use std::time::Duration;

use lovebird::FailedRecords;
use lovebird_tests::in_memory::{ALL, Cluster};
use lovebird_tests::services::fragile::{Fragile, POISON, Weak, numbers, three, until_trouble};
use tokio::time::sleep;

use super::remote::Remote;

/// Record 2 takes effect and is archived. After a power loss it fails on all nodes, and is skipped.
async fn undo_an_archived_command(archive: &Remote, is_in_base: bool) -> Cluster<Fragile> {
    let weak = Weak::new(&[]);
    let mut cluster = three(&weak, FailedRecords::park()).started().await;
    cluster.client().propose(1).await.unwrap();
    if !is_in_base {
        archive.catch_up(&cluster).await;
    }
    cluster.client().propose(POISON).await.unwrap();
    let disks = ALL.map(|id| (id, cluster.disk(id).copy()));
    archive.catch_up(&cluster).await;

    cluster.kill_all().await;
    weak.set(&ALL);
    for (id, disk) in disks {
        disk.crash();
        cluster.put_disk(id, disk);
        cluster.restart(id).await;
    }
    sleep(Duration::from_secs(3)).await;
    until_trouble(&cluster.operator(), "--accept-risk").await;
    cluster.operator().skip_accepting_risk(2).await.unwrap();
    assert_eq!(numbers(&cluster).await, [1]);
    cluster
}

#[tokio::test(start_paused = true)]
async fn later_points_lack_a_command_that_a_skip_has_undone() {
    for is_in_base in [false, true] {
        let archive = Remote::new();
        let cluster = undo_an_archived_command(&archive, is_in_base).await;
        let restored = async || {
            archive.catch_up(&cluster).await;
            numbers(&archive.restore(Cluster::new(1, |node| Weak::new(&[]).service(node))).await).await
        };
        assert_eq!(restored().await, [1]);
        cluster.client().propose(2).await.unwrap();
        assert_eq!(restored().await, [1, 2]);
        assert_eq!(archive.bases(), 2, "a skip costs one base, not one for each start");
        archive.check().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_check_names_the_points_that_have_an_undone_command() {
    let archive = Remote::new();
    let cluster = undo_an_archived_command(&archive, false).await;
    let undone = archive.check().await.last;
    archive.catch_up(&cluster).await;
    cluster.client().propose(2).await.unwrap();
    archive.catch_up(&cluster).await;
    let doubts = archive.check().await.doubts;
    let [doubt] = &doubts[..] else { panic!("{doubts:?}") };
    assert!(
        doubt.starts_with("record 2 of group 0") && doubt.contains(&format!(" {undone}, but")),
        "{doubt}"
    );
}
