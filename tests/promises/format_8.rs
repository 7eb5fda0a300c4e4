//! Format 8 adds topics, tables, jobs and deleted names. A directory and a backup in it open whole, and the job continues.
//!
//! The job was switched to version 2, and version 1 is deleted. Minute 1 is open, with one click in the snapshot and one in the log.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use lovebird::feeds::Source;
use lovebird::jobs::{JobClient, JobOperator, JobVersion, Stage};
use lovebird::services::NoService;
use lovebird::subscriptions::Event;
use lovebird::tables::{DiskTable, TableClient};
use lovebird::topics::{Retention, Topic};
use lovebird::{Client, Node};
use lovebird_core::service::Service;
use lovebird_tests::in_memory::LONG;
use lovebird_tests::real_node::RealNode;

use super::data::{pack, unpack};
use lovebird_tests::services::counts::{Click, Counts, Output, Owners, click, without_output};

type InRedb = DiskTable<u32, String, lovebird_redb::RedbStore>;
type InSqlite = DiskTable<u32, String, lovebird_sqlite::SqliteStore>;

/// The job's output. The fixture has the first four lines.
const LINES: [&str; 6] = [
    "1: Seen { second: 1, owner: Some(7) }",
    "1: Seen { second: 80, owner: Some(7) }",
    "1: Closed { minute: 0, page: \"home\", count: 1 }",
    "2: Seen { second: 81, owner: Some(7) }",
    "2: Seen { second: 140, owner: Some(7) }",
    "2: Closed { minute: 1, page: \"home\", count: 2 }",
];

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-8").join(name)
}

fn files(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn version(number: u32) -> JobVersion<Counts> {
    without_output(number, 1).output("out", |name, events: Source<_, (u32, Output)>| {
        events.link::<Topic<String>, _>(name, "lines", |(version, output)| [format!("{version}: {output:?}")])
    })
}

/// Waits for the first records of a log.
async fn first<S: Service>(count: usize, client: &Client<S>) -> Vec<S::Command> {
    let (mut log, mut commands) = (client.subscribe(1), Vec::new());
    while commands.len() < count {
        if let Event::Record(record) = tokio::time::timeout(LONG, log.next()).await.unwrap().unwrap() {
            commands.push(record.command);
        }
    }
    commands
}

struct Site {
    node: Node<NoService>,
    clicks: Client<Topic<Click>>,
    lines: Client<Topic<String>>,
    owners: TableClient<String, u64>,
    on_disk: [TableClient<u32, String>; 2],
}

fn machine() -> RealNode<NoService> {
    let mut machine = RealNode::new("site", NoService::default);
    machine.set_program(|builder| {
        builder
            .topic::<Click>("clicks", 1, Retention::forever())
            .topic::<String>("lines", 1, Retention::forever())
            .groups("owners", 1, |_| Owners::default())
            .groups("redb", 1, |_| InRedb::default())
            .groups("sqlite", 1, |_| InSqlite::default())
            .job(version(1))
            .job(version(2))
    });
    machine
}

async fn start(machine: &mut RealNode<NoService>) -> Site {
    async fn client<S: Service>(node: &Node<NoService>, name: &str) -> Client<S> {
        node.groups::<S>(name).await.unwrap().group(0).with_timeout(LONG)
    }
    let node = machine.start().await;
    Site {
        clicks: client(&node, "clicks").await,
        lines: client(&node, "lines").await,
        owners: client::<Owners>(&node, "owners").await.into(),
        on_disk: [
            client::<InRedb>(&node, "redb").await.into(),
            client::<InSqlite>(&node, "sqlite").await.into(),
        ],
        node,
    }
}

async fn assert_whole(mut machine: RealNode<NoService>) {
    let Site { node, clicks, lines, owners, on_disk } = start(&mut machine).await;
    let rows = owners.range(..).all().await.unwrap();
    assert_eq!(Vec::from_iter(rows.iter().map(|row| (&*row.key, row.value, row.version))), [("home", 7, 1)]);
    for table in on_disk {
        let rows = table.range(..).all().await.unwrap();
        assert_eq!(
            Vec::from_iter(rows.iter().map(|row| (row.key, &*row.value, row.version))),
            [(1, "b", 2), (300, "a", 1)]
        );
        let (mut changelog, mut changes) = (table.changes(), Vec::new());
        while !changelog.is_caught_up() {
            changes.extend(changelog.next().await.unwrap());
        }
        assert_eq!(Vec::from_iter(changes.iter().map(|change| change.key)), [300, 1]);
    }

    clicks.propose(click("home", 140)).await.unwrap();
    assert_eq!(Vec::from_iter(first(4, &clicks).await.iter().map(|click| click.second)), [1, 80, 81, 140]);
    assert_eq!(first(6, &lines).await, LINES);
    let job = JobClient::<Counts>::new(node.lazy_groups("counts").with_timeout(LONG));
    assert_eq!(job.query("home".into()).await, Ok((2, 4)));
    let versions = JobOperator::new(&machine.operator()).status().await.unwrap();
    assert_eq!(Vec::from_iter(versions.iter().map(|version| version.stage)), [Stage::Deleted, Stage::Live]);
    let directory = node.groups_report().directory.unwrap();
    assert!(directory.is_deleted("counts.v1") && directory.find("counts.v1/0").is_none());
    machine.stop().await;
    assert!(!machine.has_replaced_data(), "a store was replaced");
}

#[tokio::test]
async fn the_directory_of_the_fixture_continues() {
    let machine = machine();
    unpack(&fixture("data"), &machine.data());
    assert_whole(machine).await;
}

#[tokio::test]
async fn the_backup_of_the_fixture_is_imported() {
    let mut snapshots = files(&fixture("backup"));
    snapshots.retain(|file| file.extension().is_some_and(|extension| extension == "snapshot"));
    let machine = machine();
    machine.import(&snapshots);
    assert_whole(machine).await;
}

/// Needs the tool: run `cargo build -p lovebird-tool` first.
#[tokio::test]
#[ignore = "writes the fixture, which must never change"]
async fn create_the_fixture() {
    assert!(!fixture("").exists(), "the fixture exists");
    let mut machine = machine();
    let Site { node, clicks, lines, owners, on_disk } = start(&mut machine).await;
    let operator = machine.operator();
    owners.put("home", &7).await.unwrap();
    owners.put("gone", &8).await.unwrap();
    for table in &on_disk {
        table.put(&300_u32, &"a".to_owned()).await.unwrap();
    }
    for second in [1, 80] {
        clicks.propose(click("home", second)).await.unwrap();
    }
    assert_eq!(first(3, &lines).await, LINES[..3]);
    let jobs = JobOperator::new(&operator);
    jobs.reprocess("counts", 2).await.unwrap();
    jobs.switch("counts", 2).await.unwrap();
    for group in node.groups_report().directory.unwrap().placements.into_keys() {
        operator.for_group(group).take_snapshot().await.unwrap();
    }

    jobs.delete("counts", 1).await.unwrap();
    owners.delete("gone").await.unwrap();
    for table in &on_disk {
        table.put(&1_u32, &"b".to_owned()).await.unwrap();
    }
    clicks.propose(click("home", 81)).await.unwrap();
    assert_eq!(first(4, &lines).await, LINES[..4]);
    machine.stop().await;
    pack(&machine.data(), &fixture("data"));

    // The backup comes last, because its snapshots would leave no records to replay in the directory.
    start(&mut machine).await;
    let backups = tempfile::tempdir().unwrap();
    let mut tool = Command::new(lovebird_tests::harness::program::tool());
    tool.args(["export", "--node", &machine.address(), "--out"]).arg(backups.path());
    assert!(tokio::task::spawn_blocking(move || tool.status()).await.unwrap().unwrap().success());
    unpack(&files(backups.path())[0], &fixture("backup"));
    machine.stop().await;
}
