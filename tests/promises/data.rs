//! The data directories and the backups that earlier commits have written open whole.
//!
//! `fixtures/writer` says what is in them. If these tests fail after a change, the new code reads or applies old data in another way. Such
//! a change must take effect only from a new version on.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird::operations::Change;
use lovebird::shards::GroupId;
use lovebird::{Client, Operator, Primary, Read};
use lovebird_core::ports::transport::{HistoryReply, Question};
use lovebird_storage::rescue::import;
use lovebird_storage::{ReadOnlyDisk, RealDisk};
use lovebird_tests::harness::WAIT_TIMEOUT;
use lovebird_tests::real_node::{RealNode, new_cluster};

use super::diary::{CLUSTER, Diaries, Diary, Expected, GROUPS, Pages, pages, propose_with_key, write};

/// Size of a segment. The fixtures do not contain the zeros at the end of a segment.
const SEGMENT_BYTES: u64 = 64 << 20;

/// The ids of the groups in `expected.json`. Group 1 is the directory of the groups.
const GROUP_IDS: [GroupId; 3] = [0, 2, 3];

/// A fixture, and the node that starts from it.
struct Fixture<S> {
    folder: PathBuf,
    /// One for each group.
    expected: Vec<Expected>,
    /// Format 1 has no holds and no registered subscribers.
    is_format_1: bool,
    machine: RealNode<S>,
}

impl<S: Diaries> Fixture<S> {
    fn read(name: &str) -> Self {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures").join(name);
        let expected: Vec<Expected> =
            serde_json::from_slice(&fs::read(folder.join("expected.json")).unwrap()).unwrap();
        let has_groups = expected.len() > 1;
        let mut machine = RealNode::new(CLUSTER, S::default);
        machine.set_program(move |builder| {
            let builder = builder.keep(Duration::MAX, u64::MAX, u64::MAX).keep_records(0);
            if has_groups { builder.groups(GROUPS.0, GROUPS.1, |_| S::default()) } else { builder }
        });
        Fixture { folder, expected, is_format_1: name.starts_with("format-1/"), machine }
    }

    /// Starts the node, and returns a client for each group.
    async fn start(&mut self) -> Vec<Client<S>> {
        let node = self.machine.start().await;
        let mut clients = vec![node.client()];
        if self.expected.len() > 1 {
            let groups = node.groups::<S>(GROUPS.0).await.unwrap();
            clients.extend((0..GROUPS.1).map(|at| groups.group(at)));
        }
        clients.into_iter().map(|client| client.with_timeout(WAIT_TIMEOUT)).collect()
    }
}

/// Copies a folder of a fixture, and gives its segments their usual size.
pub fn unpack(from: &Path, to: &Path) {
    unpack_with_segments(from, to, SEGMENT_BYTES);
}

/// Like [`unpack`], for a fixture whose segments had another size.
pub fn unpack_with_segments(from: &Path, to: &Path, segment_bytes: u64) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            unpack_with_segments(&entry.path(), &to, segment_bytes);
            continue;
        }
        fs::copy(entry.path(), &to).unwrap();
        if to.extension().is_some_and(|extension| extension == "segment") {
            fs::File::options().write(true).open(&to).unwrap().set_len(segment_bytes).unwrap();
        }
    }
}

pub fn segments(data: &Path) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(data.join("log")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension() == Some("segment".as_ref()))
}

/// Copies a data directory into a fixture, without the zeros at the ends of its segments.
pub fn pack(from: &Path, to: &Path) {
    unpack(from, to);
    for segment in segments(to) {
        let bytes = fs::read(&segment).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        fs::write(segment, &bytes[..end]).unwrap();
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
    let mut fixture = Fixture::<S>::read(name);
    unpack(&fixture.folder.join("data"), &fixture.machine.data());
    let clients = fixture.start().await;

    let mut states = Vec::new();
    for ((client, expected), group) in clients.iter().zip(&fixture.expected).zip(GROUP_IDS) {
        assert_continues(client, &expected.pages).await;
        // The earliest states come from a replay of the log's first entries, the later ones from each snapshot.
        for index in 0..=expected.pages.lines.len() {
            assert_eq!(pages(client, Read::AsOf(index as u64)).await.lines, expected.pages.lines[..index]);
        }
        assert_eq!(propose_with_key(client).await, expected.keyed, "a retry gets the old reply");
        if !fixture.is_format_1 {
            let operator = fixture.machine.operator().for_group(group);
            let subscribers = operator.history(Question::Subscribers, &|_| {}).await.unwrap();
            assert_eq!(subscribers, HistoryReply::Subscribers(vec![("reader".to_owned(), 2)]));
            assert_held(client, &operator).await;
        }
        write(client, "before the restart").await;
        states.push(pages(client, Read::Linearizable).await);
    }

    // Old and new records in one directory.
    fixture.machine.stop().await;
    let clients = fixture.start().await;
    for (client, state) in clients.iter().zip(states) {
        assert_eq!(pages(client, Read::Linearizable).await, state);
    }
    fixture.machine.stop().await;
}

async fn backup_is_restored<S: Diaries>(name: &str) {
    let mut fixture = Fixture::<S>::read(name);
    let backup = fixture.folder.join("backup");
    if backup.is_dir() {
        fixture.machine.import(&[0, 1, 2, 3].map(|group| backup.join(format!("group-{group}.snapshot"))));
    } else {
        let new = new_cluster(CLUSTER, 1, fixture.machine.address(), S::MODEL);
        import(&ReadOnlyDisk, &backup, Arc::new(RealDisk), &fixture.machine.data(), &new).unwrap();
    }

    let clients = fixture.start().await;
    for ((client, expected), group) in clients.iter().zip(&fixture.expected).zip(GROUP_IDS) {
        assert_continues(client, &expected.saved).await;
        assert_eq!(propose_with_key(client).await, expected.keyed, "a retry gets the old reply");
        if !fixture.is_format_1 {
            assert_held(client, &fixture.machine.operator().for_group(group)).await;
        }
        write(client, "after the restore").await;
    }
    fixture.machine.stop().await;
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
                    backup_is_restored::<Diary<2>>(MACHINE),
                    backup_is_restored::<Primary<Diary<2>>>(PRIMARY),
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
