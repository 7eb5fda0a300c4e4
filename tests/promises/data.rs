//! The data directories and the backups that earlier commits have written open whole.
//!
//! `fixtures/writer` says what is in them. If these tests fail after a change, the new code reads or applies old data in another way. Such
//! a change must take effect only from a new version on.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird::{Change, Client, GroupId, Model, Node, NodeBuilder, Operator, Primary, Read};
use lovebird_core::format::identity::ClusterId;
use lovebird_core::ports::transport::{HistoryReply, Question};
use lovebird_storage::rescue::{Import, import, import_groups};
use lovebird_storage::{ReadOnlyDisk, RealDisk};
use lovebird_tests::harness::{WAIT_TIMEOUT, ports};
use tempfile::TempDir;

use super::diary::{CLUSTER, Diaries, Diary, Expected, GROUPS, Pages, pages, propose_with_key, write};

/// Size of a segment. The fixtures do not contain the zeros at the end of a segment.
const SEGMENT_BYTES: u64 = 64 << 20;

/// The ids of the groups in `expected.json`. Group 1 is the directory of the groups.
const GROUP_IDS: [GroupId; 3] = [0, 2, 3];

/// A fixture, and a place for a node that starts from it.
struct Fixture {
    folder: PathBuf,
    /// One for each group.
    expected: Vec<Expected>,
    /// Format 1 has no holds and no registered subscribers.
    is_format_1: bool,
    place: TempDir,
    address: String,
}

impl Fixture {
    fn read(name: &str) -> Fixture {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures").join(name);
        let expected = serde_json::from_slice(&fs::read(folder.join("expected.json")).unwrap()).unwrap();
        let (place, address) = (tempfile::tempdir().unwrap(), ports::free_address());
        Fixture { folder, expected, is_format_1: name.starts_with("format-1/"), place, address }
    }

    fn data(&self) -> PathBuf {
        self.place.path().join("data")
    }

    /// Starts the node, and returns a client for each group.
    async fn start<S: Diaries>(&self) -> (Node<S>, Vec<Client<S>>) {
        let builder = NodeBuilder::new(S::default).cluster(CLUSTER).id(1).member(1, &self.address);
        let builder = builder.listen(&self.address).data_dir(self.data());
        let mut builder = builder.keep(Duration::MAX, u64::MAX, u64::MAX).keep_records(0);
        let has_groups = self.expected.len() > 1;
        if has_groups {
            builder = builder.groups(GROUPS.0, GROUPS.1, |_| S::default());
        }
        let node = builder.start().await.unwrap();
        let mut clients = vec![node.client()];
        if has_groups {
            let groups = node.groups::<S>(GROUPS.0).await.unwrap();
            clients.extend((0..GROUPS.1).map(|at| groups.group(at)));
        }
        (node, clients.into_iter().map(|client| client.with_timeout(WAIT_TIMEOUT)).collect())
    }

    fn operator(&self, group: GroupId) -> Operator {
        lovebird::operate([self.address.clone()]).with_timeout(WAIT_TIMEOUT).for_group(group)
    }
}

pub fn unpack(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            unpack(&entry.path(), &to);
            continue;
        }
        fs::copy(entry.path(), &to).unwrap();
        if to.extension().is_some_and(|extension| extension == "segment") {
            fs::File::options().write(true).open(&to).unwrap().set_len(SEGMENT_BYTES).unwrap();
        }
    }
}

/// Copies a data directory into a fixture, without the zeros at the ends of its segments.
pub fn pack(from: &Path, to: &Path) {
    unpack(from, to);
    for segment in fs::read_dir(to.join("log")).unwrap().map(|entry| entry.unwrap().path()) {
        if segment.extension().is_some_and(|extension| extension == "segment") {
            let bytes = fs::read(&segment).unwrap();
            fs::write(
                segment,
                &bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)],
            )
            .unwrap();
        }
    }
}

/// Checks that the group has the old state, and that each timer of that state fires once, and not early.
async fn assert_continues<S: Diaries>(client: &Client<S>, old: &Pages) {
    let now = pages(client, Read::AtLeast((old.lines.len() + old.reminders.len()) as u64)).await;
    let (before, wakes) = now.lines.split_at(old.lines.len());
    assert_eq!((before, wakes.len(), now.reminders.len()), (&old.lines[..], old.reminders.len(), 0));
    for (wake, (due, text)) in wakes.iter().zip(&old.reminders) {
        assert!(wake.text == *text && wake.time >= *due, "{wake:?} is not the timer for {due:?}");
    }
}

/// Checks that the old hold is in force, and that it alone keeps the group from version 2 of the service.
async fn assert_held<S: Diaries>(client: &Client<S>, operator: &Operator) {
    let next_version = async || {
        write(client, "by the present build").await;
        pages(client, Read::Linearizable).await.lines.pop().unwrap().version
    };
    assert_eq!(next_version().await, 1);
    assert_eq!(operator.statuses().await.pop().unwrap().1.unwrap().hold, Some(1));
    operator.change(Change::Release, None, |_| {}).await.unwrap();
    let rises = async {
        while next_version().await != 2 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, rises).await.expect("the version rises after the release");
}

async fn directory_opens_whole<S: Diaries>(name: &str) {
    let fixture = Fixture::read(name);
    unpack(&fixture.folder.join("data"), &fixture.data());
    let (node, clients) = fixture.start::<S>().await;

    let mut states = Vec::new();
    for ((client, expected), group) in clients.iter().zip(&fixture.expected).zip(GROUP_IDS) {
        assert_continues(client, &expected.pages).await;
        // The earliest states come from a replay of the log's first entries, the later ones from each snapshot.
        for index in 0..=expected.pages.lines.len() {
            assert_eq!(pages(client, Read::AsOf(index as u64)).await.lines, expected.pages.lines[..index]);
        }
        assert_eq!(propose_with_key(client).await, expected.keyed, "a retry gets the old reply");
        if !fixture.is_format_1 {
            let operator = fixture.operator(group);
            let subscribers = operator.history(Question::Subscribers, &|_| {}).await.unwrap();
            assert_eq!(subscribers, HistoryReply::Subscribers(vec![("reader".to_owned(), 2)]));
            assert_held(client, &operator).await;
        }
        write(client, "before the restart").await;
        states.push(pages(client, Read::Linearizable).await);
    }

    // Old and new records in one directory.
    node.shutdown().await;
    let (node, clients) = fixture.start::<S>().await;
    for (client, state) in clients.iter().zip(states) {
        assert_eq!(pages(client, Read::Linearizable).await, state);
    }
    node.shutdown().await;
}

async fn backup_is_restored<S: Diaries>(name: &str, model: Model) {
    let fixture = Fixture::read(name);
    let (backup, disk, data) = (fixture.folder.join("backup"), Arc::new(RealDisk), fixture.data());
    let (cluster_name, address) = (CLUSTER.to_owned(), fixture.address.clone());
    let new = Import { cluster: ClusterId(0x5eed), cluster_name, node: 1, incarnation: 7, address, model };
    if backup.is_dir() {
        let files = (0..4).map(|group| backup.join(format!("group-{group}.snapshot")));
        import_groups(&ReadOnlyDisk, &files.collect::<Vec<_>>(), disk, &data, &new).unwrap();
    } else {
        import(&ReadOnlyDisk, &backup, disk, &data, &new).unwrap();
    }

    let (node, clients) = fixture.start::<S>().await;
    for ((client, expected), group) in clients.iter().zip(&fixture.expected).zip(GROUP_IDS) {
        assert_continues(client, &expected.saved).await;
        assert_eq!(propose_with_key(client).await, expected.keyed, "a retry gets the old reply");
        if !fixture.is_format_1 {
            assert_held(client, &fixture.operator(group)).await;
        }
        write(client, "after the restore").await;
    }
    node.shutdown().await;
}

/// Declares the tests of a fixture in both models. They run a build of the service that supports version 2.
macro_rules! fixtures {
    ($($module:ident: $name:literal,)*) => {$(
        mod $module {
            use super::*;

            const MACHINE: &str = concat!($name, "-state-machine");
            const PRIMARY: &str = concat!($name, "-primary-backup");

            #[tokio::test]
            async fn the_directories_open_whole() {
                tokio::join!(
                    directory_opens_whole::<Diary<2>>(MACHINE),
                    directory_opens_whole::<Primary<Diary<2>>>(PRIMARY),
                );
            }

            #[tokio::test]
            async fn the_backups_are_restored() {
                tokio::join!(
                    backup_is_restored::<Diary<2>>(MACHINE, Model::StateMachine),
                    backup_is_restored::<Primary<Diary<2>>>(PRIMARY, Model::PrimaryBackup),
                );
            }
        }
    )*};
}

fixtures! {
    format_1: "format-1/one-group",
    release_0_2_0_with_one_group: "0.2.0/one-group",
    release_0_2_0_with_many_groups: "0.2.0/many-groups",
}
