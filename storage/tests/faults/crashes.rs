//! Simulates a power failure at every single call to the disk. The unsynced data that survives is different each time.

use std::sync::{Arc, Mutex};

use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::ports::log_store::{Completion, LogStore};
use lovebird_storage::MemoryDisk;
use lovebird_storage::disk::Fault;

use super::verdict::Row;
use crate::support::*;

/// The content of a group's log: the purge point and all entries.
type Version = (Option<EntryId>, Vec<Entry>);

/// All versions of a log, and the last acknowledged version.
#[derive(Default)]
struct History {
    versions: Vec<Version>,
    acknowledged: Arc<Mutex<usize>>,
}

impl History {
    /// Stores the current content of the log as a new version. If the disk has already failed, the log can return only the entries in its
    /// cache. This method then takes the other entries from the previous version.
    fn note(&mut self, log: &dyn LogStore) {
        let state = log.state();
        let first = state.purged.map_or(0, |purged| purged.raft_index + 1);
        let behind = state.last.map_or(0, |last| last.raft_index + 1);
        let tail = |raft_index| log.read_cached(raft_index..behind, usize::MAX);
        let cached = (first..behind).find_map(|raft_index| Some((raft_index, tail(raft_index)?)));
        let (cached_from, cached) = cached.unwrap_or((behind, Vec::new()));
        let before = self.versions.last().map_or(&[][..], |(_, entries)| entries);
        let kept = before.iter().filter(|entry| (first..cached_from).contains(&entry.header.raft_index));
        let entries = kept.cloned().chain(cached).collect();
        self.versions.push((state.purged, entries));
    }

    /// Returns a completion for the write that creates the next version.
    fn acknowledge(&self) -> Completion {
        let (next, acknowledged) = (self.versions.len(), self.acknowledged.clone());
        Box::new(move |end| {
            if end.is_ok() {
                *acknowledged.lock().unwrap() = next;
            }
        })
    }

    /// Appends entries. The append fails if the machine has lost power. In that case, no new version is stored.
    fn append(&mut self, log: &dyn LogStore, entries: Vec<Entry>) {
        if log.append(entries, self.acknowledge()).is_ok() {
            self.note(log);
        }
    }

    fn check(&self, found: &Version) {
        let acknowledged = *self.acknowledged.lock().unwrap();
        assert!(
            self.versions[acknowledged..].contains(found),
            "found {found:?}, which is not one of {:?}",
            &self.versions[acknowledged..]
        );
    }
}

fn version(log: &dyn LogStore) -> Version {
    (log.state().purged, log.read(0..u64::MAX, usize::MAX).unwrap())
}

/// Says when the power fails: before or during the `n`-th call to the disk.
#[derive(Clone, Copy, Debug)]
enum Outage {
    /// Before the call does anything.
    Before,
    /// In the middle of the call.
    Within,
    /// The process is killed before the call. Then another process opens the log, which may contain unsynced data. After that, the power
    /// fails.
    AfterAKill,
}

/// Simulates power failures at the `n`-th call to the disk, for every possible `n`. Returns the number of calls.
fn at_every_call(
    prepare: impl Fn(&MemoryDisk, &mut History),
    act: impl Fn(&MemoryDisk, &mut History),
) -> u64 {
    for nth in 1.. {
        let mut reached = false;
        for outage in [Outage::Before, Outage::Within, Outage::AfterAKill] {
            for survives in 0..4 {
                let disk = MemoryDisk::new();
                let mut history = History::default();
                prepare(&disk, &mut history);
                reached = end_at(&disk, nth, outage, survivors(survives, nth), || act(&disk, &mut history));
                // Keep the log open until the next power failure, because closing the log would sync all data. The test must notice if the
                // log forgets to sync when it is opened.
                let log = open(&disk);
                let found = version(&*log.group(0));
                history.check(&found);
                disk.crash();
                drop(log);
                let again = version(&*open(&disk).group(0));
                assert_eq!(again, found, "the same data must be found again, {outage:?} call {nth}");
            }
        }
        if !reached {
            return nth - 1;
        }
    }
    unreachable!("the loop ends after the last call")
}

/// Interrupts `act` at its `n`-th call to the disk. Returns `false` if `act` makes fewer calls.
fn end_at(
    disk: &MemoryDisk,
    nth: u64,
    outage: Outage,
    mut keep: impl FnMut() -> bool + Send + 'static,
    act: impl FnOnce(),
) -> bool {
    if let Outage::Within = outage {
        let struck = Arc::new(Mutex::new(false));
        let told = struck.clone();
        disk.crash_at(nth, keep, move || *told.lock().unwrap() = true);
        act();
        disk.crash();
        return *struck.lock().unwrap();
    }
    disk.fail(Fault::Any, nth, std::io::ErrorKind::Other);
    act();
    let reached = disk.pending_failures() == 0;
    match outage {
        Outage::AfterAKill => disk.kill(),
        _ => disk.crash_keeping(&mut keep),
    }
    reached
}

/// Decides which unsynced sectors survive: none, all, or some.
fn survivors(survives: u64, nth: u64) -> impl FnMut() -> bool + Send + 'static {
    let mut chance = survives * 7919 + nth;
    move || match survives {
        0 => false,
        1 => true,
        _ => {
            // The random generator xorshift64, by Marsaglia. Without `| 1`, the generator would return only zeros for the seed 0.
            chance = (chance | 1) ^ (chance << 13);
            chance ^= chance >> 7;
            chance ^= chance << 17;
            chance.is_multiple_of(2)
        }
    }
}

fn nothing(_: &MemoryDisk, history: &mut History) {
    history.versions.push((None, Vec::new()));
}

/// Writes a barrier and `count` entries of 500 bytes.
fn entries(disk: &MemoryDisk, history: &mut History, count: u64) {
    nothing(disk, history);
    let log = open(disk);
    let group = log.group(0);
    history.append(&*group, vec![barrier(1, 0)]);
    for raft_index in 1..=count {
        history.append(&*group, vec![commands(1, raft_index, raft_index, 1, 500)]);
    }
}

fn creation() -> u64 {
    at_every_call(nothing, |disk, history| {
        if let Ok(log) = try_open(disk) {
            history.append(&*log.group(0), vec![barrier(1, 0)]);
        }
    })
}

/// Tests how the log begins a new segment. The number of free sectors at the end of the old segment is different each time.
fn rotation() -> u64 {
    (1..4).map(rotation_after).sum()
}

fn rotation_after(short_entries: u64) -> u64 {
    at_every_call(
        |disk, history| entries(disk, history, 10),
        |disk, history| {
            let Ok(log) = try_open(disk) else { return };
            let group = log.group(0);
            for raft_index in 11..20 {
                // After a short entry, the segment still has space for a mark, but not for another frame.
                let bytes = if raft_index <= 10 + short_entries { 10 } else { 500 };
                // The test does not wait for this purge. So the frame of the purge is not synced yet when the next segment begins.
                if group.purge(id(1, raft_index - 10)).is_ok() {
                    history.note(&*group);
                }
                history.append(&*group, vec![commands(1, raft_index, raft_index, 1, bytes)]);
            }
            assert!(segments(disk).len() > 1 || group.failure().is_some());
        },
    )
}

fn purge() -> u64 {
    at_every_call(
        |disk, history| entries(disk, history, 60),
        |disk, history| {
            let Ok(log) = try_open(disk) else { return };
            let group = log.group(0);
            if group.purge(id(1, 50)).is_ok() {
                history.note(&*group);
            }
            history.append(&*group, vec![blank(1, 61)]);
            // If the log could not remove a segment, it removes this segment later, together with the next one.
            let struck = group.failure().is_some() || disk.pending_failures() == 0;
            assert!(segments(disk).len() < 3 || struck);
        },
    )
}

/// Purged segments become spares. The log then fills and seals one of them, and begins the next.
fn reuse() -> u64 {
    let reused = std::cell::Cell::new(false);
    let calls = at_every_call(
        |disk, history| entries(disk, history, 42),
        |disk, history| {
            let Ok(log) = try_open_reusing(disk, options().segment_bytes) else { return };
            let group = log.group(0);
            for raft_index in 43..53 {
                if group.purge(id(1, raft_index - 2)).is_ok() {
                    history.note(&*group);
                }
                history.append(&*group, vec![commands(1, raft_index, raft_index, 1, 2000)]);
            }
            reused.set(is_reused(&*last_segment(disk)));
        },
    );
    assert!(reused.get(), "the run without a fault must end in a reused segment");
    calls
}

fn truncation() -> u64 {
    at_every_call(
        |disk, history| entries(disk, history, 30),
        |disk, history| {
            let Ok(log) = try_open(disk) else { return };
            let group = log.group(0);
            if group.truncate_after(Some(id(1, 12))).is_ok() {
                history.note(&*group);
            }
            for raft_index in 13..30 {
                history.append(&*group, vec![blank(2, raft_index)]);
            }
        },
    )
}

/// The power fails during the last write of the log, and then again while the log is opened.
fn opening() -> u64 {
    at_every_call(
        |disk, history| {
            entries(disk, history, 3);
            disk.fail(Fault::ShortWrite, 1, std::io::ErrorKind::Other);
            if let Ok(log) = try_open(disk) {
                history.append(&*log.group(0), vec![commands(1, 4, 4, 1, 3000)]);
            }
            disk.crash_keeping(&mut || true);
        },
        |disk, _| drop(try_open(disk)),
    )
}

pub fn rows() -> Vec<Row> {
    let all = |calls: u64| {
        assert!(calls > 2, "{calls} calls");
        "**opens**: everything that was acknowledged is there, at every call to the disk".to_owned()
    };
    vec![
        Row { fault: "while a log is made", verdict: all(creation()) },
        Row { fault: "while a segment is filled, sealed and the next one begun", verdict: all(rotation()) },
        Row { fault: "while a purge is written and segments are removed", verdict: all(purge()) },
        Row { fault: "while purged segments are reused", verdict: all(reuse()) },
        Row { fault: "while entries are cut off and others take their place", verdict: all(truncation()) },
        Row { fault: "while a log is opened and its torn tail cut", verdict: all(opening()) },
    ]
}
