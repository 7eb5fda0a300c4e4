//! Format 13 is version 2 of the group `lovebird.sources`, whose resets leave the rows of a table in place.
//! A position in PostgreSQL may also name a shutdown, partitions, columns and files.

use std::fs;
use std::path::{Path, PathBuf};

use lovebird_core::format::codec::{from_cbor, to_cbor};
use lovebird_postgres::TablePosition;

use super::data::{pack, segments, unpack_with_segments};
use crate::reshapes::site::{Site, Successor, becomes};
use crate::sources::queue::{Queue, SOURCE};
use crate::sources::resets::{begin_copy, program, table_becomes};
use lovebird_tests::services::counts::Owners;
use lovebird_tests::services::shop::until_feed;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-13").join(name)
}

const POSITION: &str = r#"{
    "stage": "Following", "owns_publication": true, "publication": "7/8", "primary_key": 6, "slot_start": 9,
    "parts": [], "awaited_markers": [], "transaction": {"commit_lsn": 20, "time_us": 21, "xid": 11}, "changes": 2,
    "shutdown": {"system": 5, "wal_end": 22},
    "partitions": {
        "attached": {"1": 3, "2": -1},
        "unproven": {"1": {"snapshot": {"first_unseen": 10, "running": [8]}, "rows": 1, "streamed": 0}}
    },
    "columns": "1/23/-1 id;"
}"#;

#[test]
fn the_position_of_the_fixture_is_read_whole() {
    let bytes = fs::read(fixture("position.cbor")).unwrap();
    let position: TablePosition = serde_json::from_str(POSITION).unwrap();
    assert_eq!(from_cbor::<TablePosition>(&bytes).unwrap(), position);
    assert_eq!(to_cbor(&position).unwrap(), bytes);
}

#[test]
fn so_is_the_position_with_files() {
    let bytes = fs::read(fixture("position-with-files.cbor")).unwrap();
    let mut expected: serde_json::Value = serde_json::from_str(POSITION).unwrap();
    expected["label_versions"] = 12.into();
    expected["files"] = serde_json::json!({"1": [13, 14]});
    let position: TablePosition = from_cbor(&bytes).unwrap();
    assert_eq!(serde_json::to_value(&position).unwrap(), expected);
    assert_eq!(to_cbor(&position).unwrap(), bytes);
}

#[tokio::test]
async fn the_reset_of_the_fixture_continues() {
    let queue = Queue::default();
    queue.insert(15..25);
    queue.state().forgotten = 7;
    queue.state().is_busy = true;
    let cluster = Successor::new(program(&queue, 2));
    let bytes = fs::read_to_string(fixture("segment-bytes.txt")).unwrap().parse().unwrap();
    unpack_with_segments(&fixture("data"), &cluster.folder.path().join("data"), bytes);
    let site = cluster.start().await;

    let table = site.groups::<Owners>("owners").await.into();
    table_becomes(&table, 10..25).await;
    queue.state().is_busy = false;
    table_becomes(&table, 15..25).await;
    site.stop().await;
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture("").exists(), "the fixture exists");
    let queue = Queue::default();
    queue.insert(10..20);
    let site = Site::new(program(&queue, 2), 1).await;
    let operator = site.operator();
    until_feed(&operator, SOURCE, 0, |at| at.lag_records == Some(0)).await;
    // The log gets one whole reset that the connector has asked for, and the beginning of another one.
    queue.state().needs_copy = true;
    becomes(1, async || queue.state().releases).await;
    until_feed(&operator, SOURCE, 0, |at| at.lag_records == Some(0)).await;
    begin_copy(&operator, &queue, 15..22).await;
    let folder = site.folder.clone();
    site.stop().await;

    let data = folder.path().join("data");
    pack(&data, &fixture("data"));
    let bytes = segments(&data).next().unwrap().metadata().unwrap().len();
    fs::write(fixture("segment-bytes.txt"), bytes.to_string()).unwrap();
}
