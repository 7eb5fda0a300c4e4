//! A state machine that a test can block, and nodes that run it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird::services::Model;
use lovebird::settings::Config;
use lovebird::{Node, NodeBuilder, Read};
use lovebird_core::node::Parts;
use lovebird_core::node::formation::IfEmpty;
use lovebird_storage::{
    DataDirectory, ExpectedIdentity, Log, LogOptions, MemoryDisk, Origin, SnapshotDirectory, SnapshotOptions,
};
use lovebird_transport::MemoryNetwork;
use tempfile::TempDir;

use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::{Gate, HookedSum, LONG, ServiceCall, SnapshotFormat};

/// The gates of a service that adds numbers. Commands and queries wait while the gate `work` is closed. While the gate `snapshots` is
/// closed, the node can write only a part of a snapshot.
#[derive(Clone, Default)]
pub struct GatedSum {
    pub work: Gate,
    pub snapshots: Gate,
    has_padding: bool,
    /// Weak references to this value show whether a state machine with these gates still exists.
    pub alive: Arc<()>,
}

impl GatedSum {
    /// Closes the gate `snapshots`. Each snapshot is so large that a part of its file exists while the writer waits.
    pub fn with_blocked_snapshots() -> GatedSum {
        let machine = GatedSum { has_padding: true, ..GatedSum::default() };
        machine.snapshots.set_closed(true);
        machine
    }

    pub fn service(&self) -> HookedSum {
        let gates = self.clone();
        let format = if self.has_padding { SnapshotFormat::Padded } else { SnapshotFormat::Plain };
        // The hook calls a method, so it owns all fields, `alive` included.
        HookedSum::new(move |call| gates.pass(call)).with_format(format)
    }

    fn pass(&self, call: ServiceCall) {
        match call {
            ServiceCall::Apply(_) | ServiceCall::Query => self.work.pass(),
            ServiceCall::WriteSnapshot => self.snapshots.pass(),
            _ => {}
        }
    }
}

/// The directory and the address of a node that forms a cluster alone.
pub struct NodeSetup {
    dir: TempDir,
    /// The disk that [`NodeSetup::start_in_memory`] uses.
    disk: MemoryDisk,
    pub address: String,
}

const HEARTBEAT: Duration = Duration::from_millis(10);
const ELECTION: Duration = Duration::from_millis(30);

impl NodeSetup {
    pub fn new() -> NodeSetup {
        let address = ports::free_address();
        NodeSetup { dir: tempfile::tempdir().unwrap(), disk: MemoryDisk::new(), address }
    }

    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub fn node(&self, machine: GatedSum) -> NodeBuilder<HookedSum> {
        NodeBuilder::new(move || machine.service())
            .cluster("restarts")
            .id(1)
            .member(1, &self.address)
            .listen(&self.address)
            .data_dir(self.data())
            .heartbeat(HEARTBEAT)
            .election_timeout(ELECTION)
    }

    /// Starts the node without a socket and with a disk in memory, so that a hundred starts take little time.
    pub async fn start_in_memory(&self, machine: GatedSum, snapshot_records: u64) -> Node<HookedSum> {
        let (disk, path) = (Arc::new(self.disk.clone()), Path::new("data"));
        let expected = ExpectedIdentity {
            cluster_name: "restarts".to_owned(),
            node: 1,
            origin: Origin::Initial([1].into()),
            model: Model::StateMachine,
        };
        let mut directory = DataDirectory::open(disk.clone(), path, &expected, 1).unwrap();
        let missing = directory.missing_log();
        let log_options = LogOptions { segment_bytes: 64 << 10, missing, ..LogOptions::default() };
        let log = Log::open(disk.clone(), &path.join("log"), &log_options).unwrap();
        let snapshots = SnapshotDirectory::open(disk, &path.join("snapshots"), 0, SnapshotOptions::default());
        directory.count_start().unwrap();
        let parts = Parts {
            identity: directory.identity().clone(),
            group: 0,
            members: BTreeMap::from([(1, self.address.clone())]),
            contacts: Vec::new(),
            if_empty: IfEmpty::Form,
            log: log.group(0),
            snapshots: snapshots.unwrap(),
            metadata: Arc::new(directory.metadata()),
            transport: Arc::new(MemoryNetwork::new().transport(&self.address)),
            guard: Box::new(directory),
            hosting: None,
            extension: None,
            repairs: None,
            make: None,
            fork: None,
        };
        let options = Config {
            heartbeat: HEARTBEAT,
            election: ELECTION,
            snapshot_records,
            listens_before_founding: false,
            // To undo a record, the replica would write its initial state, and meet the closed gate.
            failed_records: None,
            ..Config::default()
        };
        let node = Node::open(machine.service(), parts, options).await.unwrap();
        node.join().await.unwrap();
        node
    }

    /// Paths of the files in the node's directory that are open in this process.
    #[cfg(target_os = "linux")]
    pub fn open_files(&self) -> Vec<String> {
        let open = std::fs::read_dir("/proc/self/fd").unwrap();
        open.filter_map(|file| std::fs::read_link(file.unwrap().path()).ok())
            .filter(|path| path.starts_with(self.dir.path()))
            .map(|path| path.display().to_string())
            .collect()
    }

    #[cfg(not(target_os = "linux"))]
    pub fn open_files(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Keeps the state machine busy with a command that adds 0, until the gate is opened.
pub async fn block_with_command(node: &Node<HookedSum>, machine: &GatedSum) {
    machine.work.set_closed(true);
    let client = node.client().with_timeout(LONG);
    tokio::spawn(async move { client.propose(0).await });
    machine.work.until_blocking().await;
}

/// Keeps the state machine busy with a query, until the gate is opened.
pub async fn block_with_query(node: &Node<HookedSum>, machine: &GatedSum) {
    machine.work.set_closed(true);
    let client = node.client().with_timeout(LONG);
    tokio::spawn(async move { client.query((), Read::Stale).await });
    machine.work.until_blocking().await;
}

/// Sends `count` commands that add 1 each, and returns the sum.
pub async fn add(node: &Node<HookedSum>, count: u64) -> u64 {
    let client = node.client().with_timeout(LONG);
    let mut sum = 0;
    for _ in 0..count {
        sum = client.propose(1).await.unwrap().reply;
    }
    sum
}
