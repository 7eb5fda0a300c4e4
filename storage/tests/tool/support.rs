//! Shared helpers: a node's data directory, the tool, and a copy of a directory's contents.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::{Bytes, BytesMut};
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::fence::{Fence, Token};
use lovebird_core::format::identity::{ClusterId, Membership, RaftId};
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::format::versions::VersionEntry;
use lovebird_core::ports::log_store::{Completion, LogStore, Vote};
use lovebird_core::ports::snapshot_store::SnapshotMeta;
use lovebird_core::service::Model;
use lovebird_storage::log::{Drive, Log, Options, Prepare};
use lovebird_storage::{
    Compression, DataDirectory, Disk, ExpectedIdentity, Origin, RealDisk, SnapshotDirectory, SnapshotOptions,
};
use serde_json::Value;
use tempfile::TempDir;

pub const TOOL: &str = env!("CARGO_BIN_EXE_lovebird-log");

const TOKEN: Token = Token { node: 1, incarnation: 7, counter: 1 };

pub fn options() -> Options {
    Options { drive: Drive::InPlace, prepare: Prepare::Reserve, segment_bytes: 8 << 10, ..Options::default() }
}

pub fn expected() -> ExpectedIdentity {
    ExpectedIdentity {
        cluster_name: "doves".to_owned(),
        node: 2,
        origin: Origin::Initial(BTreeSet::from([1, 2, 3])),
        model: Model::StateMachine,
    }
}

pub fn durable() -> Completion {
    Box::new(|result| result.unwrap())
}

pub fn barrier() -> Entry {
    let mut entry = Entry::new(EntryKind::Barrier, Bytes::new());
    entry.header.term = 1;
    entry.header.fence.token = TOKEN;
    entry
}

/// Creates entry `raft_index`. Its only record has the log index `raft_index`. All entries have the same term.
pub fn command(raft_index: u64) -> Entry {
    let mut batch = BytesMut::new();
    push_record(&mut batch, Number::NONE, format!("command {raft_index}\t{}", "x".repeat(300)).as_bytes());
    let mut entry = Entry::new(EntryKind::Commands, batch.freeze());
    (entry.header.term, entry.header.raft_index, entry.header.record_count) = (1, raft_index, 1);
    entry.header.time = 1_700_000_000_000_000_000 + raft_index;
    entry.header.fence = Fence { token: TOKEN, position: raft_index };
    entry
}

/// Creates entry `raft_index` of a log in the primary-backup model. It has two records of session 1. The first record has the sequence
/// number `raft_index * 10`.
pub fn outcomes(raft_index: u64, position: u64) -> Entry {
    let mut batch = BytesMut::new();
    push_record(&mut batch, Number { session: 1, sequence: raft_index * 10, window: 0 }, b"x=5");
    push_record(&mut batch, Number { session: 1, sequence: raft_index * 10 + 1, window: 1 }, b"x=6");
    let mut entry = Entry::new(EntryKind::Outcomes, batch.freeze());
    (entry.header.term, entry.header.raft_index, entry.header.record_count) = (1, raft_index, 2);
    entry.header.fence = Fence { token: TOKEN, position };
    entry
}

/// Creates entry `raft_index`, which opens a session.
pub fn sessions(raft_index: u64, position: u64) -> Entry {
    let mut batch = BytesMut::new();
    push_record(&mut batch, Number::NONE, b"an opening");
    let mut entry = Entry::new(EntryKind::Sessions, batch.freeze());
    (entry.header.term, entry.header.raft_index) = (1, raft_index);
    entry.header.fence = Fence { token: TOKEN, position };
    entry
}

/// Takes a snapshot of group 0 at entry `raft_index`.
pub fn take_snapshot(disk: &Arc<dyn Disk>, dir: &Path, log: &dyn LogStore, raft_index: u64) {
    // Do not compress the snapshot, so that a test can damage its content at a known offset.
    let plain = SnapshotOptions { compression: Compression::Off };
    let snapshots = SnapshotDirectory::open(disk.clone(), &dir.join("snapshots"), 0, plain).unwrap();
    let meta = SnapshotMeta {
        cluster: ClusterId(7),
        group: 0,
        last: (1, raft_index),
        numbering: log.numbering_at(raft_index).unwrap(),
        membership_at: None,
        membership: Membership::default(),
        sessions_bytes: 0,
        version_entry: VersionEntry::default(),
    };
    let mut writer = snapshots.create(&meta).unwrap();
    writer.write_all(&vec![raft_index as u8; 3 << 20]).unwrap();
    writer.finish().unwrap();
}

/// Creates the data directory of a node that has started. Its log had a barrier and 60 commands, and the entries up to number 30 are
/// purged. There are also two snapshots, a vote and a commit index.
pub fn node() -> TempDir {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let mut directory = DataDirectory::open(disk.clone(), dir, &expected(), 0xbeef).unwrap();
    let log = Log::open(disk.clone(), &dir.join("log"), &options()).unwrap().group(0);
    directory.count_start().unwrap();
    log.save_vote(Vote { term: 1, node: RaftId::new(1, 7), committed: true }, durable()).unwrap();
    log.append(vec![barrier()], durable()).unwrap();
    for raft_index in 1..=30 {
        log.append(vec![command(raft_index)], durable()).unwrap();
    }
    take_snapshot(&disk, dir, &*log, 20);
    take_snapshot(&disk, dir, &*log, 30);
    log.purge(EntryId::new(1, 30)).unwrap();
    for raft_index in 31..=60 {
        log.append(vec![command(raft_index)], durable()).unwrap();
    }
    log.save_committed(Some(EntryId::new(1, 55))).unwrap();
    temp
}

/// The segments of a data directory, oldest first.
pub fn segments(dir: &Path) -> Vec<PathBuf> {
    files(&dir.join("log"), ".segment")
}

/// The finished snapshots of group 0, oldest first.
pub fn snapshots(dir: &Path) -> Vec<PathBuf> {
    files(&dir.join("snapshots/group-0"), ".snapshot")
}

fn files(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let names = RealDisk.list(dir).unwrap().into_iter().filter(|name| name.ends_with(suffix));
    names.map(|name| dir.join(name)).collect()
}

/// Flips one bit.
pub fn flip(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[offset] ^= 0x10;
    fs::write(path, bytes).unwrap();
}

/// Offsets of all frames in a segment, except marks.
pub fn frames(path: &Path) -> Vec<usize> {
    let bytes = fs::read(path).unwrap();
    // A mark has no payload, and the next write overwrites it.
    let is_mark = |at: usize| at > 512 && bytes[at + 12..at + 16] == [0; 4];
    let is_frame = |at: &usize| bytes[*at..].starts_with(b"LBFR") && !is_mark(*at);
    (0..bytes.len()).step_by(512).filter(is_frame).collect()
}

/// Writes an incomplete frame after the last frame. Returns the path of the file and the offset of the new frame. Also returns the number
/// of bytes that the log removes when it is opened.
pub fn tear(dir: &Path) -> (PathBuf, u64, u64) {
    let last = segments(dir).pop().unwrap();
    let end = frames(&last).last().unwrap() + 512;
    let file = RealDisk.open(&last).unwrap();
    file.write_at(end as u64, b"LBFR, and then the power went").unwrap();
    (last, end as u64, 512)
}

/// Output and exit code of the tool.
#[derive(Debug)]
pub struct ToolOutput {
    pub code: i32,
    pub out: String,
    pub errors: String,
}

impl ToolOutput {
    pub fn of(output: Output) -> ToolOutput {
        ToolOutput {
            code: output.status.code().unwrap(),
            out: String::from_utf8(output.stdout).unwrap(),
            errors: String::from_utf8(output.stderr).unwrap(),
        }
    }

    pub fn lines(&self) -> Vec<&str> {
        self.out.lines().collect()
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }

    pub fn json_lines(&self) -> Vec<Value> {
        self.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

/// Runs the tool on a directory. Checks that the tool does not change the directory. While the tool runs, no other process may write to the
/// directory.
pub fn tool(arguments: &[&str], dir: &Path) -> ToolOutput {
    let before = directory_contents(dir);
    let printed = ToolOutput::of(Command::new(TOOL).args(arguments).arg(dir).output().unwrap());
    assert_eq!(directory_contents(dir), before, "{arguments:?} has changed something in {}", dir.display());
    printed
}

/// Returns the names, contents and modification times of all files in a directory.
pub fn directory_contents(dir: &Path) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let mut found = BTreeMap::new();
    let mut rest = vec![dir.to_path_buf()];
    while let Some(path) = rest.pop() {
        let Ok(metadata) = fs::metadata(&path) else { continue };
        let mut bytes = Vec::new();
        if metadata.is_dir() {
            rest.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            bytes = fs::read(&path).unwrap();
        }
        found.insert(path, (metadata.modified().unwrap(), bytes));
    }
    found
}
