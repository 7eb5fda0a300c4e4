//! Format 12 adds the group `lovebird.sources`, jobs on disk, session windows and joins of streams.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lovebird::Context;
use lovebird::jobs::{SessionWindows, StreamJoin};
use lovebird::tables::TableClient;
use lovebird::topics::Topic;
use lovebird_core::format::codec::{from_cbor, to_cbor};
use lovebird_postgres::TablePosition;

use super::data::{pack, segments, unpack_with_segments};
use crate::jobs::on_disk::program;
use crate::reshapes::site::{Site, Successor, becomes};
use crate::sources::queue::{Queue, SOURCE};
use lovebird_tests::services::counts::{Click, Outside, Owners, at, click};
use lovebird_tests::services::shop::until_feed;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-12").join(name)
}

/// The values that a job's snapshot or a source's position can have.
type Values = (SessionWindows<u8, u8>, StreamJoin<u8, u8, u8>, TablePosition);

fn values() -> Values {
    let context = Context::for_test(1, at(0));
    let mut sessions = SessionWindows::with_gap(Duration::from_secs(5));
    sessions.add(&context, at(1), 2, 3, |_, _| ()).unwrap();
    let mut join = StreamJoin::within(Duration::from_secs(5));
    join.add_left(&context, at(1), 2, 3, |_, _| ()).unwrap();
    join.add_right(&context, at(2), 2, 4, |_, _| ()).unwrap();
    let position = serde_json::json!({
        "stage": "Following", "owns_publication": true, "publication": "7/8", "primary_key": 6, "slot_start": 9,
        "parts": [{"snapshot": {"first_unseen": 12, "running": [11]}, "last_key": ["5"]}],
        "awaited_markers": [{"text": "a", "before": 30}],
        "transaction": {"commit_lsn": 20, "time_us": 21, "xid": 11}, "changes": 2,
    });
    (sessions, join, serde_json::from_value(position).unwrap())
}

#[test]
fn the_values_of_the_fixture_are_read_whole() {
    let bytes = fs::read(fixture("values.cbor")).unwrap();
    assert_eq!(from_cbor::<Values>(&bytes).unwrap(), values());
    assert_eq!(to_cbor(&values()).unwrap(), bytes);
}

#[tokio::test]
async fn the_source_and_the_job_of_the_fixture_continue() {
    let queue = Queue::default();
    queue.insert(0..31);
    queue.state().forgotten = 30;
    let outside = Outside::default();
    let cluster = Successor::new(program(&outside, 1).source(queue.to_owners()));
    let bytes = fs::read_to_string(fixture("segment-bytes.txt")).unwrap().parse().unwrap();
    unpack_with_segments(&fixture("data"), &cluster.folder.path().join("data"), bytes);
    let site = cluster.start().await;

    let owners = TableClient::from(site.groups::<Owners>("owners").await);
    becomes(Some(31), async || owners.row("30").await.unwrap().map(|row| row.version)).await;
    lovebird::feeds::FeedOperator::new(&site.operator()).resume("counts.v1.out").await.unwrap();
    site.groups::<Topic<Click>>("clicks").await.propose(click("8", 100)).await.unwrap();
    becomes(vec![(0, 1)], async || outside.closed()).await;
    assert_eq!(outside.seen(), [(1, Some(7)), (100, Some(8))]);
    site.stop().await;
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture("").exists(), "the fixture exists");
    let queue = Queue::default();
    queue.insert(0..30);
    let builder = program(&Outside::default(), 1).source(queue.to_owners()).snapshot_every(3, 1 << 20);
    let site = Site::new(builder, 4).await;
    let operator = site.operator();
    until_feed(&operator, SOURCE, 0, |at| at.lag_records == Some(0)).await;
    // The sink is in memory, so the output must still be in the cluster.
    let feeds = lovebird::feeds::FeedOperator::new(&operator);
    feeds.pause("counts.v1.out").await.unwrap();
    feeds.reset_even_healthy("counts.v1.out", lovebird::feeds::Start::First).await.unwrap();
    site.groups::<Topic<Click>>("clicks").await.propose(click("7", 1)).await.unwrap();
    until_feed(&operator, "counts.v1.from-clicks", 0, |at| at.cursor == 1).await;
    let folder = site.folder.clone();
    site.stop().await;

    let data = folder.path().join("data");
    pack(&data, &fixture("data"));
    let bytes = segments(&data).next().unwrap().metadata().unwrap().len();
    fs::write(fixture("segment-bytes.txt"), bytes.to_string()).unwrap();
    fs::write(fixture("values.cbor"), to_cbor(&values()).unwrap()).unwrap();
}
