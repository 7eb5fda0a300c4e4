//! The group `lovebird.kafka` stores the members of consumer groups, and the claims of stand-ins, in the form of offsets.

use std::fs;
use std::path::{Path, PathBuf};

use lovebird::clients::Key;
use lovebird::security::Caller;
use lovebird::services::NoService;
use lovebird::topics::Topic;
use lovebird::{NodeBuilder, ProposeError};
use lovebird_kafka::{Offsets, Port, commands};
use lovebird_tests::kafka::Consumer;
use lovebird_tests::kafka::member::{ASSIGNMENT, ILLEGAL_GENERATION, assignment, commit, heartbeat, join};

use super::data::{pack, segments, unpack_with_segments};
use crate::reshapes::site::{Site, Successor, becomes};

type Lines = Topic<String>;

const TOPIC: &str = "lines";
const CLAIM: &str = "#lovebird-stand-in-0123456789abcdef";

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/kafka-members").join(name)
}

fn program() -> NodeBuilder<NoService> {
    NodeBuilder::only_groups()
        .groups(TOPIC, 1, |_| Lines::default())
        .groups(Offsets::NAME, 1, |_| Offsets::default())
}

async fn connect(site: &Site<NoService>) -> Consumer {
    site.groups::<Offsets>(Offsets::NAME).await;
    let stream = Port::new().topic(commands::<Lines>(TOPIC)).in_memory(&site.node, Caller::default());
    Consumer { stream, topic: TOPIC, wait_ms: 0, bytes_min: 1, bytes_max: i32::MAX }
}

/// A single node never has a stand-in, so this proposes what one would.
async fn claim(site: &Site<NoService>, number: u64) -> Result<(), ProposeError> {
    let command = serde_json::from_value(serde_json::json!({ "Commit": [CLAIM, {}] })).unwrap();
    let offsets = site.groups::<Offsets>(Offsets::NAME).await.group(0);
    offsets.propose_as(&Key { name: CLAIM.to_owned(), number }, command).await.map(drop)
}

#[tokio::test]
async fn the_member_of_the_fixture_continues_and_its_stand_in_is_shut_out() {
    let cluster = Successor::new(program());
    let bytes = fs::read_to_string(fixture("segment-bytes.txt")).unwrap().parse().unwrap();
    unpack_with_segments(&fixture("data"), &cluster.folder.path().join("data"), bytes);
    let site = cluster.start().await;

    let member = fs::read_to_string(fixture("member.txt")).unwrap();
    let mut port = connect(&site).await;
    becomes(2, async || connect(&site).await.committed("g").await).await;
    assert_eq!(heartbeat(&mut port, &member, 2).await, 0);
    assert_eq!(assignment(&mut port, &member, 2).await, ASSIGNMENT);
    assert_eq!(commit(&mut port, &member, 1, 1).await, ILLEGAL_GENERATION);
    assert_eq!(commit(&mut port, &member, 2, 1).await, 0);
    let late = claim(&site, 2).await;
    assert!(matches!(late, Err(ProposeError::KeyTooOld | ProposeError::Expired { .. })), "{late:?}");
    site.stop().await;
}

#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture("").exists(), "the fixture exists");
    let site = Successor::new(program()).start().await;
    site.groups::<Lines>(TOPIC).await.group(0).propose("first".to_owned()).await.unwrap();
    let mut port = connect(&site).await;
    let member = join(&mut port, "", 1).await;
    join(&mut port, &member, 2).await;
    assert_eq!(commit(&mut port, &member, 2, 2).await, 0);
    claim(&site, 1).await.unwrap();
    let folder = site.folder.clone();
    site.stop().await;

    let data = folder.path().join("data");
    pack(&data, &fixture("data"));
    let bytes = segments(&data).next().unwrap().metadata().unwrap().len();
    fs::write(fixture("segment-bytes.txt"), bytes.to_string()).unwrap();
    fs::write(fixture("member.txt"), member).unwrap();
}
