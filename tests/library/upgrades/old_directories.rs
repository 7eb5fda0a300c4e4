//! This version opens data directories that earlier versions wrote, and replays them to the same state.
//!
//! `fixtures/VERSION` contains the directories and the program that wrote them. For each directory, `expected.json` holds the last state
//! that the old node reported. If these tests fail after a code change, the new code applies old log entries in a different way. Such a
//! change must take effect only from a new version on.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::ledger::{Command, Expected, Ledger, Line, open, propose};
use lovebird::{Node, NodeBuilder, Primary, Read, Service};
use lovebird_core::format::record::Number;
use lovebird_core::session::Order;
use tempfile::TempDir;

/// Size of a segment. The fixtures do not contain the zeros at the end of a segment.
const SEGMENT_BYTES: u64 = 64 << 20;

fn unpack(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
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

/// Returns a copy of a directory from the old version, and its expected contents.
pub fn fixture(name: &str) -> (TempDir, PathBuf, Expected) {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("library/upgrades/fixtures").join(name);
    let place = tempfile::tempdir().unwrap();
    let dir = place.path().join("data");
    unpack(&from, &dir);
    fs::remove_file(dir.join("expected.json")).unwrap();
    let expected = fs::read_to_string(from.join("expected.json")).unwrap();
    (place, dir, serde_json::from_str(&expected).unwrap())
}

/// Starts the only voter of its cluster. The cluster also had a learner, which does not exist any more.
async fn start<S: Service>(service: fn() -> S, dir: &Path) -> Node<S> {
    let node = NodeBuilder::new(service).cluster("fixtures").id(1).member(1, "127.0.0.1:17101");
    node.listen("127.0.0.1:0").data_dir(dir).start().await.unwrap()
}

pub async fn lines<S: Service<Query = (), Answer = Vec<Line>>>(node: &Node<S>) -> Vec<Line> {
    let client = node.client().with_timeout(Duration::from_secs(60));
    client.query((), Read::Linearizable).await.unwrap().answer
}

async fn assert_same_state_and_still_works<S>(dir: &Path, expected: Expected, service: fn() -> S)
where
    S: Service<Proposal = Command, Reply = String, Query = (), Answer = Vec<Line>>,
{
    let node = start(service, dir).await;
    assert_eq!(lines(&node).await, expected.lines);
    let status = node.status();
    let members = status.members.iter();
    let members: Vec<_> = members.map(|m| (m.id, m.address.clone(), format!("{:?}", m.standing))).collect();
    assert_eq!((status.last, members), (expected.last_index, expected.members));

    let endpoint = &*node.endpoint();
    for (name, session) in expected.names {
        assert_eq!(open(endpoint, &name, Order::Unordered, 48).await, session, "{name}");
    }
    for (session, sequence, outcome) in expected.retries {
        let number = Number { session, sequence, window: 0 };
        assert_eq!(propose(endpoint, number, "again").await, outcome, "{number:?}");
    }

    let committed = node.client().propose(Command::Write("by this version".to_owned())).await.unwrap();
    assert_eq!(committed.index, expected.last_index + 1);
    let after = lines(&node).await;
    let (new, old) = after.split_last().unwrap();
    assert_eq!(old, expected.lines);
    let last = old.last().unwrap();
    assert!(new.term > last.term && new.time_ns >= last.time_ns, "{new:?} follows {last:?}");
    // The log time in the fixture is far ahead of the system's clock. Log time must not go back to the system's clock, and must not jump
    // forward.
    assert!(new.time_ns - last.time_ns < 60_000_000_000, "{new:?} follows {last:?}");
    node.shutdown().await;

    let node = start(service, dir).await;
    assert_eq!(lines(&node).await, after);
    node.shutdown().await;
}

#[tokio::test]
async fn a_snapshot_and_later_log_entries_give_the_same_state_as_in_0_1() {
    let (_place, dir, expected) = fixture("0.1/state-machine");
    assert_same_state_and_still_works(&dir, expected, Ledger::default).await;
}

#[tokio::test]
async fn a_log_replayed_from_its_first_entry_gives_the_same_state_as_in_0_1() {
    let (_place, dir, expected) = fixture("0.1/state-machine");
    fs::remove_dir_all(dir.join("snapshots")).unwrap();
    assert_same_state_and_still_works(&dir, expected, Ledger::default).await;
}

#[tokio::test]
async fn a_purged_log_of_a_primary_and_its_snapshot_give_the_same_state_as_in_0_1() {
    let (_place, dir, expected) = fixture("0.1/primary-backup");
    assert_same_state_and_still_works(&dir, expected, || Primary(Ledger::default())).await;
}
