//! Tests a log with a manual writer: the log writes only when the caller runs the writer. Checks the state of the log between a write and
//! its sync.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use lovebird_core::ports::log_store::LogStore;
use lovebird_storage::MemoryDisk;
use lovebird_storage::disk::{Call, Fault};
use lovebird_storage::log::{Log, ManualWriter, NextStep};

use crate::support::*;

/// A log, its manual writer, and the number of times that the log reported new work.
struct ManualLog {
    disk: MemoryDisk,
    log: Log,
    writer: ManualWriter,
    wakes: Arc<AtomicU64>,
}

impl ManualLog {
    fn open(disk: &MemoryDisk) -> ManualLog {
        let wakes = Arc::new(AtomicU64::new(0));
        let counter = wakes.clone();
        let wake = move || {
            counter.fetch_add(1, Ordering::Relaxed);
        };
        let (log, writer) =
            Log::open_manual(Arc::new(disk.mount()), Path::new(DIR), &options(), wake).unwrap();
        ManualLog { disk: disk.clone(), log, writer, wakes }
    }

    fn group(&self) -> Arc<dyn LogStore> {
        self.log.group(0)
    }

    fn wakes(&self) -> u64 {
        self.wakes.load(Ordering::Relaxed)
    }

    fn rest(&self) {
        while self.writer.write() == NextStep::Sync {
            self.writer.sync();
        }
    }

    /// Returns the numbers of writes and syncs since the last call of this method.
    fn calls(&self) -> (usize, usize) {
        let calls = self.disk.take_calls();
        let count = |wanted: fn(&Call) -> bool| calls.iter().filter(|call| wanted(call)).count();
        (count(|call| matches!(call, Call::Write { .. })), count(|call| matches!(call, Call::Sync(_))))
    }
}

#[test]
fn writes_are_acknowledged_only_after_the_sync() {
    let turned = ManualLog::open(&MemoryDisk::new());
    let (group, ends) = (turned.group(), Completions::default());
    turned.disk.start_recording();
    assert_eq!(turned.writer.write(), NextStep::Idle);
    assert_eq!(turned.wakes(), 0);
    turned.disk.take_calls();

    group.append(vec![barrier(1, 0)], ends.of(0)).unwrap();
    assert_eq!((turned.wakes(), turned.calls()), (1, (0, 0)), "an append must only report new work");
    assert_eq!(turned.writer.write(), NextStep::Sync);
    assert_eq!(
        turned.writer.write(),
        NextStep::Sync,
        "the frame still waits for its sync, so no other one may be written"
    );
    assert_eq!((turned.calls(), ends.all()), ((1, 0), vec![]));
    assert_eq!(ids(&group.read(0..9, 1000).unwrap()), [(1, 0)], "the entry must be readable before the sync");
    turned.writer.sync();
    assert_eq!((turned.calls(), ends.all()), ((0, 1), vec![(0, Ok(()))]));
    turned.writer.sync();
    assert_eq!(turned.calls(), (0, 0));
}

#[test]
fn entries_queued_between_write_and_sync_form_the_next_frame() {
    let turned = ManualLog::open(&MemoryDisk::new());
    let (group, ends) = (turned.group(), Completions::default());
    turned.disk.start_recording();
    group.append(vec![blank(1, 0)], ends.of(0)).unwrap();
    assert_eq!(turned.writer.write(), NextStep::Sync);
    for raft_index in 1..=50 {
        group.append(vec![blank(1, raft_index)], ends.of(raft_index)).unwrap();
    }
    turned.writer.sync();
    assert_eq!((turned.calls(), ends.all()), ((1, 1), vec![(0, Ok(()))]));
    assert_eq!(turned.writer.write(), NextStep::Sync);
    turned.writer.sync();
    assert_eq!(turned.calls(), (1, 1), "fifty writes share one sync");
    assert_eq!(ends.all(), (0..=50).map(|write| (write, Ok(()))).collect::<Vec<_>>());
    assert_eq!(turned.writer.write(), NextStep::Idle);
    assert_eq!(turned.calls(), (1, 0), "an idle log must write its mark");
}

#[test]
fn commit_points_and_purges_need_no_sync() {
    let turned = ManualLog::open(&MemoryDisk::new());
    let group = turned.group();
    append_batches(&*group, 5, 10);
    turned.rest();
    let wakes = turned.wakes();
    group.save_committed(Some(id(1, 3))).unwrap();
    assert_eq!(turned.wakes(), wakes, "a commit point alone must not report new work");
    group.purge(id(1, 2)).unwrap();
    assert_eq!((turned.writer.write(), turned.wakes()), (NextStep::Idle, wakes + 1));
    drop((group, turned.log));
    assert_eq!(open(&turned.disk).group(0).state().committed, Some(id(1, 3)));
}

#[test]
fn power_loss_between_write_and_sync_may_lose_the_frame_but_it_was_not_acknowledged() {
    for (kept, last) in [(false, 1), (true, 2)] {
        let turned = ManualLog::open(&MemoryDisk::new());
        let (group, ends) = (turned.group(), Completions::default());
        append_batches(&*group, 1, 10);
        turned.rest();
        group.append(vec![commands(1, 2, 2, 1, 10)], ends.of(2)).unwrap();
        assert_eq!(turned.writer.write(), NextStep::Sync);
        group.append(vec![commands(1, 3, 3, 1, 10)], ends.of(3)).unwrap();
        turned.disk.crash_keeping(&mut || kept);
        turned.writer.sync();
        let ends = ends.all();
        assert!(ends.len() == 2 && ends.iter().all(|(_, end)| end.is_err()), "{ends:?}");
        assert_eq!(turned.writer.write(), NextStep::Idle, "nothing may be written after an error");
        drop((group, turned.log));
        assert_eq!(open(&turned.disk).group(0).state().last, Some(id(1, last)));
    }
}

#[test]
fn log_closed_between_write_and_sync_writes_all_queued_entries() {
    let turned = ManualLog::open(&MemoryDisk::new());
    let (group, ends) = (turned.group(), Completions::default());
    group.append(vec![blank(1, 0)], ends.of(0)).unwrap();
    assert_eq!(turned.writer.write(), NextStep::Sync);
    group.append(vec![blank(1, 1)], ends.of(1)).unwrap();
    group.save_committed(Some(id(1, 1))).unwrap();
    let wakes = turned.wakes();
    drop((group, turned.log));
    assert_eq!(ends.all(), [(0, Ok(())), (1, Ok(()))]);
    assert_eq!(turned.wakes.load(Ordering::Relaxed), wakes + 1, "closing the log must report new work");
    assert_eq!(turned.writer.write(), NextStep::End);
    turned.writer.sync();
    turned.disk.crash();
    let state = open(&turned.disk).group(0).state();
    assert_eq!((state.last, state.committed), (Some(id(1, 1)), Some(id(1, 1))));
}

#[test]
fn log_closed_by_a_completion_is_finished_by_the_next_step() {
    let turned = ManualLog::open(&MemoryDisk::new());
    let (group, ends) = (turned.group(), Completions::default());
    let last = Arc::new(Mutex::new(None));
    let held = last.clone();
    let done = Box::new(move |_| drop(held.lock().unwrap().take()));
    group.append(vec![blank(1, 0)], done).unwrap();
    assert_eq!(turned.writer.write(), NextStep::Sync);
    group.append(vec![blank(1, 1)], ends.of(1)).unwrap();
    *last.lock().unwrap() = Some((group, turned.log));
    turned.writer.sync();
    assert_eq!(ends.all(), []);
    assert_eq!(turned.writer.write(), NextStep::End);
    assert_eq!(ends.all(), [(1, Ok(()))]);
    turned.disk.crash();
    assert_eq!(open(&turned.disk).group(0).state().last, Some(id(1, 1)));
}

#[test]
fn failed_sync_stops_the_log() {
    let turned = ManualLog::open(&MemoryDisk::new());
    let (group, ends) = (turned.group(), Completions::default());
    group.append(vec![blank(1, 0)], ends.of(0)).unwrap();
    assert_eq!(turned.writer.write(), NextStep::Sync);
    group.append(vec![blank(1, 1)], ends.of(1)).unwrap();
    turned.disk.fail(Fault::Sync, 1, std::io::ErrorKind::Other);
    turned.writer.sync();
    assert_eq!(
        ends.all().iter().map(|(write, end)| (*write, end.is_err())).collect::<Vec<_>>(),
        [(0, true), (1, true)]
    );
    assert!(group.failure().is_some());
    group.append(vec![blank(1, 2)], Box::new(|_| ())).unwrap_err();
    assert_eq!(turned.writer.write(), NextStep::Idle);
}

#[test]
fn manual_writer_fills_and_removes_segments_like_the_in_place_writer() {
    let (turned, place) = (ManualLog::open(&MemoryDisk::new()), MemoryDisk::new());
    let in_place = open(&place);
    for group in [turned.group(), in_place.group(0)] {
        group.append(vec![barrier(1, 0)], ignore()).unwrap();
        turned.rest();
        for raft_index in 1..=40 {
            group.append(vec![commands(1, raft_index, raft_index, 1, 3000)], ignore()).unwrap();
            turned.rest();
        }
        group.purge(id(1, 30)).unwrap();
        turned.rest();
    }
    assert!(segments(&turned.disk).len() > 1);
    assert_eq!(segments(&turned.disk), segments(&place));
}
