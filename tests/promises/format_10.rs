//! Format 10 adds backups with a cut, archives, and the marks of restored entries. Each opens whole, with its random numbers.

use std::fs;
use std::path::{Path, PathBuf};

use lovebird_backup::{Until, find};

use super::data::{pack, unpack, unpack_with_segments};
use crate::backups::site::*;
use crate::on_disk::till::{Command, sell};
use lovebird_tests::services::fragile::assert_skipped;

const IMPORTED_SEGMENT_BYTES: u64 = 1 << 20;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-10").join(name)
}

async fn content(site: &Site) -> String {
    let second = site.dice().await.outputs::<u64>(2).next().await.unwrap().reply;
    let numbers = site.numbers().await;
    let headlines = site.headlines().await;
    format!("{numbers:?}\n{second:?}\n{headlines:?}\n{}", site.store().await)
}

async fn assert_whole(site: Site) {
    assert_eq!(content(&site).await, fs::read_to_string(fixture("content.txt")).unwrap());
    sell(&site.till(), 3..4).await;
    site.stop().await;
}

#[tokio::test]
async fn the_backup_of_the_fixture_is_imported() {
    let files = [0, 1, 2, 3].map(|group| fixture(&format!("backup/group-{group}.snapshot")));
    assert_whole(Site::import(MANY, 2, &files).await).await;
}

#[tokio::test]
async fn the_archive_of_the_fixture_is_restored() {
    let archive = Archive::new();
    unpack(&fixture("archive"), archive.root.path());
    assert_eq!(archive.problems().await, [None]);
    assert_whole(archive.restore(MANY, 2, Until::Last).await).await;
}

#[tokio::test]
async fn the_restored_directory_of_the_fixture_opens() {
    let machine = MANY.machine(2);
    unpack_with_segments(&fixture("data"), &machine.data(), IMPORTED_SEGMENT_BYTES);
    assert_whole(Site::open(MANY, machine).await).await;
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture("").exists(), "the fixture exists");
    let archive = Archive::new();
    let site = Site::new(Program { skips: true, ..MANY }).await;
    for round in 0..3 {
        sell(&site.till(), round..round + 1).await;
        assert_skipped(&site.till().propose(Command::Fail).await.unwrap_err());
        site.roll().await;
        site.news().await.propose(round).await.unwrap();
        if round == 0 {
            site.operator().for_group(DICE).take_snapshot().await.unwrap();
            site.dice().await.outputs::<u64>(2).register("reader").await.unwrap();
        } else {
            archive.catch_up(&site).await;
        }
    }
    fs::create_dir_all(fixture("backup")).unwrap();
    site.back_up(&fixture("backup")).await;
    fs::write(fixture("content.txt"), content(&site).await).unwrap();
    site.stop().await;
    unpack(archive.root.path(), &fixture("archive"));

    let fetched = temporary();
    let files =
        find(archive.place(), Until::Last).await.unwrap().fetch(&folder(fetched.path())).await.unwrap();
    let machine = MANY.machine(2);
    machine.import(&files);
    pack(&machine.data(), &fixture("data"));
}
