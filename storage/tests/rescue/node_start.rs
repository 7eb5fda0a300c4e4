//! Runs nodes on rescued and imported directories. Their state machines must get the same inputs as before.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::client::Key;
use lovebird_core::format::identity::{ClusterId, Membership};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::{Config, Node, Parts};
use lovebird_core::ports::transport::{Endpoint, Read, Standing, Transport};
use lovebird_core::service::Model;
use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;
use lovebird_storage::log::IfMissing;
use lovebird_storage::rescue::{Import, import, rescue};
use lovebird_storage::{
    DataDirectory, Disk, ExpectedIdentity, Log, Origin, RealDisk, SnapshotDirectory, SnapshotOptions,
};

use super::support::*;

/// The log index, the random number and the value of every command.
type DrawHistory = Vec<(u64, u64, u64)>;

/// A state machine that stores every command with its log index and random number.
#[derive(Default)]
struct RandomMachine(DrawHistory);

impl StateMachine for RandomMachine {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = DrawHistory;
    type Snapshot = DrawHistory;

    fn apply(&mut self, context: &Context, command: u64) -> u64 {
        let drawn = context.random().next_u64();
        self.0.push((context.index(), drawn, command));
        drawn
    }

    fn query(&self, _: &Context, (): ()) -> DrawHistory {
        self.0.clone()
    }

    fn snapshot(&self, _version: u32) -> DrawHistory {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: DrawHistory) {
        self.0 = snapshot;
    }
}

/// A network without other nodes. The test fails if the node tries to connect to another node.
struct NoNetwork;

impl Transport for NoNetwork {
    fn endpoint(&self, address: &str) -> Arc<dyn Endpoint> {
        panic!("a single node must not connect to {address}");
    }
}

/// Starts a node on the directory in the usual way.
async fn start(path: &Path, expected: &ExpectedIdentity) -> Node<RandomMachine> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let mut directory = DataDirectory::open(disk.clone(), path, expected, 0xbad).unwrap();
    assert_eq!(directory.missing_log(), IfMissing::Refuse);
    let log = Log::open(disk.clone(), &path.join("log"), &options(IfMissing::Refuse)).unwrap();
    let snapshots =
        SnapshotDirectory::open(disk, &path.join("snapshots"), 0, SnapshotOptions::default()).unwrap();
    directory.count_start().unwrap();
    let parts = Parts {
        identity: directory.identity().clone(),
        group: 0,
        members: BTreeMap::from([(expected.node, address(expected.node))]),
        contacts: Vec::new(),
        if_empty: IfEmpty::Form,
        log: log.group(0),
        snapshots,
        metadata: Arc::new(directory.metadata()),
        transport: Arc::new(NoNetwork),
        guard: Box::new((log, directory)),
        hosting: None,
        extension: None,
        repairs: None,
        make: None,
        fork: None,
    };
    let options = Config {
        snapshot_records: 10,
        keep_records: 0,
        heartbeat: Duration::from_millis(20),
        election: Duration::from_millis(100),
        ..Config::default()
    };
    let node = Node::open(RandomMachine::default(), parts, options).await.unwrap();
    node.join().await.unwrap();
    node
}

async fn state(node: &Node<RandomMachine>) -> DrawHistory {
    node.client().query((), Read::Linearizable).await.unwrap().answer
}

fn drawn(cluster: ClusterId, index: u64) -> u64 {
    Context::new(cluster, index, 1, Duration::ZERO).random().next_u64()
}

/// Waits until `condition` returns `true`. Fails if this takes too long.
async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..1000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting for {what}");
}

#[tokio::test]
async fn rescued_node_elects_itself_and_its_state_machine_draws_the_same_numbers() {
    let temp = tempfile::tempdir().unwrap();
    let (disk, path): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), temp.path().join("data"));
    // A membership change was in progress when the other nodes were lost. It will never be finished.
    let joint = Membership {
        voters: vec![[1, 2, 3].map(raft_id).into(), [1, 4, 5].map(raft_id).into()],
        ..members(&[1, 2, 3, 4, 5], &[])
    };
    let mut entries = history(8);
    entries.extend([membership(1, 9, &joint), command(1, 10, 8)]);
    create_directory(&disk, &path, 2, entries, Some(id(1, 5)));
    rescue(disk.clone(), &path, NEW).unwrap();

    let expected = ExpectedIdentity { origin: Origin::FromDirectory, ..expected(2) };
    let node = start(&path, &expected).await;
    let numbers = [2, 3, 4, 5, 6, 7, 8, 10];
    let mut all: DrawHistory =
        (1..).zip(numbers).map(|(index, raft_index)| (index, drawn(old(), index), raft_index * 10)).collect();
    assert_eq!(state(&node).await, all, "all records must be kept with the same context, committed or not");
    for value in [1000, 2000] {
        let committed = node.client().propose(value).await.unwrap();
        assert_eq!(committed.index, all.len() as u64 + 1);
        let (_, number, _) = *state(&node).await.last().unwrap();
        assert_ne!(number, drawn(old(), committed.index), "a lost record may have drawn that number");
        all.push((committed.index, number, value));
    }
    assert_eq!(state(&node).await, all);
    let status = node.status();
    assert_eq!((status.leader, status.cluster.id, status.members.len()), (Some(2), NEW, 1));
    let member = &status.members[0];
    assert_eq!((member.incarnation, member.standing), (raft_id(2).incarnation, Standing::Voter));
    node.shutdown().await;
    drop(node);

    let node = start(&path, &expected).await;
    assert_eq!(state(&node).await, all);
    node.shutdown().await;
}

#[tokio::test]
async fn imported_node_continues_with_its_state_sessions_and_log_indexes() {
    let temp = tempfile::tempdir().unwrap();
    let (disk, old_path): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), temp.path().join("old"));
    create_directory(&disk, &old_path, 2, history(5), Some(id(1, 5)));
    rescue(disk.clone(), &old_path, NEW).unwrap();
    let node = start(&old_path, &ExpectedIdentity { origin: Origin::FromDirectory, ..expected(2) }).await;
    let client = node.client();
    let key = Key { name: "a caller".to_owned(), number: 1 };
    let first = client.propose_as(&key, 500).await.unwrap();
    for value in 0..20 {
        client.propose(value).await.unwrap();
    }
    until("a snapshot", || node.status().snapshot > first.index).await;
    let before = state(&node).await;
    node.shutdown().await;

    let snapshots = old_path.join("snapshots/group-0");
    let newest = snapshots.join(disk.list(&snapshots).unwrap().pop().unwrap());
    let path = temp.path().join("new");
    let import_options = Import {
        cluster: ClusterId(5),
        cluster_name: "hawks".to_owned(),
        node: 9,
        incarnation: raft_id(9).incarnation,
        address: address(9),
        model: Model::StateMachine,
    };
    let imported = import(&*disk, &newest, disk.clone(), &path, &import_options).unwrap();
    assert!(imported.last_index > first.index);

    let origin = Origin::Initial([9].into());
    let hawk =
        ExpectedIdentity { cluster_name: "hawks".to_owned(), node: 9, origin, model: Model::StateMachine };
    let node = start(&path, &hawk).await;
    let mut all = before;
    all.retain(|(index, ..)| *index <= imported.last_index);
    assert_eq!(all.len() as u64, imported.last_index);
    assert_eq!(state(&node).await, all);
    let again = node.client().propose_as(&key, 500).await.unwrap();
    assert_eq!(again, first, "the import must keep the sessions, so that a retry changes nothing");
    let committed = node.client().propose(7).await.unwrap();
    assert_eq!(committed.index, imported.last_index + 1);
    let (_, number, _) = *state(&node).await.last().unwrap();
    all.push((committed.index, number, 7));
    assert_eq!(state(&node).await, all);
    assert_eq!((node.status().leader, node.status().members.len()), (Some(9), 1));
    node.shutdown().await;
    drop(node);

    let node = start(&path, &hawk).await;
    assert_eq!(state(&node).await, all);
    node.shutdown().await;
}
