//! Creates data directories for the tests. They look like the directories of three stopped nodes of one cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::fence::{Fence, Token};
use lovebird_core::format::identity::{ClusterId, Identity, Membership, RaftId};
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::format::versions::VersionEntry;
use lovebird_core::ports::log_store::{Completion, LogState, LogStore, Vote};
use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotMeta};
use lovebird_core::service::Model;
use lovebird_storage::log::{Drive, IfMissing, Prepare};
use lovebird_storage::{
    DataDirectory, Disk, ExpectedIdentity, Log, LogOptions, Origin, SnapshotDirectory, SnapshotOptions,
};

pub const NAME: &str = "doves";
pub const NEW: ClusterId = ClusterId(0xfeed_beef);
/// Log time of entry 0, in nanoseconds.
pub const TIME: u64 = 1_700_000_000_000_000_000;

pub fn initial_members() -> BTreeSet<u64> {
    BTreeSet::from([1, 2, 3])
}

/// Id of the original cluster.
pub fn old() -> ClusterId {
    ClusterId::of(NAME, &initial_members())
}

/// The raft id of a node. In these tests, each node has only one incarnation.
pub fn raft_id(node: u64) -> RaftId {
    RaftId::new(node, node * 0x11)
}

pub fn address(node: u64) -> String {
    format!("host-{node}:7000")
}

/// Returns a membership with one set of voters and some learners.
pub fn members(voters: &[u64], learners: &[u64]) -> Membership {
    Membership {
        voters: vec![voters.iter().map(|node| raft_id(*node)).collect()],
        members: voters.iter().chain(learners).map(|node| (raft_id(*node), address(*node))).collect(),
        ..Membership::default()
    }
}

pub fn single_member(node: u64) -> Membership {
    Membership {
        voters: vec![BTreeSet::from([raft_id(node)])],
        members: BTreeMap::from([(raft_id(node), address(node))]),
        ..Membership::default()
    }
}

pub fn expected(node: u64) -> ExpectedIdentity {
    let origin = Origin::Initial(initial_members());
    ExpectedIdentity { cluster_name: NAME.to_owned(), node, origin, model: Model::StateMachine }
}

fn token(term: u64) -> Token {
    Token { node: 1, incarnation: raft_id(1).incarnation, counter: term }
}

fn with_id(mut entry: Entry, term: u64, raft_index: u64) -> Entry {
    (entry.header.term, entry.header.raft_index) = (term, raft_index);
    entry
}

pub fn membership(term: u64, raft_index: u64, membership: &Membership) -> Entry {
    let mut entry = Entry::new(EntryKind::Membership, Bincode::encode(membership).unwrap().into());
    entry.header.codec = Bincode::ID;
    with_id(entry, term, raft_index)
}

pub fn barrier(term: u64, raft_index: u64) -> Entry {
    let mut entry = with_id(Entry::new(EntryKind::Barrier, Bytes::new()), term, raft_index);
    (entry.header.time, entry.header.fence.token) = (TIME + raft_index, token(term));
    entry
}

/// Creates an entry with one command. `position` is the entry's position after the barrier of `term`. The value of the command is ten times
/// the raft index of the entry.
pub fn command(term: u64, raft_index: u64, position: u64) -> Entry {
    let mut batch = BytesMut::new();
    push_record(&mut batch, Number::NONE, &Bincode::encode(&(raft_index * 10)).unwrap());
    let mut entry = with_id(Entry::new(EntryKind::Commands, batch.freeze()), term, raft_index);
    (entry.header.codec, entry.header.record_count) = (Bincode::ID, 1);
    (entry.header.time, entry.header.fence) = (TIME + raft_index, Fence { token: token(term), position });
    entry
}

/// Returns the entries of a log. The first entries create a cluster of three members. Then `last - 1` commands follow. All entries have
/// term 1.
pub fn history(last: u64) -> Vec<Entry> {
    let beginning = [membership(1, 0, &members(&[1, 2, 3], &[])), barrier(1, 1)];
    beginning.into_iter().chain((2..=last).map(|raft_index| command(1, raft_index, raft_index - 1))).collect()
}

/// Options with small segments, so that a few entries already need several segments.
pub fn options(missing: IfMissing) -> LogOptions {
    LogOptions {
        segment_bytes: 4 << 10,
        drive: Drive::InPlace,
        prepare: Prepare::Reserve,
        missing,
        ..LogOptions::default()
    }
}

pub fn durable() -> Completion {
    Box::new(|result| result.unwrap())
}

/// Creates the directory of a node that has started once. The node has appended `entries` one by one. In the term of the first entry, it
/// has voted for node 1. `committed` is its commit index.
pub fn create_directory(
    disk: &Arc<dyn Disk>,
    path: &Path,
    node: u64,
    entries: Vec<Entry>,
    committed: Option<EntryId>,
) {
    let mut directory =
        DataDirectory::open(disk.clone(), path, &expected(node), raft_id(node).incarnation).unwrap();
    let log = Log::open(disk.clone(), &path.join("log"), &options(IfMissing::Create)).unwrap().group(0);
    directory.count_start().unwrap();
    let term = entries.first().map_or(1, |entry| entry.header.term);
    log.save_vote(Vote { term, node: raft_id(1), committed: true }, durable()).unwrap();
    for entry in entries {
        log.append(vec![entry], durable()).unwrap();
    }
    log.save_committed(committed).unwrap();
}

/// Opens the log of an existing directory, so that a test can change it.
pub fn log(disk: &Arc<dyn Disk>, path: &Path) -> Arc<dyn LogStore> {
    Log::open(disk.clone(), &path.join("log"), &options(IfMissing::Refuse)).unwrap().group(0)
}

pub fn log_state(disk: &Arc<dyn Disk>, path: &Path) -> LogState {
    log(disk, path).state()
}

/// The last entry of the log.
pub fn last_entry(disk: &Arc<dyn Disk>, path: &Path) -> Entry {
    let log = log(disk, path);
    let last = log.state().last.unwrap().raft_index;
    log.read(last..last + 1, usize::MAX).unwrap().pop().unwrap()
}

/// Opens the directory as a node does when it starts. Returns the identity or the error.
pub fn identity(disk: &Arc<dyn Disk>, path: &Path, node: u64) -> Result<Identity, String> {
    let opened = DataDirectory::open(disk.clone(), path, &expected(node), 0xbad);
    opened.map(|directory| directory.identity().clone()).map_err(|error| error.to_string())
}

/// Returns the metadata for a snapshot of group 0. `raft_index` is the raft index of the last entry that the snapshot includes.
pub fn meta_at(log: &dyn LogStore, raft_index: u64, membership: &Membership) -> SnapshotMeta {
    let id = log.read(raft_index..raft_index + 1, usize::MAX).unwrap()[0].id();
    SnapshotMeta {
        cluster: old(),
        group: 0,
        last: (id.term, id.raft_index),
        numbering: log.numbering_at(raft_index).unwrap(),
        membership_at: Some((1, 0)),
        membership: membership.clone(),
        sessions_bytes: 0,
        version_entry: VersionEntry::default(),
    }
}

pub const CONTENT: &[u8] = b"the state, as its machine wrote it";

pub fn take_snapshot(disk: &Arc<dyn Disk>, path: &Path, meta: &SnapshotMeta) -> Arc<dyn SnapshotFile> {
    let store = SnapshotDirectory::open(
        disk.clone(),
        &path.join("snapshots"),
        meta.group,
        SnapshotOptions::default(),
    )
    .unwrap();
    let mut writer = store.create(meta).unwrap();
    writer.write_all(CONTENT).unwrap();
    writer.finish().unwrap()
}

pub fn id(term: u64, raft_index: u64) -> EntryId {
    EntryId::new(term, raft_index)
}

/// Creates the directory of node 2. Entry 10 has term 1 in its log, but term 2 in its snapshot.
pub fn create_with_conflicting_snapshot(disk: &Arc<dyn Disk>, path: &Path) {
    let whole = Path::new("/whole");
    create_directory(disk, whole, 1, [history(9), vec![barrier(2, 10)]].concat(), None);
    let meta = meta_at(&*log(disk, whole), 10, &members(&[1, 2, 3], &[]));
    create_directory(disk, path, 2, history(60), Some(id(1, 8)));
    take_snapshot(disk, path, &meta);
}
