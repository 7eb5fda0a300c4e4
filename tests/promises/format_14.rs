//! Format 14 gives the records of each leader of a forked cluster a seed of their own, and adds the record of the fork.
//! A replay must draw the numbers that the fixture's node has drawn.

use std::fs;
use std::path::{Path, PathBuf};

use lovebird_core::format::identity::ClusterId;
use lovebird_storage::{RealDisk, fork};

use super::data::{pack, segments, unpack_with_segments};
use crate::backups::site::*;
use crate::on_disk::till::sell;

const REPLACED: ClusterId = ClusterId(0xc876_75f8_3210_9b13);

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-14").join(name)
}

/// The replies come from a replay of the log.
async fn content(site: &Site) -> String {
    let mut outputs = site.dice().await.outputs::<u64>(1);
    let mut replies = Vec::new();
    let numbers = site.numbers().await;
    for _ in &numbers {
        replies.push(outputs.next().await.unwrap().reply);
    }
    format!("{numbers:?}\n{replies:?}\n{}", site.store().await)
}

async fn assert_whole(site: Site) {
    assert_eq!(content(&site).await, fs::read_to_string(fixture("content.txt")).unwrap());
    sell(&site.till(), 2..3).await;
    site.stop().await;
}

#[tokio::test]
async fn the_forked_directory_of_the_fixture_opens() {
    let machine = MANY.machine(1);
    let bytes = fs::read_to_string(fixture("segment-bytes.txt")).unwrap().parse().unwrap();
    unpack_with_segments(&fixture("data"), &machine.data(), bytes);
    assert_eq!(fork::read(&RealDisk, &machine.data()).unwrap().replaces, [REPLACED]);
    assert_whole(Site::open(MANY, machine).await).await;
}

#[tokio::test]
async fn the_backup_of_the_fixture_is_imported() {
    let files = [0, 1, 2, 3].map(|group| fixture(&format!("backup/group-{group}.snapshot")));
    assert_whole(Site::import(MANY, 1, &files).await).await;
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture("").exists(), "the fixture exists");
    let site = Site::new(MANY).await;
    site.roll().await;
    site.dice().await.outputs::<u64>(1).register("reader").await.unwrap();
    let backup = temporary();
    let files = site.back_up(backup.path()).await;
    site.stop().await;

    // Each start brings another leader's records.
    let mut site = Site::import(MANY, 1, &files).await;
    site.dice().await.outputs::<u64>(1).register("reader").await.unwrap();
    for round in 0..2 {
        site = site.restart_after(MANY, |data| fork::note(&RealDisk, data, &[REPLACED]).unwrap()).await;
        sell(&site.till(), round..round + 1).await;
        site.roll().await;
    }
    fs::create_dir_all(fixture("backup")).unwrap();
    site.back_up(&fixture("backup")).await;
    fs::write(fixture("content.txt"), content(&site).await).unwrap();
    let store = |data: &Path| {
        pack(data, &fixture("data"));
        let bytes = segments(data).last().unwrap().metadata().unwrap().len();
        fs::write(fixture("segment-bytes.txt"), bytes.to_string()).unwrap();
    };
    site.restart_after(MANY, store).await.stop().await;
}
