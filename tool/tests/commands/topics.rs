//! A backup brings the records of topics back. All of it runs with TLS.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use lovebird::clients::Key;
use lovebird::feeds::{FeedOperator, commands};
use lovebird::services::NoService;
use lovebird::subscriptions::Event;
use lovebird::topics::{Retention, Topic};
use lovebird::{Client, Node, NodeBuilder, Service};
use lovebird_tests::harness::process::Process;
use lovebird_tests::harness::soak::Rng;
use lovebird_tests::in_memory::LONG;
use lovebird_tests::real_node::RealNode;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::archive::{FOLLOW, catch_up, objects, stop};
use crate::secure_node::SecureNode;
use crate::support::{command, json, run};

type Lines = Topic<String>;

/// The topic `recent` is linked to the topic `all`.
fn program(builder: NodeBuilder<NoService>) -> NodeBuilder<NoService> {
    builder
        .snapshot_every(10, u64::MAX)
        .log_budget(1)
        .topic::<String>("all", 1, Retention::forever())
        .topic::<String>("recent", 1, Retention::bytes(20_000))
        .topic::<String>("empty", 1, Retention::forever())
        .groups("state", 1, |_| NoService::default())
        .retention("state", Retention::forever())
        .feed(commands::<Lines>("recent").link::<Lines, _>("copy", "all", Some))
}

/// Starts the node with the items up to 70. The link is paused after 60, and the oldest items of `recent` are gone.
async fn start_filled(site: &mut SecureNode<NoService>) -> Node<NoService> {
    let node = site.machine.start().await;
    append(&node, 1..61).await;
    read(&node, "all", 60).await;
    while read(&node, "recent", 60).await.len() == 60 {
        sleep(Duration::from_millis(50)).await;
    }
    FeedOperator::new(&site.operator()).pause("copy").await.unwrap();
    site.machine.stop().await;
    let node = site.machine.start().await;
    append(&node, 61..71).await;
    node
}

/// Checks that a restored node goes on where [`start_filled`] has ended.
async fn continue_on(site: &SecureNode<NoService>) {
    let node = site.machine.node();
    assert!((25..70).contains(&read(node, "recent", 70).await.len()));
    // The first of these are retries.
    append(node, 68..76).await;
    FeedOperator::new(&site.operator()).resume("copy").await.unwrap();
    assert_eq!(read(node, "all", 75).await.len(), 75);
}

fn export<S: Service + Default>(site: &SecureNode<S>, flags: &str, name: &str) -> Value {
    json(&site.online(&format!("export {flags} {}", site.machine.path(name).display())))
}

async fn client(node: &Node<NoService>, name: &str) -> Client<Lines> {
    node.groups(name).await.unwrap().with_timeout(LONG).group(0)
}

async fn append(node: &Node<NoService>, indexes: Range<u64>) {
    let client = client(node, "recent").await;
    for number in indexes {
        let key = Key { name: "writer".to_owned(), number };
        assert_eq!(client.propose_as(&key, number.to_string()).await.unwrap().index, number);
    }
}

/// Checks all kept items up to `last`, and returns their times.
async fn read(node: &Node<NoService>, name: &str, last: u64) -> Vec<SystemTime> {
    read_from(client(node, name).await, last).await
}

async fn read_from(topic: Client<Lines>, last: u64) -> Vec<SystemTime> {
    let mut subscription = topic.subscribe_from_oldest();
    let mut times = Vec::new();
    while subscription.next_index() <= last {
        let Event::Record(record) = timeout(LONG, subscription.next()).await.unwrap().unwrap() else {
            panic!("no record")
        };
        assert_eq!(record.command, record.index.to_string());
        times.push(record.time);
    }
    times
}

fn copy_files(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for file in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_restore_brings_the_records_back_and_a_new_node_gets_them() {
    let mut site = SecureNode::new(program);
    let node = start_filled(&mut site).await;
    let (times, backup) = (read(&node, "all", 60).await, export(&site, "--out", "backups"));
    assert_eq!((&backup["records_left_out"], &backup["feeds_left_out"]), (&Value::Null, &json!([])));
    assert_eq!(export(&site, "--group all/0", "one")["lacks_records"], true);
    site.machine.stop().await;

    site.import(backup["file"].as_str().unwrap().as_ref()).done();
    let node = site.machine.start().await;
    assert_eq!(read(&node, "all", 60).await, times);
    continue_on(&site).await;

    let tls = site.certificates.tls("node-2");
    let contact = site.machine.address();
    let mut second = RealNode::with_id(2, "test", NoService::default);
    second.set_program(move |builder| program(builder).tls(tls.clone()).join([&contact]));
    second.start().await;
    json(&site.online(&format!("add 2={}", second.address())));
    json(&site.online("remove 1"));
    site.machine.stop().await;
    assert_eq!(read(second.node(), "all", 60).await, times);
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_backup_of_a_lone_topic_has_its_records() {
    let mut site = SecureNode::<Lines>::new(|builder| builder);
    let node = site.machine.start().await;
    for number in 1..=5 {
        node.client().with_timeout(LONG).propose(number.to_string()).await.unwrap();
    }
    let file = site.machine.path("one");
    let refusal = run(&site.online(&format!("export {}", file.display()))).refused();
    assert!(refusal.contains("would lack the records") && !file.exists(), "{refusal}");
    assert_eq!(export(&site, "--group 0", "one")["lacks_records"], true);
    let backup = export(&site, "--out", "backups");
    assert_eq!(backup["index"], 5);
    site.machine.stop().await;
    site.import(backup["file"].as_str().unwrap().as_ref()).done();
    let node = site.machine.start().await;
    assert_eq!(read_from(node.client(), 5).await.len(), 5);
    site.machine.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_archive_copies_each_record_of_a_topic_once() {
    let mut site = SecureNode::new(program);
    let node = site.machine.start().await;
    let topic = client(&node, "all").await;
    let archive = site.machine.path("archive");
    let follow = site.online(&format!("{FOLLOW} --base-every 100ms --out {}", archive.display()));
    let denied = run(&follow.replace("operator-admin", "client-app"));
    assert!(denied.code == 1 && denied.err.contains("operator"), "{denied:?}");

    // These items cannot be compressed, so a second copy of any of them shows in the archive's size.
    const ITEM_BYTES: u64 = 200_000;
    let mut rng = Rng(1);
    let items: Vec<String> =
        (0..6).map(|_| (0..ITEM_BYTES).map(|_| char::from(rng.below(128) as u8)).collect()).collect();
    for some in items.chunks(3) {
        let tool = Process::logged(&mut command(&follow), &archive.with_extension("log"));
        for item in some {
            topic.propose(item.clone()).await.unwrap();
            catch_up(&tool);
        }
        assert!(tool.output().matches(r#""event":"base""#).count() > 1, "{}", tool.output());
        stop(tool);
    }
    site.machine.stop().await;
    let bytes: u64 = objects(&archive).iter().map(|object| object.metadata().unwrap().len()).sum();
    assert_eq!(bytes / ITEM_BYTES, items.len() as u64, "{bytes}");
    site.import(&archive).done();
    let node = site.machine.start().await;
    let mut subscription = client(&node, "all").await.subscribe_from_oldest();
    for item in items {
        let event = timeout(LONG, subscription.next()).await.unwrap().unwrap();
        assert!(matches!(event, Event::Record(record) if record.command == item));
    }
    site.machine.stop().await;
}

/// A backup with the records of topics.
fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/promises/fixtures/topics")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_in_the_fixture_come_back() {
    let mut site = SecureNode::new(program);
    site.import(&fixture()).done();
    let node = site.machine.start().await;
    assert!(read(&node, "recent", 70).await.len() >= 25);
    FeedOperator::new(&site.operator()).resume("copy").await.unwrap();
    assert_eq!(read(&node, "all", 70).await.len(), 70);
    site.machine.stop().await;
}

#[test]
fn a_backup_with_damaged_or_missing_records_is_refused() {
    let site = SecureNode::new(program);
    let backup = site.machine.path("backup");
    copy_files(&fixture(), &backup);
    let file = backup.join("group-2.records");
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[100] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    assert!(site.import(&backup).refused().contains("group-2.records is damaged"));
    std::fs::remove_file(file).unwrap();
    assert!(site.import(&backup).refused().contains("lacks the files of all/0"));
    assert!(!site.machine.data().exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture().exists(), "the fixture exists");
    let mut site = SecureNode::new(program);
    start_filled(&mut site).await;
    copy_files(export(&site, "--out", "backups")["file"].as_str().unwrap().as_ref(), &fixture());
    site.machine.stop().await;
}
