//! A node receives a snapshot and stores it. Then the node is killed before it has adapted its log to the snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use lovebird::Node;
use lovebird::services::Model;
use lovebird::settings::Config;
use lovebird_core::format::entry::{Entry, EntryKind};
use lovebird_core::format::fence::FenceState;
use lovebird_core::format::identity::{ClusterId, Identity, Membership, RaftId};
use lovebird_core::format::versions::VersionEntry;
use lovebird_core::node::Parts;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::log_store::{LogStore, Vote};
use lovebird_core::ports::snapshot_store::{SnapshotMeta, SnapshotStore};
use lovebird_storage::{Log, LogOptions, MetadataFile, RealDisk, SnapshotDirectory, SnapshotOptions};
use lovebird_tests::in_memory::Sum;
use lovebird_transport::GrpcTransport;

fn open(dir: &Path) -> (Log, Arc<dyn LogStore>, Arc<dyn SnapshotStore>) {
    let disk = Arc::new(RealDisk);
    let log = Log::open(disk.clone(), &dir.join("log"), &LogOptions::default()).unwrap();
    let group = log.group(0);
    (
        log,
        group,
        SnapshotDirectory::open(disk, &dir.join("snapshots"), 0, SnapshotOptions::default()).unwrap(),
    )
}

fn blank(term: u64, number: u64) -> Entry {
    let mut entry = Entry::new(EntryKind::Blank, Default::default());
    (entry.header.term, entry.header.raft_index) = (term, number);
    entry
}

/// This node led in term 1 and wrote entries 1 to 9, which reached no other node. The leader of term 2 committed other entries and sent a
/// snapshot up to entry 5. This node stored the snapshot, but died before it changed its log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_received_snapshot_replaces_a_conflicting_uncommitted_log_tail_at_the_next_start() {
    snapshot_wins((0..10).map(|number| blank(1, number)).collect(), (2, 5)).await;
}

/// This node led in term 3 and wrote entry 4, which reached no other node. The leader of term 4 has other entries at indexes 4 to 9, which
/// were written in term 2. This leader sent the node a snapshot up to entry 9.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_received_snapshot_replaces_a_shorter_log_that_ends_in_a_higher_term() {
    let entries = (0..4).map(|number| blank(1, number)).chain([blank(3, 4)]);
    snapshot_wins(entries.collect(), (2, 9)).await;
}

/// Starts a node with a log that holds `entries` and a newly received snapshot up to `last`. Checks that the snapshot replaces the log.
async fn snapshot_wins(entries: Vec<Entry>, last: (u64, u64)) {
    let dir = tempfile::tempdir().unwrap();
    let id = RaftId::new(1, 1);
    let members: BTreeMap<u64, String> = (1..=3).map(|id| (id, format!("127.0.0.1:{id}"))).collect();
    let voters: BTreeSet<RaftId> = (1..=3).map(|id| RaftId::new(id, id)).collect();
    let initial_members: BTreeSet<u64> = members.keys().copied().collect();
    let cluster = ClusterId::of("snapshot and crash", &initial_members);
    {
        let (_log, group, snapshots) = open(dir.path());
        let (durable, done) = std::sync::mpsc::channel();
        group.append(entries, Box::new(|_| ())).unwrap();
        let vote = Vote { term: 4, node: RaftId::new(2, 2), committed: true };
        group.save_vote(vote, Box::new(move |saved| durable.send(saved).unwrap())).unwrap();
        done.recv().unwrap().unwrap();
        let membership = Membership {
            members: voters.iter().map(|id| (*id, members[&id.node].clone())).collect(),
            voters: vec![voters],
            ..Membership::default()
        };
        let meta = SnapshotMeta {
            cluster,
            group: 0,
            last,
            numbering: FenceState { term: 2, last_index: 17, ..FenceState::default() },
            membership_at: Some((1, 0)),
            membership,
            sessions_bytes: 0,
            version_entry: VersionEntry::default(),
        };
        let mut writer = snapshots.create(&meta).unwrap();
        writer.write_all(&[42]).unwrap();
        writer.finish().unwrap();
    }
    let (log, group, snapshots) = open(dir.path());
    let parts = Parts {
        identity: Identity {
            cluster,
            cluster_name: "snapshot and crash".to_owned(),
            initial_members,
            id,
            model: Model::StateMachine,
            starts: 2,
        },
        group: 0,
        members,
        contacts: Vec::new(),
        if_empty: IfEmpty::Form,
        log: group.clone(),
        snapshots,
        metadata: Arc::new(MetadataFile::new(Arc::new(RealDisk), dir.path())),
        transport: Arc::new(GrpcTransport::new()),
        guard: Box::new(log),
        hosting: None,
        extension: None,
        repairs: None,
        make: None,
        fork: None,
    };
    let node = Node::open(Sum::default(), parts, Config::default()).await.unwrap();
    let status = node.status();
    assert_eq!((status.applied, status.first, status.last), (17, 18, 17));
    let state = group.state();
    assert_eq!(state.last.map(|last| (last.term, last.raft_index)), Some(last));
    node.shutdown().await;
}
