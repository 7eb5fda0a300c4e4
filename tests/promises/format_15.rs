//! Format 15 marks a trial by its id, and adds the file that ends it. A later release must neither release a trial, nor hold a real cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird::Read;
use lovebird_backup::{Folder, KeepFor, settle_retention};
use lovebird_storage::{ReadOnlyDisk, RealDisk};
use lovebird_tests::real_node::{RealNode, save};
use lovebird_tests::services::shop::{Shop, sell};

use super::data::{pack, segments, unpack_with_segments};

const RETENTION: KeepFor = KeepFor::Time(Duration::from_hours(36));

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-15").join(name)
}

fn machine() -> RealNode<Shop> {
    RealNode::new("shop", Shop::default)
}

#[tokio::test]
async fn the_trial_of_the_fixture_is_one_until_its_declaration() {
    for (name, is_trial) in [("trial", true), ("declared", false)] {
        let mut machine = machine();
        let bytes = fs::read_to_string(fixture("segment-bytes.txt")).unwrap().parse().unwrap();
        unpack_with_segments(&fixture(name), &machine.data(), bytes);
        let client = machine.start().await.client();
        assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, [1], "{name}");
        assert_eq!(machine.operator().is_trial().await.unwrap(), is_trial, "{name}");
        machine.stop().await;
    }
}

#[tokio::test]
async fn the_archive_of_the_fixture_has_its_retention() {
    let place = Arc::new(Folder::new(Arc::new(ReadOnlyDisk), fixture("archive")));
    assert_eq!(settle_retention(place, None, |text| panic!("{text}")).await, Ok(RETENTION));
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture("").exists(), "the fixture exists");
    let mut machine = machine();
    machine.start().await.client().propose(sell([1])).await.unwrap();
    let backup = machine.path("backup.snapshot");
    save(machine.operator().export().await.unwrap(), &backup).await;
    machine.stop().await;

    machine.import_as_trial(&[backup]);
    machine.start().await;
    machine.stop().await;
    pack(&machine.data(), &fixture("trial"));
    machine.start().await;
    machine.operator().declare_real().await.unwrap();
    machine.stop().await;
    pack(&machine.data(), &fixture("declared"));
    let bytes = segments(&machine.data()).last().unwrap().metadata().unwrap().len();
    fs::write(fixture("segment-bytes.txt"), bytes.to_string()).unwrap();

    let place = Arc::new(Folder::new(Arc::new(RealDisk), fixture("archive")));
    settle_retention(place, Some(RETENTION), |text| panic!("{text}")).await.unwrap();
}
