//! Shared helpers: entries, logs on a disk in memory, and completions that record their results.
#![allow(dead_code)] // Several test binaries share this module, and none needs all of it.

use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::fence::{Fence, Token};
use lovebird_core::format::identity::{ClusterId, GroupId};
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::ports::log_store::{Completion, LogStore};
use lovebird_core::ports::snapshot_store::SnapshotMeta;
use lovebird_storage::log::{Drive, Log, Options, Prepare};
use lovebird_storage::{Disk, DiskFile, MemoryDisk};

pub const DIR: &str = "/data/log";

/// Options for a log that does all work in the caller's thread. A few entries are enough to fill one of its small segments.
pub fn options() -> Options {
    Options {
        drive: Drive::InPlace,
        prepare: Prepare::Reserve,
        segment_bytes: 16 << 10,
        ..Options::default()
    }
}

pub fn open(disk: &MemoryDisk) -> Log {
    try_open(disk).unwrap()
}

pub fn try_open(disk: &MemoryDisk) -> std::io::Result<Log> {
    Log::open(Arc::new(disk.mount()), Path::new(DIR), &options())
}

/// Opens a log that reuses its segments.
pub fn try_open_reusing(disk: &MemoryDisk, segment_bytes: u64) -> std::io::Result<Log> {
    let options = Options { prepare: Prepare::Reuse, segment_bytes, ..options() };
    Log::open(Arc::new(disk.mount()), Path::new(DIR), &options)
}

pub fn last_segment(disk: &MemoryDisk) -> Arc<dyn DiskFile> {
    file(disk, segments(disk).iter().rfind(|name| name.ends_with(".segment")).unwrap())
}

pub fn is_reused(segment: &dyn DiskFile) -> bool {
    contents(segment)[48..].starts_with(b"LBREUSED")
}

pub fn id(term: u64, raft_index: u64) -> EntryId {
    EntryId::new(term, raft_index)
}

pub fn token(term: u64) -> Token {
    Token { node: 1, incarnation: 7, counter: term }
}

fn with_id(mut entry: Entry, term: u64, raft_index: u64) -> Entry {
    entry.header.term = term;
    entry.header.raft_index = raft_index;
    entry
}

pub fn blank(term: u64, raft_index: u64) -> Entry {
    with_id(Entry::new(EntryKind::Blank, Bytes::new()), term, raft_index)
}

pub fn barrier(term: u64, raft_index: u64) -> Entry {
    let mut entry = with_id(Entry::new(EntryKind::Barrier, Bytes::new()), term, raft_index);
    entry.header.fence = Fence { token: token(term), position: 0 };
    entry.header.time = raft_index;
    entry
}

/// Creates an entry with `count` records of `bytes` bytes each. `position` is the entry's position after the barrier of `term`.
pub fn commands(term: u64, raft_index: u64, position: u64, count: u32, bytes: usize) -> Entry {
    let mut records = BytesMut::new();
    for record in 0..count {
        push_record(&mut records, Number::NONE, &vec![(raft_index as u8).wrapping_add(record as u8); bytes]);
    }
    batch(EntryKind::Commands, records, (term, raft_index, position), count)
}

/// Like [`commands`], but for the primary-backup model and with a session. Each command says that the client may still ask for the previous
/// reply.
pub fn outcomes(term: u64, raft_index: u64, position: u64, count: u32, bytes: usize) -> Entry {
    let mut records = BytesMut::new();
    for record in 0..count {
        let raft_index = Number { session: 5, sequence: raft_index * 100 + u64::from(record) + 2, window: 1 };
        push_record(
            &mut records,
            raft_index,
            &vec![(raft_index.sequence as u8).wrapping_add(record as u8); bytes],
        );
    }
    batch(EntryKind::Outcomes, records, (term, raft_index, position), count)
}

/// An entry that opens two sessions, with `bytes` bytes for each.
pub fn sessions(term: u64, raft_index: u64, position: u64, bytes: usize) -> Entry {
    let mut records = BytesMut::new();
    for _ in 0..2 {
        push_record(&mut records, Number::NONE, &vec![raft_index as u8; bytes]);
    }
    batch(EntryKind::Sessions, records, (term, raft_index, position), 0)
}

fn batch(kind: EntryKind, records: BytesMut, place: (u64, u64, u64), count: u32) -> Entry {
    let (term, raft_index, position) = place;
    let mut entry = with_id(Entry::new(kind, records.freeze()), term, raft_index);
    entry.header.record_count = count;
    entry.header.codec = 1;
    entry.header.fence = Fence { token: token(term), position };
    entry.header.time = raft_index;
    entry
}

/// Appends a barrier with raft index 0, and then `entries` batches of one record.
pub fn append_batches(log: &dyn LogStore, entries: u64, bytes: usize) {
    log.append(vec![barrier(1, 0)], ignore()).unwrap();
    for raft_index in 1..=entries {
        log.append(vec![commands(1, raft_index, raft_index, 1, bytes)], ignore()).unwrap();
    }
}

/// The metadata of a snapshot that ends at this entry of term 1.
pub fn snapshot_meta(group: GroupId, raft_index: u64) -> SnapshotMeta {
    SnapshotMeta {
        cluster: ClusterId(1),
        group,
        last: (1, raft_index),
        numbering: Default::default(),
        membership_at: None,
        membership: Default::default(),
        sessions_bytes: 0,
        version_entry: Default::default(),
    }
}

/// Returns a completion for a write that must succeed. The test does not wait for this write.
pub fn ignore() -> Completion {
    Box::new(|result| result.unwrap())
}

/// Collects the results of writes, in the order of their completion.
#[derive(Clone, Default)]
pub struct Completions(Arc<Mutex<Vec<CompletionResult>>>);

type CompletionResult = (u64, Result<(), String>);

impl Completions {
    pub fn of(&self, write: u64) -> Completion {
        let ends = self.0.clone();
        Box::new(move |result| ends.lock().unwrap().push((write, result.map_err(|e| e.to_string()))))
    }

    pub fn all(&self) -> Vec<CompletionResult> {
        self.0.lock().unwrap().clone()
    }
}

pub fn ids(entries: &[Entry]) -> Vec<(u64, u64)> {
    entries.iter().map(|entry| (entry.header.term, entry.header.raft_index)).collect()
}

pub fn segments(disk: &MemoryDisk) -> Vec<String> {
    disk.list(Path::new(DIR)).unwrap()
}

pub fn file(disk: &MemoryDisk, name: &str) -> Arc<dyn DiskFile> {
    disk.open(&Path::new(DIR).join(name)).unwrap()
}

pub fn contents(file: &dyn DiskFile) -> Vec<u8> {
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(0, &mut bytes).unwrap();
    bytes
}

/// Offsets of all frames in a segment.
pub fn frames(bytes: &[u8]) -> Vec<usize> {
    (0..bytes.len()).step_by(512).filter(|at| bytes[*at..].starts_with(b"LBFR")).collect()
}

/// Changes the header or the payload of the frame at `at` and corrects its checksum. The result is a valid frame, as another build could
/// have written it.
pub fn forge(file: &dyn DiskFile, at: usize, change: impl FnOnce(&mut [u8])) {
    let bytes = contents(file);
    let length = u32::from_le_bytes(bytes[at + 12..at + 16].try_into().unwrap()) as usize;
    let mut frame = bytes[at..at + 64 + length].to_vec();
    change(&mut frame);
    let crc = crc32c::crc32c(&frame[8..]);
    frame[4..8].copy_from_slice(&crc.to_le_bytes());
    file.write_at(at as u64, &frame).unwrap();
    file.sync_data().unwrap();
}

/// Changes the header of the only entry in a frame, and corrects its checksum.
pub fn forge_entry(frame: &mut [u8], change: impl FnOnce(&mut [u8])) {
    let header = &mut frame[76..164];
    change(header);
    let crc = crc32c::crc32c(&header[..84]);
    header[84..].copy_from_slice(&crc.to_le_bytes());
}

/// Flips one bit and syncs the file.
pub fn flip(file: &dyn DiskFile, offset: u64) {
    let mut byte = [0];
    file.read_at(offset, &mut byte).unwrap();
    file.write_at(offset, &[byte[0] ^ 0x10]).unwrap();
    file.sync_data().unwrap();
}
