//! A state machine that a test can block, and nodes that run it.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird::{Context, Model, Node, NodeBuilder, Options, Read as Query, Snapshot, StateMachine};
use lovebird_core::node::Parts;
use lovebird_core::node::formation::IfEmpty;
use lovebird_storage::{
    DataDirectory, ExpectedIdentity, Log, LogOptions, MemoryDisk, Origin, SnapshotDirectory, SnapshotOptions,
};
use lovebird_transport::MemoryNetwork;
use tempfile::TempDir;

use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::{Gate, LONG};

/// Adds numbers. Commands and queries wait while the gate `work` is closed. While the gate `snapshots` is closed, the node can write only a
/// part of a snapshot.
#[derive(Clone, Default)]
pub struct GatedSum {
    sum: u64,
    pub work: Gate,
    pub snapshots: Gate,
    /// Number of bytes before the sum in a snapshot. The writer writes these bytes before it reaches the gate.
    padding_bytes: usize,
    /// Weak references to this value show whether the state machine still exists.
    pub alive: Arc<()>,
}

pub struct SumSnapshot {
    sum: u64,
    gate: Gate,
    padding_bytes: usize,
}

impl GatedSum {
    /// Closes the gate `snapshots`. Each snapshot is so large that a part of its file exists while the writer waits.
    pub fn with_blocked_snapshots() -> GatedSum {
        let machine = GatedSum { padding_bytes: 3 << 20, ..GatedSum::default() };
        machine.snapshots.set_closed(true);
        machine
    }
}

impl Snapshot for SumSnapshot {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&vec![7; self.padding_bytes])?;
        self.gate.pass();
        out.write_all(&self.sum.to_le_bytes())
    }

    fn read(_version: u32, input: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        let sum = *bytes.last_chunk::<8>().ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(SumSnapshot { sum: u64::from_le_bytes(sum), gate: Gate::default(), padding_bytes: 0 })
    }
}

impl StateMachine for GatedSum {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = SumSnapshot;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        self.work.pass();
        self.sum = self.sum.checked_add(add).expect("the sum is too large");
        self.sum
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.work.pass();
        self.sum
    }

    fn snapshot(&self, _version: u32) -> SumSnapshot {
        SumSnapshot { sum: self.sum, gate: self.snapshots.clone(), padding_bytes: self.padding_bytes }
    }

    fn restore(&mut self, _version: u32, snapshot: SumSnapshot) {
        self.sum = snapshot.sum;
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

    pub fn node(&self, machine: GatedSum) -> NodeBuilder<GatedSum> {
        NodeBuilder::new(move || machine.clone())
            .cluster("restarts")
            .id(1)
            .member(1, &self.address)
            .listen(&self.address)
            .data_dir(self.data())
            .heartbeat(HEARTBEAT)
            .election_timeout(ELECTION)
    }

    /// Starts the node without a socket and with a disk in memory, so that a hundred starts take little time.
    pub async fn start_in_memory(&self, machine: GatedSum, snapshot_records: u64) -> Node<GatedSum> {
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
        };
        let options = Options {
            heartbeat: HEARTBEAT,
            election: ELECTION,
            snapshot_records,
            listens_before_founding: false,
            ..Options::default()
        };
        let node = Node::open(machine, parts, options).await.unwrap();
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
pub async fn block_with_command(node: &Node<GatedSum>, machine: &GatedSum) {
    machine.work.set_closed(true);
    let client = node.client().with_timeout(LONG);
    tokio::spawn(async move { client.propose(0).await });
    machine.work.until_blocking().await;
}

/// Keeps the state machine busy with a query, until the gate is opened.
pub async fn block_with_query(node: &Node<GatedSum>, machine: &GatedSum) {
    machine.work.set_closed(true);
    let client = node.client().with_timeout(LONG);
    tokio::spawn(async move { client.query((), Query::Stale).await });
    machine.work.until_blocking().await;
}

/// Sends `count` commands that add 1 each, and returns the sum.
pub async fn add(node: &Node<GatedSum>, count: u64) -> u64 {
    let client = node.client().with_timeout(LONG);
    let mut sum = 0;
    for _ in 0..count {
        sum = client.propose(1).await.unwrap().reply;
    }
    sum
}
