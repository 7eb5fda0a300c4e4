//! Background work of a log on a slow disk. Appends do not wait for this work, and closing the log does not wait for it either.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use lovebird_core::format::entry::Entry;
use lovebird_core::ports::log_store::LogStore;
use lovebird_storage::MemoryDisk;
use lovebird_storage::disk::Call;
use lovebird_storage::log::{Drive, Log, Options, Prepare};

use crate::support::*;

/// Time limit for each step of a test. A step normally takes much less time.
const LONG: Duration = Duration::from_secs(60);

fn append(log: &dyn LogStore, entry: Entry) {
    let (done, end) = mpsc::channel();
    log.append(vec![entry], Box::new(move |result| done.send(result).unwrap())).unwrap();
    end.recv_timeout(LONG).expect("the append must not wait").unwrap();
}

#[test]
fn appends_do_not_wait_while_segments_are_removed() {
    let disk = MemoryDisk::new();
    let options = Options { drive: Drive::Thread, ..options() };
    let log = Log::open(Arc::new(disk.clone()), Path::new(DIR), &options).unwrap();
    let group = log.group(0);
    // Wait for each append. Otherwise the writer may put all entries into one frame, and then a purge frees no segment.
    append(&*group, barrier(1, 0));
    for raft_index in 1..=200 {
        append(&*group, commands(1, raft_index, raft_index, 1, 500));
    }
    append(&*group, blank(1, 201));
    let before = segments(&disk);

    let (removing, removed) = (mpsc::channel(), mpsc::channel::<()>());
    let (begun, may_end) = (Mutex::new(removing.0), Mutex::new(removed.1));
    disk.on_call(move |call| {
        if let Call::Remove(path) = call {
            begun.lock().unwrap().send(path.clone()).unwrap();
            // Wait until the test sends a message or drops its sender. Then let this call continue.
            let _ = may_end.lock().unwrap().recv();
        }
    });
    group.purge(id(1, 150)).unwrap();
    let first: PathBuf = removing.1.recv_timeout(LONG).unwrap();
    assert!(first.ends_with(&before[0]), "{first:?} goes before {before:?}");
    for raft_index in 202..250 {
        append(&*group, blank(1, raft_index));
    }
    group.purge(id(1, 240)).unwrap();
    append(&*group, blank(1, 250));
    assert_eq!(segments(&disk)[0], before[0]);

    // Closing the log waits only for the removal of one file. The other files are removed when the log is opened again.
    drop(removed.0);
    log.close();
    drop(log);
    let log = open(&disk);
    let group = log.group(0);
    assert_eq!(
        ids(&group.read(0..999, usize::MAX).unwrap()),
        (241..251).map(|raft_index| (1, raft_index)).collect::<Vec<_>>()
    );
    group.append(vec![blank(1, 251)], ignore()).unwrap();
    assert!(segments(&disk).len() < 3, "{:?}", segments(&disk));
}

#[test]
fn closing_does_not_wait_until_the_next_segment_is_ready() {
    const MIB: usize = 1 << 20;
    let disk = MemoryDisk::new();
    let options =
        Options { drive: Drive::Thread, prepare: Prepare::Zeros, segment_bytes: 64 << 20, ..options() };
    let log = Log::open(Arc::new(disk.clone()), Path::new(DIR), &options).unwrap();
    let (parts, begun) = (Arc::new(AtomicUsize::new(0)), mpsc::channel());
    let (written, begins) = (parts.clone(), Mutex::new(begun.0));
    disk.on_call(move |call| {
        if let Call::Sync(path) = call
            && path.extension().is_some_and(|extension| extension == "spare")
        {
            if written.fetch_add(1, Ordering::Relaxed) == 0 {
                begins.lock().unwrap().send(()).unwrap();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    });
    let group = log.group(0);
    append(&*group, barrier(1, 0));
    append(&*group, commands(1, 1, 1, 17, MIB));
    begun.1.recv_timeout(LONG).unwrap();
    log.close();
    let parts = parts.load(Ordering::Relaxed);
    assert!(parts < 32, "{parts} of 64 MiB were prepared before the log was closed");
    assert_eq!(segments(&disk), ["0000000000000001.segment"]);
}

#[test]
fn writer_thread_writes_one_mark_after_a_rest() {
    let disk = MemoryDisk::new();
    drop(open(&disk));
    let options = Options { drive: Drive::Thread, ..options() };
    let log = Log::open(Arc::new(disk.mount()), Path::new(DIR), &options).unwrap();
    let (sender, writes) = mpsc::channel();
    disk.on_call(move |call| {
        if let Call::Write { .. } = call {
            // The test may have ended already.
            let _ = sender.send(Instant::now());
        }
    });
    for raft_index in 0..3 {
        append(&*log.group(0), blank(1, raft_index));
        let (frame, mark) = (writes.recv_timeout(LONG).unwrap(), writes.recv_timeout(LONG).unwrap());
        assert!(mark - frame >= Duration::from_millis(2), "the mark came after {:?}", mark - frame);
        assert!(writes.recv_timeout(Duration::from_millis(20)).is_err(), "one mark is enough");
    }
}
