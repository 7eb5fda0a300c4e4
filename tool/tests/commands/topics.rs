//! A backup brings the records of topics back. All of it runs with TLS.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use lovebird::feeds::{FeedOperator, commands};
use lovebird::topics::{Retention, Topic};
use lovebird::{Client, Event, Key, NoService, Node, NodeBuilder, Operator, operate_tls};
use lovebird_tests::harness::ports;
use lovebird_tests::harness::process::Process;
use lovebird_tests::harness::soak::Rng;
use lovebird_tests::in_memory::LONG;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::archive::{FOLLOW, catch_up, objects, stop};
use crate::support::{ToolOutput, json, run};
use crate::tls::Certificates;

type Lines = Topic<String>;

/// One node. Its topic `recent` is linked to its topic `all`.
struct Site {
    folder: tempfile::TempDir,
    address: String,
    certificates: Certificates,
}

impl Site {
    fn new() -> Site {
        let folder = tempfile::tempdir().unwrap();
        let certificates = Certificates::create_in(folder.path().join("certs"));
        Site { folder, address: ports::free_address(), certificates }
    }

    fn builder(&self, id: u64, address: &str, data: &str) -> NodeBuilder<NoService> {
        let builder = NodeBuilder::only_groups().cluster("test").id(id).member(id, address).listen(address);
        builder
            .tls(self.certificates.tls(&format!("node-{id}")))
            .data_dir(self.folder.path().join(data))
            .snapshot_every(10, u64::MAX)
            .log_budget(1)
            .topic::<String>("all", 1, Retention::forever())
            .topic::<String>("recent", 1, Retention::bytes(20_000))
            .topic::<String>("empty", 1, Retention::forever())
            .groups("state", 1, |_| NoService::default())
            .retention("state", Retention::forever())
            .feed(commands::<Lines>("recent").link::<Lines, _>("copy", "all", Some))
    }

    async fn start(&self, data: &str) -> Node<NoService> {
        self.builder(1, &self.address, data).start().await.unwrap()
    }

    /// Starts a node with the items up to 70. The link is paused after 60, and the oldest items of `recent` are gone.
    async fn start_filled(&self) -> Node<NoService> {
        let node = self.start("data").await;
        append(&node, 1..61).await;
        read(&node, "all", 60).await;
        while read(&node, "recent", 60).await.len() == 60 {
            sleep(Duration::from_millis(50)).await;
        }
        FeedOperator::new(&self.operator()).pause("copy").await.unwrap();
        node.shutdown().await;
        let node = self.start("data").await;
        append(&node, 61..71).await;
        node
    }

    /// Checks that a restored node goes on where [`Site::start_filled`] has ended.
    async fn continue_on(&self, node: &Node<NoService>) {
        assert!((25..70).contains(&read(node, "recent", 70).await.len()));
        // The first of these are retries.
        append(node, 68..76).await;
        FeedOperator::new(&self.operator()).resume("copy").await.unwrap();
        assert_eq!(read(node, "all", 75).await.len(), 75);
    }

    fn operator(&self) -> Operator {
        operate_tls(self.certificates.tls("operator-admin"), [&self.address])
    }

    fn online(&self, command: &str) -> String {
        format!("{command} --node {} {}", self.address, self.certificates.flags("operator-admin"))
    }

    fn export(&self, flags: &str, name: &str) -> Value {
        json(&self.online(&format!("export {flags} {}", self.folder.path().join(name).display())))
    }

    fn import(&self, backup: &Path) -> ToolOutput {
        let (backup, data) = (backup.display(), self.folder.path().join("restored"));
        run(&format!(
            "import {backup} --data {} --cluster test --id 1 --address {}",
            data.display(),
            self.address
        ))
    }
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
    let site = Site::new();
    let node = site.start_filled().await;
    let (times, backup) = (read(&node, "all", 60).await, site.export("--out", "backups"));
    assert_eq!((&backup["records_left_out"], &backup["feeds_left_out"]), (&Value::Null, &json!([])));
    assert_eq!(site.export("--group all/0", "one")["lacks_records"], true);
    node.shutdown().await;

    site.import(backup["file"].as_str().unwrap().as_ref()).done();
    let node = site.start("restored").await;
    assert_eq!(read(&node, "all", 60).await, times);
    site.continue_on(&node).await;

    let address = ports::free_address();
    let second = site.builder(2, &address, "second").join([&site.address]).start().await.unwrap();
    json(&site.online(&format!("add 2={address}")));
    json(&site.online("remove 1"));
    node.shutdown().await;
    assert_eq!(read(&second, "all", 60).await, times);
    second.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_backup_of_a_lone_topic_has_its_records() {
    let site = Site::new();
    let start = async |data: &str| {
        let builder = NodeBuilder::new(Lines::default).cluster("test").id(1).member(1, &site.address);
        let builder = builder.listen(&site.address).tls(site.certificates.tls("node-1"));
        builder.data_dir(site.folder.path().join(data)).start().await.unwrap()
    };
    let node = start("data").await;
    for number in 1..=5 {
        node.client().with_timeout(LONG).propose(number.to_string()).await.unwrap();
    }
    let backup = site.export("--out", "backups");
    assert_eq!(backup["index"], 5);
    node.shutdown().await;
    site.import(backup["file"].as_str().unwrap().as_ref()).done();
    let node = start("restored").await;
    assert_eq!(read_from(node.client(), 5).await.len(), 5);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_archive_copies_each_record_of_a_topic_once() {
    let site = Site::new();
    let node = site.start("data").await;
    let topic = client(&node, "all").await;
    let archive = site.folder.path().join("archive");
    let follow = site.online(&format!("{FOLLOW} --base-every 100ms --out {}", archive.display()));
    let denied = run(&follow.replace("operator-admin", "client-app"));
    assert!(denied.code == 1 && denied.err.contains("operator"), "{denied:?}");

    let arguments: Vec<_> = follow.split_whitespace().map(str::to_owned).collect();
    // These items cannot be compressed, so a second copy of any of them shows in the archive's size.
    const ITEM_BYTES: u64 = 200_000;
    let mut rng = Rng(1);
    let items: Vec<String> =
        (0..6).map(|_| (0..ITEM_BYTES).map(|_| char::from(rng.below(128) as u8)).collect()).collect();
    for some in items.chunks(3) {
        let tool = Process::start(
            env!("CARGO_BIN_EXE_lovebird").as_ref(),
            &arguments,
            &archive.with_extension("log"),
        );
        for item in some {
            topic.propose(item.clone()).await.unwrap();
            catch_up(&tool);
        }
        assert!(tool.output().matches(r#""event":"base""#).count() > 1, "{}", tool.output());
        stop(tool);
    }
    node.shutdown().await;
    let bytes: u64 = objects(&archive).iter().map(|object| object.metadata().unwrap().len()).sum();
    assert_eq!(bytes / ITEM_BYTES, items.len() as u64, "{bytes}");
    site.import(&archive).done();
    let node = site.start("restored").await;
    let mut subscription = client(&node, "all").await.subscribe_from_oldest();
    for item in items {
        let event = timeout(LONG, subscription.next()).await.unwrap().unwrap();
        assert!(matches!(event, Event::Record(record) if record.command == item));
    }
    node.shutdown().await;
}

/// A backup with the records of topics.
fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/promises/fixtures/topics")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_in_the_fixture_come_back() {
    let site = Site::new();
    site.import(&fixture()).done();
    let node = site.start("restored").await;
    assert!(read(&node, "recent", 70).await.len() >= 25);
    FeedOperator::new(&site.operator()).resume("copy").await.unwrap();
    assert_eq!(read(&node, "all", 70).await.len(), 70);
    node.shutdown().await;
}

#[test]
fn a_backup_with_damaged_or_missing_records_is_refused() {
    let site = Site::new();
    let backup = site.folder.path().join("backup");
    copy_files(&fixture(), &backup);
    let file = backup.join("group-2.records");
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[100] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    assert!(site.import(&backup).refused().contains("group-2.records is damaged"));
    std::fs::remove_file(file).unwrap();
    assert!(site.import(&backup).refused().contains("lacks the files of all/0"));
    assert!(!site.folder.path().join("restored").exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture().exists(), "the fixture exists");
    let site = Site::new();
    let node = site.start_filled().await;
    copy_files(site.export("--out", "backups")["file"].as_str().unwrap().as_ref(), &fixture());
    node.shutdown().await;
}
